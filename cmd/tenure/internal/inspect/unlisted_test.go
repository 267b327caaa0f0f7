package inspect

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
)

// withDroppedTenant returns a healthy group, whose source has dropped one tenant.
func withDroppedTenant() *groups.Snapshot {
	s := groups.NewSnapshot(tenure.NewGroup("tenants", "sync"), 1)
	s.Members["a"] = groups.MemberRecord{OwnerID: "a"}
	s.Planner.OwnerID = "a"
	s.Controls.Partitions = []string{"acme"}
	s.Assignments["a"] = groups.Assignment{Partitions: []string{"acme"}}
	s.Ownerships.Put("acme", tenure.Ownership{OwnerID: "a"})
	s.Checkpoints.Put("globex", tenure.Checkpoint{PartitionID: "globex"})

	return s
}

func findingsOf(s *groups.Snapshot) []Finding {
	v := New(s)
	return v.Findings(v, time.Now())
}

func TestFindings_AdviseDeletionOnlyIfSourcesConfirmIt(t *testing.T) {
	require.Contains(t, fmt.Sprint(findingsOf(withDroppedTenant())), "checkpoint delete local/tenants/sync --removed")

	for doubt, change := range map[string]func(s *groups.Snapshot){
		"the fleet is stopped": func(s *groups.Snapshot) { clear(s.Members) },
		"the source lists nothing": func(s *groups.Snapshot) {
			s.Controls.Partitions = []string{}
			s.Ownerships = groups.Table[tenure.Ownership]{}
		},
		"the source fails": func(s *groups.Snapshot) {
			s.Members["a"] = groups.MemberRecord{OwnerID: "a", SourceFails: true}
		},
		"its name may have become invalid": func(s *groups.Snapshot) {
			s.Members["a"] = groups.MemberRecord{OwnerID: "a", InvalidIDs: 1}
		},
		"it is pinned": func(s *groups.Snapshot) { s.Controls.Pinned["globex"] = groups.Control{OwnerID: "b"} },
		"many partitions are abandoned": func(s *groups.Snapshot) {
			s.Controls.Abandoned = groups.Abandoned{Partitions: []string{"initech"}, Counted: 1}
		},
		"it may be abandoned": func(s *groups.Snapshot) {
			key := "/tenure/v1/local/tenants/sync/control/abandoned"
			s.Corrupt[key] = &tenure.RecordError{Key: key, Err: tenure.ErrCorruptRecord}
		},
	} {
		s := withDroppedTenant()
		change(s)

		findings := fmt.Sprint(findingsOf(s))
		require.Contains(t, findings, "partition globex is removed", doubt)
		require.NotContains(t, findings, "checkpoint delete", doubt)
	}
}

func TestFindings_MergeMembersWithSameSourceTrouble(t *testing.T) {
	s := withDroppedTenant()
	for _, id := range []string{"a", "b"} {
		s.Members[id] = groups.MemberRecord{OwnerID: id, SourceFails: true, InvalidIDs: 2}
		s.Assignments[id] = groups.Assignment{}
	}

	found := findingsOf(s)
	require.Equal(t, Warning, found[0].Severity)
	require.Equal(t, "the source of a b has failed for over a minute", found[0].What)
	require.Equal(t, Warning, found[1].Severity)
	require.Equal(t, "the source of a b lists 2 invalid IDs", found[1].What)
	require.Equal(t, "2 failing sources", New(s).Summary.Notes())
}

func TestFindings_NameMemberThatListsNothing(t *testing.T) {
	s := withDroppedTenant()
	s.Members["b"] = groups.MemberRecord{OwnerID: "b", Lacks: []string{"acme", "globex"}}
	s.Assignments["b"] = groups.Assignment{}

	require.Equal(t, "the source of b lists none of the partitions", findingsOf(s)[0].What)

	// Only b still lacks the tenant that has left the list. That does not mean that a lists it.
	require.Equal(t, Removed, New(s).at(1).State)
}

// Other tenants write checkpoints, and this one only marks that it is alive.
func TestCondition_PollerWithStallLimitIsNotQuiet(t *testing.T) {
	s := withDroppedTenant()
	s.Past = groups.Past{Revision: 5, Age: time.Minute}
	s.Ownerships.Put("globex", tenure.Ownership{OwnerID: "a"})
	s.Checkpoints.Put("globex", tenure.Checkpoint{PartitionID: "globex", OwnerID: "a"})
	s.Written["globex"] = 9
	require.Equal(t, Quiet, New(s).at(0).Condition.State)

	s.Members["a"] = groups.MemberRecord{OwnerID: "a", StallSeconds: 30}
	require.Empty(t, New(s).at(0).Condition.State)
}

// A finding counts all abandoned partitions, but a table has only so many that lack other records.
func TestPartitions_LimitAbandonedRows(t *testing.T) {
	s := withDroppedTenant()
	for i := range 5000 {
		s.Controls.Abandoned.Partitions = append(s.Controls.Abandoned.Partitions, fmt.Sprintf("room-%04d", i))
	}

	s.Checkpoints.Put("room-4999", tenure.Checkpoint{PartitionID: "room-4999"})

	all := slices.Collect(New(s).Partitions())
	require.Len(t, all, 2+maxAbandonedRows+1)
	require.Equal(t, Abandoned, all[len(all)-1].Condition.State)
	require.Contains(t, fmt.Sprint(findingsOf(s)), "5,000 of 5,001 partitions have lost their last member")
}

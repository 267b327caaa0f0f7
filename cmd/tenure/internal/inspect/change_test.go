package inspect

import (
	"cmp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
)

// The changes distinguish a member that stopped, one that died, and one that only lost its lease.
func TestChanges_ReportHowMemberLeft(t *testing.T) {
	t.Parallel()
	of := func(m groups.MemberRecord) *groups.Snapshot {
		return &groups.Snapshot{
			Members: map[string]groups.MemberRecord{"a": m}, Ownerships: groups.TableOf(
				map[string]tenure.Ownership{"0": {OwnerID: "a"}}),
		}
	}
	gone := func(m groups.MemberRecord) *groups.Snapshot {
		return &groups.Snapshot{Gone: map[string]groups.MemberRecord{"a": m}}
	}
	was := groups.MemberRecord{OwnerID: "a", Instance: "1"}
	stops := groups.MemberRecord{OwnerID: "a", Instance: "1", Leaving: true}
	now := time.Now()
	require.Equal(t, "has stopped", MemberChanges(of(stops), gone(stops), Names{}, now)[0].Text)
	require.Equal(t, "a -> unowned: a has stopped", PartitionChanges(of(stops), gone(stops), Names{}, now)[0].Text)
	require.Contains(t, MemberChanges(of(was), gone(was), Names{}, now)[0].Text,
		"its process died, or was cut off from etcd")
	require.Equal(t, "a -> unowned: the lease of a ended", PartitionChanges(of(was), gone(was), Names{}, now)[0].Text)

	back := of(was)
	back.Gone = gone(was).Gone
	require.Equal(t, "is back: it had lost its lease", MemberChanges(gone(was), back, Names{}, now)[0].Text)
	back.Members["a"] = groups.MemberRecord{OwnerID: "a", Instance: "2"}
	require.Equal(t, "has joined", MemberChanges(gone(was), back, Names{}, now)[0].Text)
}

// The history includes failures and finished parts, even if no owner changes.
func TestChanges_IncludeFailuresAndFinishedParts(t *testing.T) {
	t.Parallel()
	members := map[string]groups.MemberRecord{"a": {OwnerID: "a"}}
	owned := groups.TableOf(map[string]tenure.Ownership{"0": {OwnerID: "a"}})
	failures := func(count int) map[string]groups.Failure {
		return map[string]groups.Failure{"0": {OwnerID: "a", Count: count, Error: "no database"}}
	}
	ended := func(c groups.Control) groups.Controls {
		return groups.Controls{Finished: map[string]groups.Control{"0": c}}
	}
	var texts []string
	before := new(groups.Snapshot)
	for _, s := range []groups.Snapshot{
		{}, {Ownerships: owned}, {Ownerships: owned, Failures: failures(2)}, {Ownerships: owned, Failures: failures(3)},
		{Ownerships: owned}, {Controls: ended(groups.Control{Failed: true, Error: "no table"})}, {}, {Ownerships: owned},
		{Controls: ended(groups.Control{})},
	} {
		s.Members = members
		s.Controls.Kind = groups.Job
		for _, c := range PartitionChanges(before, &s, Names{}, time.Now()) {
			texts = append(texts, c.Text+" ["+cmp.Or(c.Condition, &Condition{State: "-"}).State+"]")
		}
		before = &s
	}
	require.Equal(t, []string{
		"is running on a [-]", "is failing: no database [failing]", "is no longer failing []",
		"has failed permanently: no table [failed]", "is no longer failed []", "is running on a [-]", "is done [finished]",
	}, texts)
}

func TestChanges_HandoverNamesFormerOwnerOnce(t *testing.T) {
	t.Parallel()
	after := &groups.Snapshot{Ownerships: groups.TableOf(map[string]tenure.Ownership{
		"0": {OwnerID: "b", PreviousOwner: "a", Reason: "reassigned from a: member b has joined"},
	})}
	for _, before := range []*groups.Snapshot{ownedBy("a"), ownedBy()} {
		require.Equal(t, "a -> b: member b has joined", PartitionChanges(before, after, Names{}, time.Now())[0].Text)
	}
}

package inspect

import (
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/internal/groups"
)

// groupOwnedBy returns a group with the members a and b, in which partition i is owned by owners[i].
func groupOwnedBy(owners ...string) *groups.Snapshot {
	s := &groups.Snapshot{
		Group:    tenure.NewGroup("orders", "$default"),
		Members:  map[string]groups.MemberRecord{"a": {OwnerID: "a"}, "b": {OwnerID: "b"}},
		Planner:  groups.PlannerRecord{OwnerID: "a"},
		Failures: make(map[string]groups.Failure),
	}
	s.Assignments = map[string]groups.Assignment{"a": {}, "b": {}}

	for i, owner := range owners {
		id := strconv.Itoa(i)
		s.Controls.Partitions = append(s.Controls.Partitions, id)
		s.Ownerships.Put(id, tenure.Ownership{PartitionID: id, OwnerID: owner})
	}

	return s
}

func failOnOwner(s *groups.Snapshot, partitions ...string) {
	for _, id := range partitions {
		s.Failures[id] = groups.Failure{OwnerID: s.Ownerships.Get(id).OwnerID, Count: 3, Error: "no database"}
	}
}

func suspectsOf(s *groups.Snapshot) []string {
	suspects := lists.Filter(New(s).Members, func(m MemberView) bool { return m.Suspect })
	return lists.Map(suspects, func(m MemberView) string { return m.OwnerID })
}

func TestSuspect_AllPartitionsFailWhileOthersWork(t *testing.T) {
	t.Parallel()
	s := groupOwnedBy("a", "a", "b", "b")

	// One poison event does not incriminate the member.
	failOnOwner(s, "0")
	require.Empty(t, suspectsOf(s))

	// Its other partition fails too.
	failOnOwner(s, "1")
	v := New(s)
	first := v.Findings(v, time.Now())[0]
	require.Equal(t, "all partitions of member a are failing, while those of other members work", first.What)
	require.Contains(t, fmt.Sprint(first.Do), "tenure member drain 'local/orders/$default' a")
	require.Equal(t, "all partitions failing", v.Members[0].StateWords())
}

func TestSuspect_NoneInCommonOutage(t *testing.T) {
	t.Parallel()

	// Partition 3 has no events, so it does not fail.
	s := groupOwnedBy("a", "a", "b", "b")
	failOnOwner(s, "0", "1", "2")
	require.Empty(t, suspectsOf(s))
}

func TestSuspect_SDKClientIsNoProofThatOthersWork(t *testing.T) {
	t.Parallel()

	s := groupOwnedBy("a", "a", "b", "b", "sdk", "sdk")
	failOnOwner(s, "0", "1", "2", "3")
	require.Empty(t, suspectsOf(s))
}

func TestSuspect_IgnoresFailuresOfFormerOwner(t *testing.T) {
	t.Parallel()

	// The partition has just moved from b to a.
	s := groupOwnedBy("a", "b")
	s.Failures["0"] = groups.Failure{OwnerID: "b", Count: 3}
	require.Empty(t, suspectsOf(s))
}

func TestSuspect_OwnsLastPartsOfJob(t *testing.T) {
	t.Parallel()

	// Member b has no part, so nothing shows that it would do better.
	s := groupOwnedBy("a", "")
	s.Controls.Kind = groups.Job
	failOnOwner(s, "0")
	require.Empty(t, suspectsOf(s))

	// It has finished the other part.
	s.Controls.Finished = control("1", "")
	s.Checkpoints = groups.TableOf(map[string]tenure.Checkpoint{
		"1": {PartitionID: "1", OwnerID: "b", State: tenure.CheckpointState{Finished: true}},
	})
	require.Equal(t, []string{"a"}, suspectsOf(s))
}

func TestMemberView_ShowsCheckBesideControls(t *testing.T) {
	t.Parallel()

	s := groupOwnedBy("a")
	s.Members["a"] = groups.MemberRecord{OwnerID: "a", Health: groups.Failing, CheckError: "no database\ndetails"}
	s.Controls.Cordoned = control("a", "")

	a := New(s).Members[0]
	require.Equal(t, "check failing, cordoned", a.StateWords())
	require.Equal(t, "no database", a.Why())
}

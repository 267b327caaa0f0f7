package compare_test

import (
	"fmt"
	"runtime"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/tenure-go/tenure/internal/plan"
)

// Both planners have the same input and output: the partitions of each member. The times include conversion to the
// planner's own format, but not encoding the members' metadata for the Kafka protocol.

const topic = "events"

// owned lists the partitions of each member.
type owned [][]int32

func memberID(m int) string { return fmt.Sprintf("member-%06d", m) }

// tenurePlanner plans with internal/plan. The ids already exist, as they would in records.
type tenurePlanner struct {
	partitions []string
	members    []plan.Member
}

func newTenurePlanner(partitions, members int) *tenurePlanner {
	t := &tenurePlanner{partitions: make([]string, partitions), members: make([]plan.Member, members)}
	for p := range t.partitions {
		t.partitions[p] = fmt.Sprintf("%07d", p)
	}
	for m := range t.members {
		t.members[m].ID = memberID(m)
	}
	return t
}

func (t *tenurePlanner) balance(now owned) owned {
	in := plan.Input{Partitions: t.partitions, Members: t.members, Owner: make([]int32, len(t.partitions))}
	for p := range in.Owner {
		in.Owner[p] = plan.None
	}
	for m, partitions := range now {
		for _, p := range partitions {
			in.Owner[p] = int32(m)
		}
	}
	planned := make(owned, len(now))
	for p, m := range plan.Assign(in) {
		planned[m] = append(planned[m], int32(p))
	}
	return planned
}

// franzPlanner plans with a franz-go balancer, as the leader of a Kafka group does.
type franzPlanner struct {
	balancer kgo.GroupBalancer
	topics   map[string]int32
}

// prepare simulates the members' joins and returns the function that the leader then calls.
func (f *franzPlanner) prepare(tb testing.TB, now owned) (balance func() owned) {
	tb.Helper()
	members := make([]kmsg.JoinGroupResponseMember, len(now))
	for m, partitions := range now {
		current := map[string][]int32{}
		if len(partitions) > 0 {
			current[topic] = partitions
		}
		members[m] = kmsg.NewJoinGroupResponseMember()
		members[m].MemberID = memberID(m)
		members[m].ProtocolMetadata = f.balancer.JoinGroupMetadata([]string{topic}, current, 1)
	}
	balancer, _, err := f.balancer.MemberBalancer(members)
	require.NoError(tb, err)
	fallible, ok := balancer.(kgo.GroupMemberBalancerOrError)
	require.True(tb, ok)
	return func() owned {
		assignment, err := fallible.BalanceOrError(f.topics)
		require.NoError(tb, err)
		result, ok := assignment.(*kgo.BalancePlan)
		require.True(tb, ok)
		planned := make(owned, len(now))
		for m, byTopic := 0, result.AsMemberIDMap(); m < len(planned); m++ {
			planned[m] = byTopic[memberID(m)][topic]
		}
		return planned
	}
}

// requireBalanced checks that each partition is planned once, that shares differ by at most one, and that no partition
// moves.
func requireBalanced(tb testing.TB, partitions int, now, planned owned) {
	tb.Helper()
	to := make([]int, partitions)
	least, most, twice, moved := partitions, 0, 0, 0
	for m, mine := range planned {
		least, most = min(least, len(mine)), max(most, len(mine))
		for _, p := range mine {
			if to[p] != 0 {
				twice++
			}
			to[p] = m + 1
		}
	}
	for m, mine := range now {
		for _, p := range mine {
			if to[p] != m+1 {
				moved++
			}
		}
	}
	require.NotContains(tb, to, 0, "not planned")
	require.Zero(tb, twice, "planned twice")
	require.LessOrEqual(tb, most-least, 1)
	require.Zero(tb, moved, "moved")
}

// measurePlan measures and checks a plan.
func measurePlan(tb testing.TB, partitions int, now owned, balance func() owned) measures {
	tb.Helper()
	runtime.GC() // Free the memory of the previous candidate.
	var planned owned
	took := seconds(func() { planned = balance() })
	requireBalanced(tb, partitions, now, planned)
	return measures{duration: took}
}

// planning compares Tenure's planner with both of franz-go's sticky balancers, from scratch and after a member leaves.
// The cooperative balancer also removes partitions that must be released first.
func planning(partitions, members int) []comparison {
	ours := newTenurePlanner(partitions, members)
	nothing := make(owned, members)
	left := ours.balance(nothing)[1:]
	var contests []comparison
	for _, group := range []struct {
		name string
		now  owned
	}{{"from scratch", nothing}, {"after one leaves", left}} {
		c := comparison{
			name:  fmt.Sprintf("Plan %d partitions for %d members, %s", partitions, len(group.now), group.name),
			about: "All plans are balanced and move no partition unnecessarily. The times exclude Kafka protocol encoding.",
		}
		// The second group has one member fewer.
		planner := &tenurePlanner{partitions: ours.partitions, members: ours.members[:len(group.now)]}
		c.candidates = append(c.candidates, candidate{"Tenure", func(t *testing.T) measures {
			return measurePlan(t, partitions, group.now, func() owned { return planner.balance(group.now) })
		}})
		for _, balancer := range []kgo.GroupBalancer{kgo.CooperativeStickyBalancer(), kgo.StickyBalancer()} {
			name := "franz-go, " + balancer.ProtocolName()
			other := &franzPlanner{balancer: balancer, topics: map[string]int32{topic: int32(partitions)}}
			c.candidates = append(c.candidates, candidate{name, func(t *testing.T) measures {
				return measurePlan(t, partitions, group.now, other.prepare(t, group.now))
			}})
			c.rows = append(c.rows, row{measure: duration, unit: "ms", scale: 1e3, lessIsBetter: true, peer: name, target: 1})
		}
		contests = append(contests, c)
	}
	return contests
}

// TestPlans runs the comparison with small groups, which also checks the plans.
func TestPlans(t *testing.T) {
	for _, c := range planning(1_000, 30) {
		c.run(t, 1)
	}
}

func median(values []float64) float64 {
	return slices.Sorted(slices.Values(values))[len(values)/2]
}

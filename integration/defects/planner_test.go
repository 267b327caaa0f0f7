package defects

import "github.com/tenure-go/tenure/integration/internal/build"

// planning returns the defects in the planner's rules for multiple streams, rollouts and failing partitions.
func planning() []Defect {
	const planner, simulated = "balancer/internal/planner", "integration/simulation"
	return []Defect{
		{"Unowned partitions wait for the planner's turn", []build.Edit{
			edit(planner, "planner.go", `Tally: p.tally(in, owners)}`,
				`Tally: p.tally(in, owners), Turn: p.siblings.Revision}`),
		}, Finder{simulated, "TestStreams_UnownedPartitionsDoNotWaitForTurn"}},
		{"A member whose handlers all fail is ready, so its rollout goes on", []build.Edit{
			edit("balancer", "health.go", `	if m.status.handlerWorked.Load() {
		return nil
	}`, `	if true {
		return nil
	}`),
		}, Finder{simulated, "TestRollout_BadReleaseStopsAtFirstPod"}},
		{"A partition's failures are forgotten although it still fails", []build.Edit{
			edit("balancer", "statements.go", `if hasRecovered {`, `if hasRecovered || hasLasted {`),
		}, Finder{"balancer", "TestPoisonPartition_MovesNoOtherPartition"}},
		{"The first member that recovers from an outage gets all partitions", []build.Edit{
			edit(planner, "failures.go", `standing.recovering && !in.job && !keeps`, `false`),
		}, Finder{"balancer", "TestCommonOutage_MovesNoPartition"}},
		{"A member states its health only when a partition is due to move", []build.Edit{
			edit("balancer", "statements.go", `move || failures >= failure.SuspectAfter`, `move`),
		}, Finder{"balancer", "TestCommonOutage_MovesNoPartition"}},
		{"A poison partition keeps healthy ones away from each member that tries it", []build.Edit{
			edit("balancer", "statements.go", `len(st.known[s.id].On) == 0`, `true`),
		}, Finder{"balancer", "TestPoisonPartition_IdlesNoMember"}},
		{"A member is assigned a partition that it cannot claim", []build.Edit{
			edit(planner, "input.go", `in.Barred = append(in.Barred, pair)`, `in.Excluded = append(in.Excluded, pair)`),
		}, Finder{planner, "TestPlan_LeavesNoPartitionUnowned"}},
	}
}

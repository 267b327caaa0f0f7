package defects

import "github.com/tenure-go/tenure/integration/internal/build"

// planning returns the defects in the planner's rules for multiple streams, rollouts and failing partitions.
func planning() []Defect {
	const planner, simulated = "balancer/internal/planner", "integration/simulation"
	return []Defect{
		{"Unowned partitions wait for the planner's turn", []build.Edit{
			edit(planner, "input.go", `Tally: p.tally(in, owners)}`, `Tally: p.tally(in, owners), Turn: p.siblings.Revision}`),
		}, Finder{simulated, "TestUnownedPartitionsDoNotWaitForATurn"}},
		{"The first pod of a rollout is a standby", []build.Edit{
			edit(planner, "rollout.go", `len(in.consumers) > 0 || !p.isReplacing()`, `len(in.consumers) > 0`),
		}, Finder{simulated, "TestABadReleaseStopsAtItsFirstPod"}},
		{"A standby waits although partitions are unowned", []build.Edit{
			edit("internal/plan", "standby.go", `return !in.lacksMember(Assign(in))`, `return true`),
		}, Finder{simulated, "TestWhichNewcomersWait"}},
		{"A member is readmitted to a partition that still fails", []build.Edit{
			edit("internal/groups", "failures.go", `failing[id] = true`, `failing[id] = false`),
		}, Finder{"balancer", "TestAPoisonPartitionMovesNoOtherOne"}},
	}
}

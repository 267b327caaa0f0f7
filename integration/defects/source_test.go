//go:build integration

package defects

import "github.com/tenure-go/tenure/integration/internal/build"

// sources returns the defects in how a group notices that partitions have lost their members, or that a source fails.
func sources() []Defect {
	const planner, inspect = "balancer/internal/planner", "cmd/tenure/internal/inspect"
	return []Defect{
		{"A member that lists nothing is a spare", []build.Edit{
			edit("balancer", "health.go", `case isLeftOut:`, `case isLeftOut && isSpare && !isSpare:`),
		}, Finder{"balancer", "TestReady_ReleaseThatListsNothingStopsAtFirstMember"}},
		{"Abandoned partitions leave the list without a record", []build.Edit{
			edit(planner, "prune.go", `.With(added)`, ``),
		}, Finder{"balancer", "TestAbandoned_ByReleaseThatListsAThird"}},
		{"A partition that has returned stays abandoned", []build.Edit{
			edit(planner, "prune.go", `.Without(controls.Partitions)`, ``),
		}, Finder{"balancer", "TestAbandoned_ByReleaseThatListsAThird"}},
		{"Dropped partitions excuse no abandoned ones", []build.Edit{
			edit(planner, "prune.go", `next.Counted -= excused`, ``),
		}, Finder{"balancer", "TestAbandoned_ByRestartsDoNotAddUp"}},
		{"Dropped partitions end a warning", []build.Edit{
			edit(planner, "prune.go", `!next.WereMany && `, ``),
		}, Finder{"balancer", "TestAbandoned_AreNotExcusedOnceTheyAreMany"}},
		{"A member says forever that it has dropped a partition", []build.Edit{
			edit("balancer/internal/listing", "dropped.go", `d[id] = next`, `_ = next`),
		}, Finder{"balancer", "TestAbandoned_AlthoughAnotherSourceOnceDroppedThem"}},
		{"The planner records a partition whose loss an operator has just accepted", []build.Edit{
			edit("internal/groups", "abandoned.go", `txn.Unchanged(view.sets.listKey, view.list.revision)`,
				`txn.NotPutSince(view.sets.listKey, view.list.revision+1000)`),
		}, Finder{"internal/groups", "TestSetAbandoned_YieldsToRemovalFromList"}},
		{"A call of the source has only the interval", []build.Edit{
			edit("balancer/internal/listing", "source.go", `minSourceTimeout = time.Minute`, `minSourceTimeout = 0`),
		}, Finder{"balancer", "TestSource_MayTakeLongerThanItsInterval"}},
		{"A list of invalid IDs counts as empty", []build.Edit{
			edit("balancer/internal/listing", "source.go", `len(valid) == 0 || `, ``),
		}, Finder{"balancer", "TestSource_WithOnlyInvalidIDsFails"}},
		{"Doctor advises deleting checkpoints while the source is in doubt", []build.Edit{
			edit(inspect, "unlisted.go", ` || !v.confirmsRemovals():`, `:`),
		}, Finder{inspect, "TestFindings_AdviseDeletionOnlyIfSourcesConfirmIt"}},
	}
}

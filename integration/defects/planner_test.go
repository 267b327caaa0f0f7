//go:build integration

package defects

import "github.com/tenure-go/tenure/integration/internal/build"

// planning returns the defects in the planner's rules for multiple streams, rollouts and partitions that a member
// cannot claim, and in how fast a plan takes effect.
func planning() []Defect {
	const planner, simulated = "balancer/internal/planner", "integration/placement"
	return []Defect{
		// The sleep is the inserted defect. No test waits with it.
		{"A large batch of claims is sent 500 ms late", []build.Edit{
			edit("balancer", "claim.go", `		won, err := e.store.Claim(`, `		if len(ids) > 128 {
			time.Sleep(500 * time.Millisecond)
		}
		won, err := e.store.Claim(`),
		}, Finder{"integration/testkit/recovery", "TestHandover_AfterJoinAndLeaveIsTimely"}},
		{"Unowned partitions wait for the planner's turn", []build.Edit{
			edit(planner, "planner.go", `Tally: p.tally(w)}`, `Tally: p.tally(w), Turn: p.siblings.Revision}`),
		}, Finder{simulated, "TestStreams_UnownedPartitionsDoNotWaitForTurn"}},
		{"A member whose handlers all fail is ready, so its rollout goes on", []build.Edit{
			edit("balancer", "health.go", `	if m.status.handlerWorked.Load() {
		return nil
	}`, `	if true {
		return nil
	}`),
		}, Finder{simulated, "TestRollout_BadReleaseStopsAtFirstPod"}},
		{"A member is assigned a partition that it does not list", []build.Edit{
			edit(planner, "want.go", `range record.Lacks {
			add(&barred,`, `range record.Lacks {
			add(&excluded,`),
		}, Finder{planner, "TestWant_LeavesNoPartitionUnowned"}},
		{"A partition stays with a handler that hangs", []build.Edit{
			edit("balancer", "slot.go", `s.phase == backoff || !s.phase.isBusy()`, `!s.phase.isBusy()`),
		}, Finder{"balancer", "TestStall_HungHandlerMovesPartition"}},
		{"The order of a map decides which of two assignments has a partition", []build.Edit{
			edit(planner, "state.go", `cmp.Or(cmp.Compare(s.members.standing(a), s.members.standing(b)), cmp.Compare(a, b))`,
				`cmp.Compare(0, 0)`),
		}, Finder{planner, "TestWant_EqualStatesHaveEqualResults"}},
	}
}

// checks returns the defects in a member's check, and in the planner's comparison with the median.
func checks() []Defect {
	const planner = "balancer/internal/planner"
	return []Defect{
		{"A member joins before its first check", []build.Edit{
			edit("balancer", "reconciler.go", `	checker.check(ctx)
`, ``),
		}, Finder{"balancer", "TestCheck_BrokenNewcomerGetsNothing"}},
		{"One passed check makes a member healthy", []build.Edit{
			edit("balancer", "check.go", `case c.passes >= passesToRecover:`, `case c.passes >= 1:`),
		}, Finder{"balancer", "TestCheck_HealthChangesAtDocumentedTimes"}},
		{"Calls of a check that hangs pile up", []build.Edit{
			edit("balancer", "check.go", `c.running != nil && len(c.running) == 0`, `false`),
		}, Finder{"balancer", "TestCheck_NeverRunsConcurrently"}},
		{"A member whose check has never passed is ready", []build.Edit{
			edit("balancer", "health.go", `!m.status.checkPassed.Load()`, `false`),
		}, Finder{"balancer", "TestReady_OnlyAfterCheckHasPassed"}},
		{"A failing member is drained even if most members fail", []build.Edit{
			edit(planner, "want.go", `levels[(len(levels)-1)/2]`, `levels[0]`),
		}, Finder{planner, "TestWant_HealthRestrictsAtMostHalf"}},
		{"Members that accept no partitions count for the median", []build.Edit{
			edit(planner, "want.go", `!isCordoned && !isDrained {`, `!isCordoned || !isDrained {`),
		}, Finder{planner, "TestWant_ComparesHealthWithMedian"}},
		{"The reason for a move quotes the check's error", []build.Edit{
			edit(planner, "difference.go", `from + " fails"`, `from + " fails: " + m.CheckError`),
		}, Finder{"balancer", "TestCheck_ErrorIsOnlyInMemberRecord"}},
	}
}

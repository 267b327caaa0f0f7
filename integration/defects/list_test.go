//go:build integration

package defects

import "github.com/tenure-go/tenure/integration/internal/build"

// lists returns the defects in paged sets, in how members follow a list that changes, and in how a large member leaves.
func lists() []Defect {
	const groups, paged, planner = "internal/groups", "internal/groups/paged", "balancer/internal/planner"
	return []Defect{
		{"A missing page counts as empty", []build.Edit{
			edit(paged, "records.go", `if !exists {`, `if !exists && n < 0 {`),
		}, Finder{groups, "TestList_MissingPageIsCorrupt"}},
		{"A reader does not notice that a page was deleted", []build.Edit{
			edit(paged, "reader.go", `count == pages.Count &&`, `count >= 0 &&`),
		}, Finder{groups, "TestList_MissingPageIsCorrupt"}},
		{"A set that outgrows its head loses the partitions that are not on a page yet", []build.Edit{
			edit(paged, "edit.go", `if steps >= len(e.steps) {`, `if steps >= 0 {`),
		}, simulation},
		{"A partition moves to another page although it stays in the set", []build.Edit{
			edit(paged, "edit.go", `isWanted && !isPlaced[i] {`, `isWanted && i < 0 {`),
		}, Finder{paged, "TestEdit_LosesNoPartitionWhereverItStops"}},
		{"A transaction changes the pages of an assignment without its head", []build.Edit{
			edit(groups, "planner_steps.go", `case s.isLast(), i == len(steps)-1:`, `case s.isLast(), i < 0:`),
		}, simulation},
		{"A member follows an assignment before all of its pages are written", []build.Edit{
			edit(groups, "assignment.go", `head.Partial = isPartial`, `head.Partial = false`),
		}, Finder{groups, "TestWatchAssignment_IgnoresPartialOnes"}},
		{"A new list is visible before all of its pages are written", []build.Edit{
			edit(groups, "list.go", `head.Partial = c.from.ids == nil`, `head.Partial = false`),
		}, Finder{groups, "TestList_NewOneAppearsOnlyWhenComplete"}},
		{"A late copy of a write replaces a page of the list", []build.Edit{
			edit(groups, "paged_sets.go", `txn.Unchanged(c.key, revision)`, `txn.NotPutSince(c.key, revision+1000)`),
		}, Finder{groups, "TestList_RejectsLateCopies"}},
		{"A member follows only the head of its assignment", []build.Edit{
			edit(groups, "assignment.go", `if head.Pages > 0 &&`, `if head.Pages < 0 &&`),
		}, simulation},
		{"A member keeps its copy of the pages after a restore that it has not noticed", []build.Edit{
			edit(paged, "reader.go", `clientv3.WithRev(r.revision), `, ``),
		}, Finder{"balancer", "TestPages_CopiesDoNotOutliveRestore"}},
		{"The planner prunes from a view that lacks a lost event", []build.Edit{
			edit(planner, "state.go", `p.viewIsRead = false`, `p.viewIsRead = true`),
			edit(groups, "list.go", `head.Digest != DigestPartitions(list.ids)`, `false`), // This would notice it too.
		}, Finder{"balancer", "TestPrune_OverwritesNoPageFromLostEvent"}},
		{"A requested call of the source is not repeated if it fails", []build.Edit{
			edit("balancer/internal/listing", "source.go", `if isOwed {`, `if isOwed && result.err == nil {`),
		}, Finder{"balancer", "TestSource_FailedCallOfSuccessorIsRepeated"}},
		{"A member keeps lacking partitions that have left the list", []build.Edit{
			edit("balancer/internal/listing", "listing.go", `l.reviewAt = time.Now().Add(pause)`, `_ = pause`),
		}, Finder{"balancer", "TestRefresh_OfOneMemberSharesReturningPartitions"}},
		{"Each change of a list rewrites all assignments", []build.Edit{
			edit(planner, "difference.go", `previous.Digest = next.Digest`, `_ = next.Digest`),
		}, Finder{"balancer", "TestPages_ChangeRewritesOnlyItsOwn"}},
		{"Requested calls of the source have no pause", []build.Edit{
			edit("balancer/internal/listing", "source.go", `time.Now().Add(SourcePause)`, `time.Now()`),
		}, Finder{"balancer", "TestRefresh_HasBoundedRate"}},
		{"A member that cannot name all that it lacks is assigned further partitions", []build.Edit{
			edit(planner, "want.go", `(m.LacksMore && hasCompleteLacks)`, `(false && hasCompleteLacks)`),
		}, Finder{"balancer", "TestLists_VeryWrongOneStopsNoPartition"}},
		{"A leaving member waits for goroutines that are waiting for its inbox", []build.Edit{
			edit("balancer", "leave.go", `	rc.loop.Stop()
`, ``),
			edit("balancer", "leave.go", `	rc.loop.AwaitGoroutines()`, `	rc.loop.Stop()
	rc.loop.AwaitGoroutines()`),
		}, Finder{"balancer", "TestLeave_EndsDespiteLateResults"}},
	}
}

//go:build integration

package defects

import "github.com/tenure-go/tenure/integration/internal/build"

// losses returns the defects in how a fleet heals an etcd that has come back empty.
func losses() []Defect {
	const heal, lost = "internal/heal", "integration/lost"
	return []Defect{
		{"The first process on an empty etcd pauses only its own partitions", []build.Edit{
			edit(heal, "pause.go", `range memory.Partitions {`, `range memory.Partitions[:0] {`),
		}, Finder{lost, "TestConsumer_PartitionsOfDeadOwnerStayPaused"}},
		{"An owner lifts the pause of a loss without putting its checkpoint back", []build.Edit{
			edit(heal, "putback.go", `	if p.Checkpoint == nil {
		return write`, `	if p.Checkpoint == nil || p.pause != nil {
		return write`),
		}, simulation},
		{"A late owner does not take the pauses as proof of a loss", []build.Edit{
			edit(heal, "heal.go", `(!isProven && g.mark == nil)`, `!isProven`),
		}, Finder{lost, "TestConsumer_LateOwnerTakesPausesAsProof"}},
		{"A process that was first on an empty etcd vouches for its own checkpoints", []build.Edit{
			edit(heal, "putback.go", `return !isDoubtful`, `return !isDoubtful || true`),
		}, Finder{lost, "TestNewProcess_DoesNotLiftPauseOfDeadOwner"}},
		{"The checkpoint of a process that was first on an empty etcd outlasts the pause", []build.Edit{
			edit(heal, "pause.go", `; mayBeMisplaced(stored[checkpoint]) {`, `; false {`),
		}, Finder{lost, "TestNewProcess_LeavesNoCheckpointUnderPauseOfLoss"}},
		{"A straggler pauses the fleet that has replaced its own", []build.Edit{
			edit(heal, "pause.go", `settledAfter = time.Minute`, `settledAfter = time.Hour`),
		}, Finder{lost, "TestStraggler_DoesNotStopReplacedFleet"}},
		{"An operator's pause is lost with etcd", []build.Edit{
			edit(heal, "pause.go", `	maps.Copy(pauses, memory.Pauses)
`, ``),
		}, Finder{lost, "TestPause_ComesBackInGroupWithoutCheckpoints"}},
		{"A process that knows of no checkpoint keeps the others from pausing the group", []build.Edit{
			edit(heal, "pause.go", `return loss.Provisional &&`, `return false && loss.Provisional &&`),
		}, Finder{lost, "TestTenants_MemberThatKnowsNoCheckpointDoesNotKeepOthersFromPausing"}},
	}
}

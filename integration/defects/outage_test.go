//go:build integration

package defects

import "github.com/tenure-go/tenure/integration/internal/build"

// outages returns the defects that disturb a fleet without need when etcd, or the path to it, has a fault.
func outages() []Defect {
	return []Defect{
		{"A late renewal is copied only once", []build.Edit{
			edit("internal/etcd/etcdrpc", "hedge.go", `for range hedgeCopies {`, `for range 1 {`),
		}, Finder{"lease", "TestHedge_KeepsTrustWhileNodesHang"}},
		{"Each read of a slow cluster is copied", []build.Edit{
			edit("internal/etcd/leaserpc", "hedge.go", `copyFactor*expected`, `0*expected`),
		}, Finder{"internal/etcd/leaserpc", "TestHedge_SparesSlowCluster"}},
		{"A sudden slowdown makes every member send copies", []build.Edit{
			edit("internal/etcd/leaserpc", "hedge.go", `minCopyDelay, slack,`, `minCopyDelay, 0*slack,`),
		}, Finder{"lease", "TestHedge_WaitsWhileLeaseCanAffordIt"}},
		{"Copies wait although trust is running out", []build.Edit{
			edit("lease", "term.go", `t.Remaining() < t.ttl/renewDivisor`, `false`),
		}, Finder{"lease", "TestHedge_HurriesAfterLateKeepAlive"}},
		{"The first member to return plans without the others", []build.Edit{
			edit("internal/groups", "planner.go", `maxReturnWaits = 2`, `maxReturnWaits = 0`),
		}, Finder{"integration/testkit/recovery", "TestRecovery_OutageMovesNothing"}},
		{"A member with short leases never plans", []build.Edit{
			edit("internal/groups", "planner.go", `maxReturnWaits = 2`, `maxReturnWaits = 1000`),
		}, Finder{"internal/groups", "TestPlanner_IsElectedDespiteShortLeases"}},
		{"A proxy's response counts as etcd's", []build.Edit{
			edit("internal/etcd/etcdrpc", "errors.go", `if isFromPath(err) {`, `if false {`),
		}, Finder{"internal/etcd/etcdrpc", "TestClassify"}},
	}
}

//go:build integration

package defects

import "github.com/tenure-go/tenure/integration/internal/build"

// formerLeaders returns the defects that show when a former leader of etcd revokes leases, or reports them as expired.
func formerLeaders() []Defect {
	members := Finder{"balancer", "TestHoldover_KeepsHandlersApart"}
	locks := Finder{"lease", "TestHoldover_KeepsLeadersApart"}

	return []Defect{
		{"No holdover is put after an election", []build.Edit{
			edit("lease", "holdover.go", `put == nil || raftTerm == r.term.grantedIn`, `true`),
		}, members},
		{"Members do not wait for holdovers", []build.Edit{
			edit("etcdstore", "holdover.go", `range inForce(listing) {`, `range inForce(listing[:0]) {`),
		}, members},
		{"A holdover is not replaced after a second election", []build.Edit{
			edit("lease", "holdover.go", `r.holdover.raftTerm == raftTerm && `, ``),
		}, locks},
		{"Trust is extended although the holdover was not renewed", []build.Edit{
			edit("lease", "renew.go", `err = <-holdoverErr`, `_ = holdoverErr`),
		}, Finder{"lease", "TestHoldover_OutlastsTrust"}},
		{"A holdover is lost if a former leader denies it", []build.Edit{
			edit("lease", "holdover.go", `response.GetHeader().GetRaftTerm() < h.raftTerm`, `false`),
		}, Finder{"lease", "TestHoldover_OutlastsFormerLeaderThatDeniesItsLease"}},
		{"A lease is lost if a former leader denies it", []build.Edit{
			edit("lease", "renew.go", `left <= 0 && renewalRaftTerm < t.grantedIn`, `false`),
		}, Finder{"lease", "TestLock_OutlastsFormerLeaderThatDeniesItsLease"}},
		{"A holdover is revoked before the handlers have stopped", []build.Edit{
			edit("lease", "handover.go", `defaults.StopTimeout(t.ttl)-latency`, `0*defaults.StopTimeout(t.ttl)`),
		}, members},
		{"A lock's queue ignores holdovers", []build.Edit{
			edit("lease", "lock_queue.go", `return hasSuffix && err == nil &&`, `return false && hasSuffix && err == nil &&`),
		}, locks},
		{"A holdover is put without an election", []build.Edit{
			edit("lease", "holdover.go", ` || raftTerm == r.term.grantedIn`, ``),
		}, Finder{"lease", "TestHoldover_CostsLeadersLittle"}},
		{"An audit believes a former leader", []build.Edit{
			edit("etcdstore", "audit.go", `read.Header.GetRaftTerm() != response.GetRaftTerm()`, `read == nil`),
		}, Finder{"etcdstore", "TestAudit_IgnoresFormerLeader"}},
	}
}

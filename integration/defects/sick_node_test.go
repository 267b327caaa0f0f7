//go:build integration

package defects

import "github.com/tenure-go/tenure/integration/internal/build"

// sickNodes returns the defects that show when one etcd node holds or rejects requests, while the others have a quorum.
func sickNodes() []Defect {
	const etcdrpc = "internal/etcd/etcdrpc"
	return []Defect{
		{"A rejected request is not repeated", []build.Edit{
			edit(etcdrpc, "hedge.go", `maxRepeats = 2`, `maxRepeats = 0`),
		}, Finder{etcdrpc, "TestHedge_RepeatsRejectedRequestTwice"}},
		{"A node that has held a request keeps its turn", []build.Edit{
			edit(etcdrpc, "rotation.go", `, isUnanswered(err) && took >= max(heldAfter, heldFactor*r.latency):`, `, took < 0:`),
		}, Finder{etcdrpc, "TestRotation_SkipsNodeThatHasHeldRequest"}},
		{"A majority of the nodes is skipped", []build.Edit{
			edit(etcdrpc, "rotation.go", `2*suspects < len(r.nodes)`, `suspects < len(r.nodes)`),
		}, Finder{etcdrpc, "TestRotation_SkipsNoMajority"}},
		{"Only health checks look for a hung node", []build.Edit{
			edit(etcdrpc, "hedge.go", `return isOneSilent && fastest < hungResponse/2`, `return false`),
		}, Finder{etcdrpc, "TestRequestToken_AvoidsIsolatedNode"}},
	}
}

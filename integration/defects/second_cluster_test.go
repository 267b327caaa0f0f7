//go:build integration

package defects

import "github.com/tenure-go/tenure/integration/internal/build"

// secondClusters returns the defects that let a process use the wrong etcd cluster, or keep it from the right one.
func secondClusters() []Defect {
	const connect = "internal/etcd/connect"

	return []Defect{
		{"A start takes the first cluster that responds", []build.Edit{
			edit(connect, "choose.go", `2*len(responses[id]) > len(c.settings.Endpoints)`, `true`),
		}, Finder{connect, "TestOpen_ChoosesClusterOfMostEndpoints"}},
		{"A start takes a lone node for three endpoints", []build.Edit{
			edit(connect, "choose.go", `2*max(cluster.nodes, 1) >= endpoints`, `true`),
		}, Finder{connect, "TestOpen_RefusesSingleNodeForThreeEndpoints"}},
		{"A watch delivers the events of another cluster", []build.Edit{
			edit(connect, "pin.go", `s.pin.check(s.conn, message)`, `s.pin.check(nil, message)`),
		}, Finder{connect, "TestPin_KeepsEventsOfAnotherClusterFromWatch"}},
		{"The connection to another cluster stays open", []build.Edit{
			edit(connect, "pin.go", `_ = c.conn.Close()`, `_ = c.conn`),
		}, Finder{connect, "TestPin_RefusesResponsesOfAnotherCluster"}},
		{"A process that waits for its cluster authenticates for each connection", []build.Edit{
			edit("internal/etcd/etcdrpc", "auth.go", ` && !isOtherCluster(err)`, ``),
		}, Finder{connect, "TestPin_KeepsTokenWhileItRefuses"}},
		{"A token is kept although the restored cluster never judges it", []build.Edit{
			edit(connect, "monitor.go", `if m.conn.settings.User == "" {`, `if true {`),
		}, Finder{connect, "TestPin_FollowsSuccessorThatHoldsRequestsWithOldToken"}},
		{"A cluster that was never listed counts as a single node", []build.Edit{
			edit(connect, "successor.go", ` && m.wasListed`, ``),
		}, Finder{connect, "TestPin_RefusesStrayNodeIfOursWereNeverListed"}},
		{"A token outlasts an outage that has broken no gRPC stream", []build.Edit{
			edit("internal/etcd/etcdrpc", "auth.go", `state == connectivity.TransientFailure`, `false`),
		}, Finder{"lease", "TestAuth_OutageWithoutStreamsExpiresToken"}},
		{"A restored cluster's token is refused", []build.Edit{
			edit(connect, "pin.go", `case *pb.AuthenticateResponse:`, `case nil:`),
		}, Finder{"cmd/tenure/e2e", "TestRestore_IsFollowed"}},
		{"A backup that runs beside the cluster counts as its successor", []build.Edit{
			edit(connect, "successor.go", `latest = max(latest, rival.GetRevision())`, `_ = rival`),
		}, Finder{"cmd/tenure/e2e", "TestRestore_BesideRunningClusterIsNotFollowed"}},
		{"A TTL that one etcd node has raised is trusted", []build.Edit{
			edit("internal/etcd/leaserpc", "client.go", `err != nil || raised <= asked`, `true`),
		}, Finder{"lease", "TestGrant_HoldsOnNodesWithShorterElectionTimeout"}},
	}
}

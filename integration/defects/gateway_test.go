package defects

import "github.com/tenure-go/tenure/integration/internal/build"

// gateway returns the defects of the Blob gateway, and of the listings that it shares with the JSON-RPC protocol.
func gateway() []Defect {
	const serve, store = "cmd/tenure/internal/serve", "internal/processorstore"
	return []Defect{
		{"A restarted gateway writes the checkpoint of a partition that it has not claimed", []build.Edit{
			edit(store, "reader.go", `found != nil && p.options.UnknownReaders`, `found != nil && false`),
		}, Finder{serve, "TestRestartedGatewayFencesOldReaders"}},
		{"A restarted gateway lets an old reader move a checkpoint back after a claim", []build.Edit{
			edit(store, "store.go", `case isResumed, p.options.UnknownReaders:`, `case isResumed:`),
		}, Finder{serve, "TestRestartedGatewayFencesOldReaders"}},
		{"The gateway confirms the renewal of an ownership that has ended", []build.Edit{
			edit(store, "store.go", `owned.Err() == nil && owned.Record().OwnerID == o.OwnerID && owned.Record().ETag`,
				`owned.Record().OwnerID == o.OwnerID && owned.Record().ETag`),
		}, Finder{serve, "TestGatewayRenewalsWriteNothing"}},
		{"The gateway answers a failed claim with a status that Python takes for success", []build.Edit{
			edit(serve, "gateway.go", `response = blobapi.Rejected("%s", response.Message)`, ``),
		}, Finder{serve, "TestGatewayResponses"}},
		{"The gateway answers a fenced checkpoint with a status that the SDKs retry", []build.Edit{
			edit("cmd/tenure/internal/blobapi", "error.go", `errors.Is(err, tenure.ErrOwnershipLost), `, ``),
		}, Finder{serve, "TestGatewayFencesCheckpoints"}},
		{"The gateway takes Java's existence check for the start of a reader", []build.Edit{
			edit(serve, "sdk.go", `probesCheckpoints: true`, `probesCheckpoints: false`),
		}, Finder{serve, "TestGatewayReportsAResetOnce"}},
		{"The first gateway back after an outage takes the partitions of the others", []build.Edit{
			edit(serve, "blob_client.go", `time.Now().Add(c.keeper.TTL())`, `time.Now()`),
		}, Finder{serve, "TestGatewayOutlastsAnOutage"}},
		{"The claim that reopens a partition is confirmed from memory", []build.Edit{
			edit(serve, "client.go", `skipped = skipped || claim.reopening`, ``),
		}, Finder{serve, "TestGatewayLetsJavaOpenAPartitionOnce"}},
		{"A member's excess is listed as expired", []build.Edit{
			edit(serve, "listing.go", `excess > 0 && e.Processor && `, `excess > 0 && `),
		}, Finder{serve, "TestOnlyTheExcessOfOtherSDKClientsExpires"}},
		{"A sidecar serves a request that was recorded in the second of its start", []build.Edit{
			edit(serve, "gateway.go", `Truncate(time.Second).Add(time.Second)`, `Truncate(time.Second)`),
		}, Finder{serve, "TestGateway_RefusesRequestsSignedBeforeItsStart"}},
		{"Strangers evict a request that has already arrived", []build.Edit{
			edit("cmd/tenure/internal/connlimit", "gate.go", `socket, ok := a.conn.(syscall.Conn)`,
				`socket, ok := any(nil).(syscall.Conn)`),
		}, Finder{"cmd/tenure/internal/connlimit", "TestGate_NeverEvictsARequestThatHasArrived"}},
		{"The signature does not cover a request's metadata", []build.Edit{
			edit("cmd/tenure/internal/blobapi", "auth.go", `strings.HasPrefix(name, "x-ms-") {`,
				`strings.HasPrefix(name, "x-ms-") && !strings.HasPrefix(name, "x-ms-meta-") {`),
		}, Finder{"cmd/tenure/internal/blobapi", "TestRequestsOfTheGoSDK"}},
	}
}

//go:build integration

package defects

import "github.com/tenure-go/tenure/integration/internal/build"

// gateway returns the defects of the Blob gateway.
func gateway() []Defect {
	const serve, store = "cmd/tenure/internal/serve", "etcdstore"
	return []Defect{
		{"A reader that starts below the floor is rejected forever", []build.Edit{
			edit(store, "arbiter.go", `a.floor.list()`, ``),
		}, Finder{store, "TestArbiter_RandomHistories"}},
		{"A reader that starts a little later each time is rejected until it passes the floor", []build.Edit{
			edit(store, "arbiter.go", ` || f.restarts >= maxRestartsBelowFloor`, ``),
		}, Finder{store, "TestArbiter_RandomHistories"}},
		{"A listing lets a leftover reader that ignores its rejection through the floor", []build.Edit{
			edit(store, "arbiter.go", `if !isBefore(f.rejected, at) ||`, `if true ||`),
		}, Finder{store, "TestArbiter_ListingDoesNotAdmitReaderThatIgnoresRejection"}},
		{"A renewal that is applied after its timeout loses the partitions", []build.Edit{
			edit(store, "entry.go", `if !claim.record.Processor || !s.isOwn(kv) {`, `if true {`),
		}, Finder{store, "TestClaimOwnership_RenewalThatTimesOutKeepsPartitions"}},
		{"A former owner that lists after a rejection moves its successor's checkpoint back", []build.Edit{
			edit(store, "arbiter.go", `a.floor.hasListed = false`, ``),
		}, Finder{store, "TestArbiter_FloorStaysForOwnerThatHasNotNoticedLoss"}},
		{"A restarted gateway lets a reader without a claim undo a reset", []build.Edit{
			edit(store, "checkpointstore_checkpoint.go", ` || cs.options.UnknownReaders`, ``),
		}, Finder{serve, "TestCheckpoint_WithoutClaim"}},
		{"A restarted sidecar takes another writer's checkpoint for one that the readers know", []build.Edit{
			edit(store, "arbiter.go", `a.state = overtaken`, `a.state = starting`),
		}, Finder{serve, "TestCheckpoint_ResetDuringSidecarRestartIsReported"}},
		{"A listing that reveals a new hub lets a reader of the old one skip its events", []build.Edit{
			edit(store, "arbiter.go", `a.lowerCeiling(reached)`, `_ = reached`),
		}, Finder{store, "TestArbiter_ListingOfNewHubDoesNotAdmitOldReader"}},
		{"A listing lets a reader from before a reset undo it", []build.Edit{
			edit(store, "arbiter.go", `if isDeleted || isBefore(s.position, at) {`, `if isDeleted {`),
		}, Finder{store, "TestArbiter_ListingDoesNotAdmitReaderFromBeforeReset"}},
		{"A rejected reader cannot start again below its floor after a reset", []build.Edit{
			edit(store, "arbiter.go", `listed: reading, listedNewHub: recreated,
			stored: reading, rejected: starting,`, `listed: reading, listedNewHub: recreated,
			stored: reading, rejected: reading,`),
		}, Finder{store, "TestArbiter_RandomHistories"}},
		{"Another owner's checkpoint sets no floor", []build.Edit{
			edit(store, "arbiter.go", `if change == foundOwners {`, `if false {`),
		}, Finder{store, "TestArbiter_RandomHistories"}},
		{"A hung owner's partitions never expire for the others", []build.Edit{
			edit(store, "checkpointstore_renewal.go", `age := ages[claimID{partition: o.PartitionID, etag: o.ETag}]`,
				`age := time.Duration(0)`),
		}, Finder{serve, "TestRenewal_HungOwnerAgesAsOnBlobStorage"}},
		{"The gateway answers a failed claim with a status that Python takes for success", []build.Edit{
			edit(serve, "gateway.go", `response = blobRejected("%s", response.Message)`, ``),
		}, Finder{serve, "TestGateway_Responses"}},
		{"The gateway answers a fenced checkpoint with a status that the SDKs retry", []build.Edit{
			edit(serve, "blob_error.go", `errors.Is(err, tenure.ErrOwnershipLost), `, ``),
		}, Finder{serve, "TestCheckpoint_IsFenced"}},
		{"The gateway takes Java's existence check for the start of a reader", []build.Edit{
			edit(serve, "sdk.go", `probesCheckpoints: true`, `probesCheckpoints: false`),
		}, Finder{serve, "TestCheckpoint_ResetIsReportedOnce"}},
		{"The first gateway back after an outage takes the partitions of the others", []build.Edit{
			edit(serve, "blob_client.go", `time.Now().Add(c.process.keeper.TTL())`, `time.Now()`),
		}, Finder{serve, "TestGateway_SurvivesOutage"}},
		{"The claim that reopens a partition keeps its etag", []build.Edit{
			edit(store, "checkpointstore_ownership.go", `return wasGranted && !o.isOverdue()`, `return wasGranted`),
		}, Finder{serve, "TestRenewal_OfExpiredOwnershipWinsOnce"}},
		{"A member's excess is listed as expired", []build.Edit{
			edit(serve, "listing.go", `excess > 0 && isOfProcessor(o) {`, `excess > 0 {`),
		}, Finder{serve, "TestExpireExcess_OnlyOfOtherSDKClients"}},
		{"A sidecar serves a request that was recorded in the second of its start", []build.Edit{
			edit(serve, "gateway.go", `Truncate(time.Second).Add(time.Second)`, `Truncate(time.Second)`),
		}, Finder{serve, "TestGateway_RejectsRequestsSignedBeforeStart"}},
		{"An error for HEAD has a content type, so that no .NET processor starts", []build.Edit{
			edit(serve, "blob_response.go", `if r.Method != http.MethodHead {`, `if true {`),
		}, Finder{serve, "TestDotNetReplay_FromStartToStop"}},
		{"A checkpoint with only an offset sends .NET 5.11 to the first event", []build.Edit{
			edit(serve, "blob_response.go", `record.NullableNumber(c.Position)`, `new(c.Position.SequenceNumber())`),
		}, Finder{serve, "TestDotNetReplay_ResumesAtEachFormOfCheckpoint"}},
		{"Without telemetry, .NET 5.11 cannot claim a partition with its own checkpoint", []build.Edit{
			edit(serve, "sdk.go", `case is("net"), userAgent == "":`, `case is("net"):`),
		}, Finder{serve, "TestDotNetReplay_ResumesAtEachFormOfCheckpoint"}},
		{"A refused claim starts a .NET reader at its default position", []build.Edit{
			edit(serve, "blob_client.go", `c.missingCheckpoint(group, id)`, `blobNotFound()`),
		}, Finder{serve, "TestDotNetReplay_RefusedClaimStartsNoReader"}},
		{"Strangers evict a request that has already arrived", []build.Edit{
			edit("cmd/tenure/internal/limits", "gate.go", `socket, ok := a.conn.(syscall.Conn)`,
				`socket, ok := any(nil).(syscall.Conn)`),
		}, Finder{"cmd/tenure/internal/limits", "TestGate_NeverEvictsCompleteRequest"}},
		{"The signature does not cover a request's metadata", []build.Edit{
			edit(serve, "blob_auth.go", `strings.HasPrefix(name, "x-ms-") {`,
				`strings.HasPrefix(name, "x-ms-") && !strings.HasPrefix(name, "x-ms-meta-") {`),
		}, Finder{serve, "TestParseBlobRequest_GoSDKRequests"}},
	}
}

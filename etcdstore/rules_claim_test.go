package etcdstore

import (
	"errors"
	"fmt"
	"slices"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/record"
)

// With Keep, a claim returns everything that the owner has afterwards, in argument order. The claims that it already
// had are the same pointers, so their handlers keep running.
func (t *rulesTest) claimKeepsOwnersClaims() {
	first := t.own(t.a, "ann", "2", "0", "1")

	again := t.own(t.a, "ann", "2", "0", "1", "3")
	for i, claim := range first {
		require.Same(t, claim, again[i])
	}
}

// A partition with another owner is omitted without an error, even if both owners use the same store.
func (t *rulesTest) claimSkipsOtherOwnersPartitions() {
	owned := t.own(t.a, "ann", "2", "0", "1")

	// Bob loses through either store.
	require.Empty(t, t.claim(t.b, "bob", "2", "0", "1"), "through another store")
	require.Empty(t, t.claim(t.a, "bob", "2", "0", "1"), "through the same store")

	// His attempts have not ended Ann's claims.
	for i, again := range t.own(t.a, "ann", "2", "0", "1") {
		require.NoError(t, owned[i].Err())
		require.Same(t, owned[i], again)
	}
}

// A claim asks etcd whether the owner still has its partitions. Otherwise it would return a claim that is lost.
func (t *rulesTest) claimDetectsStolenPartition() {
	owned := t.own(t.a, "ann", "2", "0", "1")
	stolen := owned[1]

	// Bob steals a partition. Ann's store does not know that yet.
	take(t.T, t.b, "bob", stolen)
	require.NoError(t, stolen.Err())

	// Ann claims her partitions again. She keeps the other two, and the stolen claim ends.
	require.Equal(t, []*Claim{owned[0], owned[2]}, t.claim(t.a, "ann", "2", "0", "1"))
	<-stolen.Context().Done()
	require.ErrorIs(t, stolen.Err(), tenure.ErrOwnershipLost)
}

// A partition whose record was deleted is unowned. Its former owner can have it again, but only with a new claim,
// because another owner may have had it in between.
func (t *rulesTest) claimRecreatesDeletedRecord() {
	first := t.own(t.a, "ann", "0", "1")
	t.deleteOwnership("0")

	again := t.own(t.a, "ann", "0", "1")
	require.NotSame(t, first[0], again[0])
	require.ErrorIs(t, first[0].Err(), tenure.ErrOwnershipLost)
	require.Same(t, first[1], again[1], "the other partition is not affected")
}

// A steal replaces a record only if it is the one that the caller has listed, or if it is gone.
func (t *rulesTest) claimStealsOnlyUnchangedRecords() {
	// Bob lists Ann's four partitions.
	owned := t.own(t.a, "ann", harness.Partitions(4)...)
	listed, err := t.b.ListOwnership(t.Context(), t.group)
	require.NoError(t, err)

	// Partition 0 stays as listed. Ann restarts 1 and releases 2. Bob's ETag of 3 gets a leading zero.
	t.restart("1")
	require.NoError(t, owned[2].Release(t.Context(), tenure.Position{}))
	listed[3].ETag = "0" + listed[3].ETag

	// Bob gets the unchanged partition and the unowned one.
	stolen, err := t.b.Claim(t.Context(), t.group, "bob", harness.Partitions(4), &ClaimOptions{Steal: listed})
	require.NoError(t, err)
	require.Equal(t, []string{"0", "2"}, idsOf(stolen))
	require.Equal(t, "ann", stolen[0].Record().PreviousOwner)
	require.Equal(t, "taken from its owner", stolen[0].Record().Reason)
}

// An entry of Steal without an ETag expects that there is no record. It does not mean "any record".
func (t *rulesTest) claimStealsNothingWithoutETag() {
	// The partition has moved from Ann to Bob.
	take(t.T, t.b, "bob", t.own(t.a, "ann", "0")...)

	withoutETag := &ClaimOptions{Steal: []tenure.Ownership{{Group: t.group, PartitionID: "0"}}}
	won, err := t.a.Claim(t.Context(), t.group, "ann", []string{"0"}, withoutETag)
	require.NoError(t, err)
	require.Empty(t, won)
}

// A record that names no live owner does not block claims. Otherwise its partition could stay unowned forever.
func (t *rulesTest) claimReplacesRecordsWithoutOwner() {
	// Ann relinquishes a partition, as an SDK's Processor does: its record remains, with an empty owner ID.
	take(t.T, t.a, "", t.own(t.a, "ann", "relinquished")...)

	// Another client leaves a record that would never expire, and one that cannot be decoded.
	t.put(record.KindOwnership, "without a lease", `{"owner_id": "ann", "last_modified_time": "2026-01-02T03:04:05Z"}`)
	t.put(record.KindOwnership, "corrupt", `{`)

	// Bob wins all three without stealing.
	t.own(t.b, "bob", "relinquished", "without a lease", "corrupt")
}

// If many owners claim the same partitions concurrently, each partition gets exactly one of them (G1).
func (t *rulesTest) claimHasOneWinner() {
	const owners = 20
	stores := []*Store{t.a, t.b}
	partitions := harness.Partitions(8)

	won := make([][]*Claim, owners)
	errs := errorsOfConcurrentCalls(owners, func(i int) (err error) {
		won[i], err = stores[i%2].Claim(t.Context(), t.group, fmt.Sprint("owner ", i), partitions, nil)
		return err
	})

	require.NoError(t, errors.Join(errs...), "losing a race is not an error")
	require.ElementsMatch(t, partitions, idsOf(slices.Concat(won...)))
}

// One call claims or confirms more partitions than fit in a transaction.
func (t *rulesTest) claimHandlesThousandPartitions() {
	partitions := harness.Partitions(1100)

	// The first call puts the records, and the second confirms them.
	t.own(t.a, "ann", partitions...)
	t.own(t.a, "ann", partitions...)
	requireKept(t.T, t.a, t.group, partitions...)
}

// A restart is a new claim with a new fence, because the previous run may have left a goroutine behind.
func (t *rulesTest) restartFencesPreviousRun() {
	first := t.own(t.a, "ann", "0")[0]
	require.NoError(t, first.Checkpoint(t.Context(), tenure.At(1)))

	// The restart ends the first run, and its checkpoints are rejected.
	second := t.restart("0")
	require.ErrorIs(t, first.Err(), tenure.ErrOwnershipLost)
	require.ErrorIs(t, first.Checkpoint(t.Context(), tenure.At(2)), tenure.ErrOwnershipLost)

	// The second run resumes at the last checkpoint that was written.
	requireClaimStartsAt(t.T, second, 1)
	require.NoError(t, second.Checkpoint(t.Context(), tenure.At(3)))
}

// A restart does not move the partition, so its record still says when and why the partition last moved.
func (t *rulesTest) restartKeepsReasonOfLastMove() {
	explained := &ClaimOptions{Explain: func(string) (string, string) { return "ann has joined", "bob" }}
	first := claimAll(t.T, t.a, t.group, "ann", []string{"0"}, explained)[0].Record()

	second := t.restart("0").Record()
	require.Equal(t, "ann has joined", second.Reason)
	require.Equal(t, "bob", second.PreviousOwner)
	require.True(t, first.Since.Equal(second.Since))
}

// A caller's own transaction that compares a claim's fence succeeds only while that claim owns the partition.
func (t *rulesTest) fenceGuardsCallersTransaction() {
	canWrite := func(claim *Claim) bool {
		response, err := t.client.Txn(t.Context()).If(claim.Fence()).Then(clientv3.OpPut(t.effectKey(), "")).Commit()
		require.NoError(t, err)

		return response.Succeeded
	}

	ann := t.own(t.a, "ann", "0")[0]
	require.True(t, canWrite(ann))

	// The partition moves to Bob.
	bob := take(t.T, t.b, "bob", ann)[0]
	require.False(t, canWrite(ann))
	require.True(t, canWrite(bob))

	// Bob releases it, so there is no record to compare.
	require.NoError(t, bob.Release(t.Context(), tenure.Position{}))
	require.False(t, canWrite(bob))
}

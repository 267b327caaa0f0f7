package sdkadapter_test

import (
	"context"
	"math"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/etcdstore/sdkadapter"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/processtest"
	"github.com/tenure-go/tenure/internal/record"
)

const (
	namespace = "Contoso.servicebus.windows.net"
	hub       = "Orders"
	group     = "$Default"
)

// claimOf returns a Processor's claim of a partition that has never been owned.
func claimOf(owner, partition string) azeventhubs.Ownership {
	return azeventhubs.Ownership{
		FullyQualifiedNamespace: namespace, EventHubName: hub, ConsumerGroup: group, PartitionID: partition, OwnerID: owner,
	}
}

func checkpointOf(partition string, sequenceNumber int64) azeventhubs.Checkpoint {
	return azeventhubs.Checkpoint{
		FullyQualifiedNamespace: namespace, EventHubName: hub, ConsumerGroup: group, PartitionID: partition,
		SequenceNumber: &sequenceNumber, Offset: new(strconv.FormatInt(10*sequenceNumber, 10)),
	}
}

func claim(t *testing.T, store azeventhubs.CheckpointStore, claims ...azeventhubs.Ownership) []azeventhubs.Ownership {
	t.Helper()
	won, err := store.ClaimOwnership(t.Context(), claims, nil)
	require.NoError(t, err)
	return won
}

func list(t *testing.T, store azeventhubs.CheckpointStore) []azeventhubs.Ownership {
	t.Helper()
	listed, err := store.ListOwnership(t.Context(), namespace, hub, group, nil)
	require.NoError(t, err)
	return listed
}

func listCheckpoints(t *testing.T, store azeventhubs.CheckpointStore) []azeventhubs.Checkpoint {
	t.Helper()
	listed, err := store.ListCheckpoints(t.Context(), namespace, hub, group, nil)
	require.NoError(t, err)
	return listed
}

// open opens a checkpoint store, as each process does, and closes it when the test ends.
func open(t *testing.T, cluster *etcdtest.Cluster, log *zap.Logger) *etcdstore.CheckpointStore {
	t.Helper()
	options := &etcdstore.CheckpointStoreOptions{LeaseTTL: 20 * time.Second, Logger: log}
	store, err := etcdstore.NewCheckpointStore(t.Context(), cluster.Client(t), options)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close(context.Background())) })

	return store
}

// startOn returns the adapter of a new process.
func startOn(t *testing.T, cluster *etcdtest.Cluster) *sdkadapter.Adapter {
	t.Helper()
	return sdkadapter.New(open(t, cluster, nil))
}

// start returns the adapter of a process on a fresh etcd.
func start(t *testing.T) *sdkadapter.Adapter {
	t.Helper()
	return startOn(t, etcdtest.Start(t))
}

// TestClaimOwnership_SeveralRounds checks what the SDK's own store tests expect over several rounds of claiming and
// listing.
func TestClaimOwnership_SeveralRounds(t *testing.T) {
	t.Parallel()
	store := start(t)
	require.Empty(t, list(t, store))
	for _, nothing := range [][]azeventhubs.Ownership{nil, {}} {
		won, err := store.ClaimOwnership(t.Context(), nothing, nil)
		require.NoError(t, err)
		require.Empty(t, won)
	}

	last := new(azcore.ETag(""))
	for round := range 5 {
		o := claimOf("owner", "100")
		o.ETag = last
		won := claim(t, store, o)
		require.Len(t, won, 1)
		require.NotNil(t, won[0].ETag)
		require.NotEqual(t, *last, *won[0].ETag)
		require.NotZero(t, won[0].LastModifiedTime)
		want := claimOf("owner", "100")
		want.ETag, want.LastModifiedTime = won[0].ETag, won[0].LastModifiedTime
		require.Equal(t, want, won[0])

		listed := list(t, store)
		require.Len(t, listed, 1)
		require.NotZero(t, listed[0].LastModifiedTime)
		want.LastModifiedTime = listed[0].LastModifiedTime
		require.Equal(t, want, listed[0])
		last = listed[0].ETag
		if round == 0 {
			require.Empty(t, claim(t, store, o), "an empty etag is no etag, and there is a record now")
			o.ETag = nil
			require.Empty(t, claim(t, store, o))
		}
	}
	won := claim(t, store, list(t, store)...)
	require.Len(t, won, 1, "what is listed can be claimed as it is")
	require.NotEqual(t, *last, *won[0].ETag)
}

func TestClaimOwnership_LosesWithBadETag(t *testing.T) {
	t.Parallel()
	store := start(t)
	won := claim(t, store, claimOf("ann", "owned"))
	for _, etag := range []string{
		"abc", "non-matching-etag", "007", "+7", "-1", "1e3", "0", "*", `"1"`, "1", " ", strconv.Itoa(math.MaxInt64),
		strconv.FormatUint(math.MaxUint64, 10), "0" + string(*won[0].ETag), string(azcore.ETagAny),
	} {
		o := claimOf("bob", "owned")
		o.ETag = new(azcore.ETag(etag))
		require.Empty(t, claim(t, store, o), "%q", etag)
	}
	require.Equal(t, "ann", list(t, store)[0].OwnerID)
	require.Equal(t, *won[0].ETag, *list(t, store)[0].ETag)
}

func TestClaimOwnership_DoesNotModifyInput(t *testing.T) {
	t.Parallel()
	store := start(t)
	etag := azcore.ETag("")
	claims := []azeventhubs.Ownership{claimOf("ann", "0"), claimOf("ann", "1")}
	claims[1].ETag = &etag
	won := claim(t, store, claims...)
	require.Len(t, won, 2)
	require.Nil(t, claims[0].ETag)
	require.Same(t, &etag, claims[1].ETag)
	require.Empty(t, etag)
	require.True(t, claims[0].LastModifiedTime.IsZero())
	require.NotSame(t, won[0].ETag, won[1].ETag)
}

// TestClaimOwnership_Relinquishes relinquishes the latest granted ownerships, as a Processor does when it closes.
func TestClaimOwnership_Relinquishes(t *testing.T) {
	t.Parallel()
	store := start(t)
	owned := claim(t, store, claimOf("ann", "0"), claimOf("ann", "1"))
	stolen := owned[1]
	stolen.OwnerID = "bob"
	claim(t, store, stolen)
	for i := range owned {
		owned[i].OwnerID = ""
	}
	relinquished := claim(t, store, owned...)
	require.Len(t, relinquished, 1, "what was stolen meanwhile stays the thief's")
	require.Empty(t, relinquished[0].OwnerID)
	require.NotEmpty(t, *relinquished[0].ETag)
	require.Equal(t, "bob", list(t, store)[1].OwnerID)

	free := list(t, store)[0]
	require.Empty(t, free.OwnerID)
	free.OwnerID = "new owner!"
	won := claim(t, store, free)
	require.Len(t, won, 1)
	require.Equal(t, "new owner!", won[0].OwnerID)
}

func TestSetCheckpoint_DistinguishesNilFromZero(t *testing.T) {
	t.Parallel()
	store := start(t)
	none := azeventhubs.Checkpoint{
		FullyQualifiedNamespace: namespace, EventHubName: hub, ConsumerGroup: group, PartitionID: "0",
	}
	require.ErrorIs(t, store.SetCheckpoint(t.Context(), none, nil), tenure.ErrInvalidArgument)
	for _, c := range []struct {
		sequenceNumber *int64
		offset         *string
	}{
		{new(int64(0)), nil}, {nil, new("")}, {nil, new("0")}, {new(int64(0)), new("")}, {new(int64(7)), new("3:7:abc")},
		{new(int64(math.MaxInt64)), new("007")},
	} {
		want := none
		want.SequenceNumber, want.Offset = c.sequenceNumber, c.offset
		require.NoError(t, store.SetCheckpoint(t.Context(), want, nil))
		require.Equal(t, []azeventhubs.Checkpoint{want}, listCheckpoints(t, store))
	}
}

func TestStore_RejectsEmptyNames(t *testing.T) {
	t.Parallel()
	store := start(t)
	for i := range 4 {
		names := []string{namespace, hub, group, "0"}
		names[i] = ""
		_, err := store.ClaimOwnership(t.Context(), []azeventhubs.Ownership{{
			FullyQualifiedNamespace: names[0], EventHubName: names[1], ConsumerGroup: names[2], PartitionID: names[3],
			OwnerID: "ann",
		}}, nil)
		require.ErrorIs(t, err, tenure.ErrInvalidArgument)
		err = store.SetCheckpoint(t.Context(), azeventhubs.Checkpoint{
			FullyQualifiedNamespace: names[0], EventHubName: names[1], ConsumerGroup: names[2], PartitionID: names[3],
			SequenceNumber: new(int64(7)),
		}, nil)
		require.ErrorIs(t, err, tenure.ErrInvalidArgument)
		if i == 3 {
			continue
		}
		_, err = store.ListOwnership(t.Context(), names[0], names[1], names[2], nil)
		require.ErrorIs(t, err, tenure.ErrInvalidArgument)
		_, err = store.ListCheckpoints(t.Context(), names[0], names[1], names[2], nil)
		require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	}
	require.Empty(t, list(t, store))
}

// TestListOwnership_DelayDoesNotAgeRecords delays a listing, and requires that this does not age the records of others.
// Otherwise the SDK would treat them as expired.
func TestListOwnership_DelayDoesNotAgeRecords(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	p := processtest.Start(t, cluster.Endpoints(), nil)
	store := startOn(t, cluster)
	_, err := p.Store.Claim(t.Context(), record.FoldGroup(groupOf(namespace, hub, group)), "member", []string{"0"}, nil)
	require.NoError(t, err)
	cluster.Node(0).Stop()

	var listed []azeventhubs.Ownership
	var listing sync.WaitGroup
	begun := make(chan struct{})
	listing.Go(func() {
		close(begun)
		listed, err = store.ListOwnership(t.Context(), namespace, hub, group, nil)
	})
	<-begun
	requireUnanswered(t, store)
	down := time.Now()
	cluster.Node(0).Restart()
	listing.Wait()
	require.NoError(t, err)
	require.Len(t, listed, 1)
	require.False(t, listed[0].LastModifiedTime.Before(down), "listed %v, when etcd was down at %v",
		listed[0].LastModifiedTime, down)
}

// requireUnanswered requires that a call blocks until its deadline while etcd is down.
func requireUnanswered(t *testing.T, store azeventhubs.CheckpointStore) {
	t.Helper()
	short, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	_, err := store.ListOwnership(short, namespace, hub, group, nil)
	require.ErrorIs(t, err, context.DeadlineExceeded)
}

func TestStore_WaitsDuringOutage(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	store := startOn(t, cluster)
	owned := claim(t, store, claimOf("ann", "0"), claimOf("ann", "1"))
	cluster.Node(0).Stop()

	requireUnanswered(t, store)

	var calls sync.WaitGroup
	errs := make([]error, 4)
	var won []azeventhubs.Ownership
	calls.Go(func() { won, errs[0] = store.ClaimOwnership(t.Context(), owned[:1], nil) })
	calls.Go(func() { _, errs[1] = store.ListOwnership(t.Context(), namespace, hub, group, nil) })
	calls.Go(func() { _, errs[2] = store.ListCheckpoints(t.Context(), namespace, hub, group, nil) })
	calls.Go(func() { errs[3] = store.SetCheckpoint(t.Context(), checkpointOf("1", 7), nil) })
	cluster.Node(0).Restart()
	calls.Wait()
	for _, err := range errs {
		require.NoError(t, err)
	}
	require.Len(t, won, 1)
	require.Equal(t, []azeventhubs.Checkpoint{checkpointOf("1", 7)}, listCheckpoints(t, store))
}

func TestStore_ReturnsErrClosed(t *testing.T) {
	t.Parallel()
	underlying := open(t, etcdtest.Start(t), nil)
	store := sdkadapter.New(underlying)
	owned := claim(t, store, claimOf("ann", "0"))
	require.NoError(t, underlying.Close(t.Context()))
	_, err := store.ClaimOwnership(t.Context(), owned, nil)
	require.ErrorIs(t, err, tenure.ErrClosed)
	_, err = store.ListOwnership(t.Context(), namespace, hub, group, nil)
	require.ErrorIs(t, err, tenure.ErrClosed)
	_, err = store.ListCheckpoints(t.Context(), namespace, hub, group, nil)
	require.ErrorIs(t, err, tenure.ErrClosed)
	require.ErrorIs(t, store.SetCheckpoint(t.Context(), checkpointOf("0", 7), nil), tenure.ErrClosed)
}

// Two processes pass the same three names, one through the adapter and one directly. The group is the one that every
// event hub has.
func TestAdapter_SharesDefaultGroupWithFourCalls(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	sdk, plain := startOn(t, cluster), open(t, cluster, nil)
	names := groupOf(namespace, hub, group)

	// The SDK's Processor owns partition 0, and has written a checkpoint.
	require.Len(t, claim(t, sdk, claimOf("ann", "0")), 1)
	require.NoError(t, sdk.SetCheckpoint(t.Context(), checkpointOf("0", 41), nil))

	// The other process cannot claim the partition as if it were unowned.
	won, err := plain.ClaimOwnership(t.Context(), []tenure.Ownership{{Group: names, PartitionID: "0", OwnerID: "bob"}})
	require.NoError(t, err)
	require.Empty(t, won)

	// It finds the checkpoint, under its own spelling.
	listed, err := plain.ListCheckpoints(t.Context(), names)
	require.NoError(t, err)
	require.Len(t, listed, 1)
	require.Equal(t, names, listed[0].Group)
	require.EqualValues(t, 41, listed[0].Position.SequenceNumber())
}

// The store does not know the Processor's expiration interval. It lists an ownership that is not renewed with its age,
// in every process, so that the Processors take it over as they do on Blob storage.
func TestListOwnership_AgesWithoutRenewals(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	hangs := startOn(t, cluster)
	other := startOn(t, cluster)
	won := claim(t, hangs, claimOf("ann", "0"))

	// The hung consumer's health check is no sign of life.
	require.Eventually(t, func() bool {
		own := list(t, hangs)[0]
		listed := list(t, other)[0]
		return time.Since(own.LastModifiedTime) > 5*time.Second && time.Since(listed.LastModifiedTime) > 5*time.Second
	}, harness.Timeout, 50*time.Millisecond)
	require.Equal(t, "ann", list(t, other)[0].OwnerID)

	renewed := time.Now()
	require.Len(t, claim(t, hangs, won...), 1, "it was only slow")
	require.WithinRange(t, list(t, other)[0].LastModifiedTime, renewed.Add(-2*time.Second), time.Now())
}

// TestStore_ToleratesCorruptRecords mixes good and bad records in one group.
func TestStore_ToleratesCorruptRecords(t *testing.T) {
	t.Parallel()
	core, logged := observer.New(zapcore.ErrorLevel)
	cluster := etcdtest.Start(t)
	store, client := sdkadapter.New(open(t, cluster, zap.New(core))), cluster.Client(t)
	prefix := "/tenure/v1/" + record.FoldGroup(groupOf(namespace, hub, group)).String()
	put := func(key, value string) {
		_, err := client.Put(t.Context(), prefix+key, value)
		require.NoError(t, err)
	}
	put("/ownership/0", "not a record")
	put("/ownership/1", `{"owner_id":"mirrored","last_modified_time":"2026-01-02T03:04:05Z"}`)
	put("/checkpoint/2", "not a record")
	put("/checkpoint/3", `{"sequence_number":7,"offset":70}`)

	before := time.Now()
	listed := list(t, store)
	require.Len(t, listed, 2)
	for _, o := range listed {
		require.Empty(t, o.OwnerID, "relinquished")
		require.Equal(t, hub, o.EventHubName)
		require.NotEmpty(t, *o.ETag)
		require.False(t, o.LastModifiedTime.Before(before))
	}
	require.NotZero(t, logged.FilterMessageSnippet("ownership").Len())
	require.Equal(t, []azeventhubs.Checkpoint{checkpointOf("3", 7)}, listCheckpoints(t, store))
	require.NotZero(t, logged.FilterMessageSnippet("checkpoint").Len())

	claims := append(slices.Clone(listed), claimOf("", "2"), claimOf("", "3"))
	for i := range claims {
		claims[i].OwnerID = "ann"
	}
	var won []string
	for _, o := range claim(t, store, claims...) {
		won = append(won, o.PartitionID)
	}
	require.ElementsMatch(t, []string{"0", "1", "3"}, won, "all but the one whose checkpoint nobody can read")
	require.Len(t, list(t, store), 3)
}

func TestStore_GroupNamesAreCaseInsensitive(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	ann := startOn(t, cluster)
	bob := startOn(t, cluster)
	won := claim(t, ann, claimOf("Ann", "0"))
	require.Equal(t, namespace, won[0].FullyQualifiedNamespace)
	require.NoError(t, ann.SetCheckpoint(t.Context(), checkpointOf("0", 7), nil))

	const otherNamespace, otherHub, otherGroup = "CONTOSO.ServiceBus.windows.NET", "ORDERS", "$DEFAULT"
	listed, err := bob.ListOwnership(t.Context(), otherNamespace, otherHub, otherGroup, nil)
	require.NoError(t, err)
	require.Len(t, listed, 1)
	require.Equal(t, otherNamespace, listed[0].FullyQualifiedNamespace)
	require.Equal(t, otherHub, listed[0].EventHubName)
	require.Equal(t, otherGroup, listed[0].ConsumerGroup)
	require.Equal(t, "Ann", listed[0].OwnerID)
	require.Equal(t, *won[0].ETag, *listed[0].ETag)
	checkpoints, err := bob.ListCheckpoints(t.Context(), otherNamespace, otherHub, otherGroup, nil)
	require.NoError(t, err)
	want := checkpointOf("0", 7)
	want.FullyQualifiedNamespace, want.EventHubName, want.ConsumerGroup = otherNamespace, otherHub, otherGroup
	require.Equal(t, []azeventhubs.Checkpoint{want}, checkpoints)

	listed[0].OwnerID = "Bob"
	stolen := claim(t, bob, listed...)
	require.Len(t, stolen, 1)
	require.Equal(t, otherHub, stolen[0].EventHubName)
	require.ErrorIs(t, ann.SetCheckpoint(t.Context(), checkpointOf("0", 8), nil), tenure.ErrOwnershipLost)
}

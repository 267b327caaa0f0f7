package admin

import (
	"context"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/etcd/session"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// listedMirror returns a mirror that has listed a group with one partition, at revision 1.
func listedMirror(t *testing.T) *Mirror {
	t.Helper()

	m := newMirror(record.Keys{Prefix: "/tenure"})
	m.group = tenure.NewGroup("hub", "a")

	m.beginListing()
	require.NoError(t, m.addPage(listOf(m, m.group, "0")))
	m.endListing(1)

	return m
}

// listOf returns a page with a group's list.
func listOf(m *Mirror, group tenure.Group, partitions ...string) []*mvccpb.KeyValue {
	key := m.keys.Control(group, groups.PartitionList)
	return []*mvccpb.KeyValue{{Key: []byte(key), Value: groups.EncodePartitions(partitions)}}
}

// A group may be deleted while the mirror has no watch. Only the next listing shows that.
func TestMirror_ListingLacksGroup(t *testing.T) {
	t.Parallel()

	m := listedMirror(t)
	require.False(t, m.Snapshot().IsEmpty())

	m.beginListing()
	m.endListing(2)
	require.True(t, m.Snapshot().IsEmpty())
}

func TestMirror_InterruptedListingNeverShows(t *testing.T) {
	t.Parallel()

	m := listedMirror(t)
	require.Len(t, m.unreported(), 1)

	// A listing brings a longer list and another group, and is then interrupted.
	m.beginListing()
	require.NoError(t, m.addPage(listOf(m, m.group, "0", "1")))
	require.NoError(t, m.addPage(listOf(m, tenure.NewGroup("hub", "b"), "0")))
	require.Equal(t, []string{"0"}, m.Snapshot().Controls.Partitions)
	require.Empty(t, m.unreported())

	// By the next attempt, the other group has been deleted.
	m.beginListing()
	require.NoError(t, m.addPage(listOf(m, m.group, "0", "2")))
	m.endListing(3)

	reported := m.unreported()
	require.Len(t, reported, 1)
	require.Equal(t, []string{"0", "2"}, reported[0].Controls.Partitions)
}

// A large range is listed in pages, at the revision of the first. etcd may discard that revision in between.
func TestWatch_ListsLargeGroupDespiteCompaction(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.
	t.Parallel()

	etcd := etcdtest.Start(t)
	root := etcd.Client(t)
	group := tenure.NewGroup("export", "may")
	keys := record.Keys{Prefix: record.DefaultPrefix}

	const checkpoints = 2*session.PageSize + 1000
	puts := make([]clientv3.Op, checkpoints)
	for i := range puts {
		puts[i] = clientv3.OpPut(keys.Key(group, record.KindCheckpoint, strconv.Itoa(i)), `{"sequence_number":1}`)
	}

	for batch := range slices.Chunk(puts, 128) {
		_, err := root.Txn(t.Context()).Then(batch...).Commit()
		require.NoError(t, err)
	}

	// Before the second page of each listing, a checkpoint of the first page is deleted, and etcd is compacted.
	var deletions atomic.Int64
	compact := func(
		ctx context.Context, method string, request, response any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
		options ...grpc.CallOption,
	) error {
		if page, ok := request.(*pb.RangeRequest); ok && page.GetRevision() > 0 {
			id := strconv.FormatInt(deletions.Add(1), 10)
			deleted, err := root.Delete(ctx, keys.Key(group, record.KindCheckpoint, id))
			require.NoError(t, err)
			_, err = root.Compact(ctx, deleted.Header.Revision)
			require.NoError(t, err)
		}

		return invoke(ctx, method, request, response, conn, options...)
	}

	client := etcd.Client(t, func(config *clientv3.Config) {
		config.DialOptions = append(config.DialOptions, grpc.WithChainUnaryInterceptor(compact))
	})
	store, err := groups.Open(client, keys.Prefix, zap.NewNop())
	require.NoError(t, err)
	defer store.Close()

	mirror, err := Watch(harness.Context(t), store, group, &WatchOptions{Checkpoints: true})
	require.NoError(t, err)
	defer mirror.Close()

	require.Positive(t, deletions.Load())
	require.EqualValues(t, checkpoints-deletions.Load(), mirror.Snapshot().Checkpoints.Len())
}

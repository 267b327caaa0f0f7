package admin

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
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
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// largeGroup returns the records of a group with 20,000 partitions, and a function that puts more of them.
func largeGroup(t *testing.T, kind groups.Kind) (r *records, put func(name, value string)) {
	t.Helper()

	r = newRecords(record.Keys{Prefix: record.DefaultPrefix}, tenure.NewGroup("export", "may"))
	put = func(name, value string) {
		key := r.keys.Group(r.group) + name
		r.advance(r.revision + 1)
		r.apply(key, &mvccpb.KeyValue{Key: []byte(key), Value: []byte(value), ModRevision: r.revision, Version: 1, Lease: 1})
	}

	ids := make([]string, 2*maxParts)
	for i := range ids {
		ids[i] = partID(i)
	}

	list, err := json.Marshal(map[string]any{"partitions": ids})
	require.NoError(t, err)
	put("control/partitions", string(list))
	put("control/kind", fmt.Sprintf(`{"kind":%q}`, kind))

	return r, put
}

func partID(i int) string { return fmt.Sprintf("%05d", i) }

func TestAbridgedSnapshot_CountsInactivePartsOfLargeJob(t *testing.T) {
	t.Parallel()
	r, put := largeGroup(t, groups.Job)

	// 5,000 parts are done, the lowest ones last. 8,000 have failed, 2,000 are paused, and the others wait.
	for i := 4999; i >= 0; i-- {
		put("checkpoint/"+partID(i), `{"sequence_number":5,"finished":true}`)
		put("control/finished/"+partID(i), `{}`)
	}

	for i := 5_000; i < 13_000; i++ {
		put("control/finished/"+partID(i), `{"failed":true}`)
	}

	for i := 13_000; i < 15_000; i++ {
		put("control/pause/"+partID(i), `{}`)
	}

	// Three of the last are not merely waiting.
	put("ownership/19997", `{"owner_id":"a"}`)
	put("assignment/a", `{"partitions":["19998"]}`)
	put("checkpoint/19999", `{`)

	s := r.abridgedSnapshot()

	require.Equal(t, groups.Omitted{
		Parts: 9_997, Done: 4_000, Failed: 1_000, Waiting: 3_997, Paused: 1_000, Checkpoints: 4_000,
	}, s.Omitted)
	require.Len(t, s.Controls.Partitions, 10_003)
	require.Subset(t, s.Controls.Partitions, []string{"00000", "00999", "05000", "15000", "19997", "19998", "19999"})

	require.Len(t, s.Checkpoints, 1_000)
	require.Equal(t, r.snapshot().Checkpoints["00999"], s.Checkpoints["00999"])
	require.Equal(t, r.snapshot().Writes, s.Writes)
	require.Len(t, s.Corrupt, 1)
}

func TestAbridgedSnapshot_KeepsAllPartitionsOfStream(t *testing.T) {
	t.Parallel()
	r, _ := largeGroup(t, groups.Stream)

	s := r.abridgedSnapshot()
	require.Len(t, s.Controls.Partitions, 2*maxParts)
	require.Zero(t, s.Omitted)
}

// A large range is listed in pages, at the revision of the first. etcd may discard that revision in between.
func TestWatch_ListsLargeGroupDespiteCompaction(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.
	t.Parallel()

	etcd := etcdtest.Start(t)
	root := etcd.Client(t)
	group := tenure.NewGroup("export", "may")
	keys := record.Keys{Prefix: record.DefaultPrefix}

	const checkpoints = 21_000
	puts := make([]clientv3.Op, checkpoints)
	for i := range puts {
		puts[i] = clientv3.OpPut(keys.Key(group, record.KindCheckpoint, partID(i)), `{"sequence_number":1}`)
	}

	for batch := range slices.Chunk(puts, 128) {
		_, err := root.Txn(t.Context()).Then(batch...).Commit()
		require.NoError(t, err)
	}

	// Before the second page, the first checkpoint is deleted, and etcd is compacted.
	compact := func(
		ctx context.Context, method string, request, response any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
		options ...grpc.CallOption,
	) error {
		if page, ok := request.(*pb.RangeRequest); ok && page.GetRevision() > 0 {
			deleted, err := root.Delete(ctx, keys.Key(group, record.KindCheckpoint, partID(0)))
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

	require.Len(t, mirror.Snapshot().Checkpoints, checkpoints-1)
}

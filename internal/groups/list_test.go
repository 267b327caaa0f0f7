package groups

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/network"
	"github.com/tenure-go/tenure/internal/record"
)

// revisionNow returns etcd's revision, which changes only with writes.
func revisionNow(t *testing.T, client *clientv3.Client) int64 {
	t.Helper()
	resp, err := client.Get(harness.Context(t), "/now")
	require.NoError(t, err)
	return resp.Header.Revision
}

// TestAddPartitions_ConcurrentCallsLoseNothing adds partitions from many stores concurrently, over a network that drops
// responses and connections at random. No revision of the list may lose a partition.
func TestAddPartitions_ConcurrentCallsLoseNothing(t *testing.T) {
	t.Parallel()
	const stores, rounds = 5, 8
	random := harness.Random(t)
	cluster, group := etcdtest.Start(t), harness.Group(t)
	direct := cluster.Client(t)
	proxy := faultproxy.New(t, cluster.Node(0).Address())
	before := revisionNow(t, direct)
	stop := make(chan struct{})
	var faults, adding sync.WaitGroup
	seed := random.Uint64()
	far := etcdtest.NewClient(t, []string{"http://" + proxy.Addr()}, network.FastReconnect)
	faults.Go(func() { network.Break(far, proxy, rand.New(rand.NewPCG(seed, 1)), stop) })
	want := map[string]bool{}
	for i := range stores {
		s := startStore(t, etcdtest.NewClient(t, []string{"http://" + proxy.Addr()}, network.FastReconnect), nil, nil)
		var calls [][]string
		for round := range rounds {
			ids := []string{"of all", fmt.Sprintf("of round %d", round), fmt.Sprintf("of %d in %d", i, round)}
			calls = append(calls, ids)
			for _, id := range ids {
				want[id] = true
			}
		}
		random.Shuffle(len(calls), func(a, b int) { calls[a], calls[b] = calls[b], calls[a] })
		adding.Go(func() {
			for _, ids := range calls {
				require.NoError(t, s.AddPartitions(harness.Context(t), group, ids))
			}
		})
	}
	adding.Wait()
	close(stop)
	faults.Wait()
	proxy.Heal(faultproxy.DropHeld)

	s := startStore(t, direct, nil, nil)
	key := s.Store.Session.Keys.Key(group, record.KindControl, controlPartitions)
	last := recordAt(t, direct, key)
	require.Zero(t, last.Lease)
	all, err := decodePartitions(last.Value)
	require.NoError(t, err)
	require.Len(t, all, len(want))
	require.Equal(t, string(EncodePartitions(all)), string(last.Value), "in byte order, each once")

	ctx, cancel := context.WithCancel(harness.Context(t))
	defer cancel()
	var known []string
	for resp := range direct.Watch(ctx, key, clientv3.WithRev(before+1)) {
		require.NoError(t, resp.Err())
		for _, e := range resp.Events {
			require.Equal(t, mvccpb.PUT, e.Type)
			ids, err := decodePartitions(e.Kv.Value)
			require.NoError(t, err)
			require.Greater(t, len(ids), len(known), "a write adds something")
			for _, id := range known {
				require.Contains(t, ids, id)
			}
			known = ids
			if e.Kv.ModRevision == last.ModRevision {
				cancel()
			}
		}
	}
	require.Equal(t, all, known)

	require.NoError(t, s.AddPartitions(harness.Context(t), group, []string{all[3], all[0], all[3]}))
	require.NoError(t, s.AddPartitions(harness.Context(t), group, nil))
	require.Equal(t, last.ModRevision, revisionNow(t, direct), "nothing was new, nothing is written")
}

// TestAddPartitions_RejectsOversizedList exceeds the server's limit for a request, or the client's.
func TestAddPartitions_RejectsOversizedList(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		name  string
		limit uint // of the server, in bytes
	}{{name: "server", limit: 64 << 10}, {name: "client", limit: 64 << 20}} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			client := etcdtest.Start(t, func(cfg *embed.Config) { cfg.MaxRequestBytes = test.limit }).Client(t)
			s, group := startStore(t, client, nil, nil), harness.Group(t)
			require.NoError(t, s.AddPartitions(harness.Context(t), group, harness.Partitions(100)))
			before := recordAt(t, client, s.Store.Session.Keys.Key(group, record.KindControl, controlPartitions))
			long := make([]string, 3000)
			for i := range long {
				long[i] = fmt.Sprint(strings.Repeat("p", 1000), i)
			}
			err := s.AddPartitions(harness.Context(t), group, long)
			require.ErrorIs(t, err, ErrTooManyPartitions)
			require.ErrorContains(t, err, "3100 partitions need 30")
			require.NotErrorIs(t, err, tenure.ErrOutcomeUnknown)
			require.Equal(t, before, recordAt(t, client, string(before.Key)))
			require.NoError(t, s.AddPartitions(harness.Context(t), group, harness.Partitions(110)), "few more are no problem")
		})
	}
}

// TestAddPartitions_PreservesCorruptList adds to a list that cannot be decoded.
func TestAddPartitions_PreservesCorruptList(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	s := startStore(t, client, nil, nil)
	key := s.Store.Session.Keys.Key(group, record.KindControl, controlPartitions)
	_, err := client.Put(harness.Context(t), key, `{"partitions":["0",1]}`)
	require.NoError(t, err)
	before := recordAt(t, client, key)
	err = s.AddPartitions(harness.Context(t), group, []string{"2"})
	require.ErrorIs(t, err, tenure.ErrCorruptRecord)
	var stored *tenure.RecordError
	require.ErrorAs(t, err, &stored)
	require.Equal(t, key, stored.Key)
	require.Equal(t, before, recordAt(t, client, key))
}

// decodePartitions decodes a list that has no pages.
func decodePartitions(value []byte) ([]string, error) {
	head, err := decodeListHead(value)
	return head.Partitions, err
}

package compare_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/record"
)

// This file stores groups that look as if they were running, but whose members take no CPU time from a measurement.

func storedGroup(n int) tenure.Group { return tenure.NewGroup("tenants", "g"+strconv.Itoa(n)) }

func idsOf(n int, idOf func(int) string) []string {
	ids := make([]string, n)
	for i := range ids {
		ids[i] = idOf(i)
	}

	return ids
}

func uuidOf(i int) string {
	b := sha256.Sum256([]byte(strconv.Itoa(i)))
	return fmt.Sprintf("%x-%x-%x-%x-%x", b[:4], b[4:6], b[6:8], b[8:10], b[10:16])
}

// storeGroups stores copies of a running group under a prefix, with a lease that outlasts the benchmark.
func (a *apart) storeGroups(t *testing.T, prefix string, ids []string, copies int) {
	t.Helper()

	original := record.Keys{Prefix: "/original" + prefix}
	records := a.recordsOfRunningGroup(t, original, ids)

	lease, err := a.client.Grant(t.Context(), int64(3*time.Hour/time.Second))
	require.NoError(t, err)

	var puts []clientv3.Op
	for n := range copies {
		group := record.Keys{Prefix: prefix}.Group(storedGroup(n))
		for _, kv := range records {
			var options []clientv3.OpOption
			if kv.Lease != 0 {
				options = append(options, clientv3.WithLease(lease.ID))
			}

			key := group + strings.TrimPrefix(string(kv.Key), original.Group(storedGroup(0)))
			puts = append(puts, clientv3.OpPut(key, string(kv.Value), options...))
		}
	}

	a.commit(t, puts)

	// "tenure partition show" makes etcd scan its history, which would be mostly that of the members above.
	now, err := a.client.Get(t.Context(), prefix)
	require.NoError(t, err)

	_, err = a.client.Compact(t.Context(), now.Header.Revision, clientv3.WithCompactPhysical())
	require.NoError(t, err)
}

// recordsOfRunningGroup runs members until each partition has an owner and a checkpoint.
func (a *apart) recordsOfRunningGroup(t *testing.T, keys record.Keys, ids []string) []*mvccpb.KeyValue {
	t.Helper()

	var unstarted sync.WaitGroup
	unstarted.Add(len(ids))

	var started sync.Map
	handle := func(ctx context.Context, p *balancer.Partition) error {
		if err := p.Checkpoint(tenure.At(812_345).WithOffset("4294967296")); err != nil {
			return err
		}

		if _, again := started.LoadOrStore(p.ID(), nil); !again {
			unstarted.Done()
		}

		<-ctx.Done()
		return nil
	}

	var running sync.WaitGroup
	defer running.Wait()

	ctx, stop := context.WithCancel(t.Context())
	defer stop()

	members := min(10, len(ids)/8)
	for i := range members {
		member, err := balancer.New(a.client, storedGroup(0), balancer.Fixed(ids...), handle, &balancer.Options{
			Prefix: keys.Prefix, OwnerID: fmt.Sprintf("tenants-7d9f8b6c54-%05d", i), LeaseTTL: time.Minute,
			Capacity: len(ids) / members, Logger: zap.NewNop(),
		})
		require.NoError(t, err)

		running.Go(func() { assert.NoError(t, member.Run(ctx)) })
	}

	unstarted.Wait()

	all, err := a.client.Get(t.Context(), keys.Prefix+"/", clientv3.WithPrefix())
	require.NoError(t, err)

	return all.Kvs
}

// storeDeparted adds the checkpoints of tenants that have left to the first group.
func (a *apart) storeDeparted(t *testing.T, prefix string, ids []string) {
	t.Helper()

	puts := make([]clientv3.Op, len(ids))
	for i, id := range ids {
		puts[i] = clientv3.OpPut(record.Keys{Prefix: prefix}.Key(storedGroup(0), record.KindCheckpoint, id), checkpointValue)
	}

	a.commit(t, puts)
}

// rewriteCheckpoints writes up to 500 checkpoints of the first group again.
func (a *apart) rewriteCheckpoints(t *testing.T, prefix string) {
	t.Helper()

	from := record.Keys{Prefix: prefix}.Key(storedGroup(0), record.KindCheckpoint, "")
	some, err := a.client.Get(t.Context(), from, clientv3.WithPrefix(), clientv3.WithLimit(500))
	require.NoError(t, err)

	puts := make([]clientv3.Op, len(some.Kvs))
	for i, kv := range some.Kvs {
		puts[i] = clientv3.OpPut(string(kv.Key), string(kv.Value))
	}

	a.commit(t, puts)
}

// commit commits operations in transactions that are within etcd's default limits.
func (a *apart) commit(t *testing.T, ops []clientv3.Op) {
	t.Helper()

	for len(ops) > 0 {
		most := ops[:min(len(ops), 128)]

		size := 0
		count := slices.IndexFunc(most, func(op clientv3.Op) bool {
			size += len(op.ValueBytes())
			return size > 1<<20
		})
		if count < 0 {
			count = len(most)
		}

		_, err := a.client.Txn(t.Context()).Then(ops[:count]...).Commit()
		require.NoError(t, err)

		ops = ops[count:]
	}
}

package etcdstore

import (
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// A checkpoint is written together with the caller's operations, or not at all. If a compare among them does not hold,
// the error names it, and the caller can try again.
func TestCheckpoint_RejectedByFailedCompare(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	s := startStore(t, client, harness.StartKeeper(t, client, 10*time.Second))
	o := claimAll(t, s, group, "owner", []string{"0"})[0]
	total, other := "/total/"+testkit.UniqueName(t), "/other/"+testkit.UniqueName(t)
	written, err := client.Put(harness.Context(t), total, "7")
	require.NoError(t, err)
	revision := written.Header.Revision
	add := func(seen int64, more ...clientv3.Op) clientv3.Op {
		return clientv3.OpTxn([]clientv3.Cmp{
			clientv3.Compare(clientv3.Version(other), "<", 1), clientv3.Compare(clientv3.ModRevision(total), "=", seen),
		}, append(more, clientv3.OpPut(total, "8")), nil)
	}
	value := func() string {
		found, err := client.Get(harness.Context(t), total)
		require.NoError(t, err)
		return string(found.Kvs[0].Value)
	}

	stale := func(err error) {
		require.ErrorIs(t, err, tenure.ErrCompareFailed)
		var failed *tenure.CompareError
		require.ErrorAs(t, err, &failed)
		require.Equal(t, &tenure.CompareError{
			Key: total, Target: "mod revision", Want: strconv.FormatInt(revision-1, 10), Found: strconv.FormatInt(revision, 10),
		}, failed)
		numbers, _ := sequences(t, client, s, group)
		require.Empty(t, numbers)
		require.Equal(t, "7", value())
	}
	stale(o.Checkpoint(harness.Context(t), tenure.At(1), add(revision-1)))
	stale(s.SetCheckpoint(harness.Context(t), atOf(group, "0", 1), add(revision-1)))
	stale(o.Checkpoint(harness.Context(t), tenure.At(1), clientv3.OpTxn(nil, []clientv3.Op{add(revision - 1)}, nil)))
	readsElse := clientv3.OpTxn(
		[]clientv3.Cmp{clientv3.Compare(clientv3.ModRevision(total), "=", revision-1)},
		[]clientv3.Op{clientv3.OpPut(total, "8")}, []clientv3.Op{clientv3.OpGet(total)},
	)
	stale(o.Checkpoint(harness.Context(t), tenure.At(1), readsElse))

	require.NoError(t, o.Checkpoint(harness.Context(t), tenure.At(1), add(revision)))
	require.Equal(t, "8", value())

	// A transaction that writes something else if its compares fail is applied as it is.
	either := clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.Value(total), "=", "7")}, nil,
		[]clientv3.Op{clientv3.OpPut(total, "9")})
	require.NoError(t, o.Checkpoint(harness.Context(t), tenure.At(2), either))
	require.Equal(t, "9", value())
	hidden := clientv3.OpTxn(nil, nil, []clientv3.Op{add(1), clientv3.OpPut(other, "")})
	require.ErrorIs(t, o.Checkpoint(harness.Context(t), tenure.At(3), hidden), tenure.ErrInvalidArgument)
	numbers, _ := sequences(t, client, s, group)
	require.Equal(t, map[string]int64{"0": 2}, numbers)
}

// A handler gets up to 300 events, and may put a key for each of them.
func TestCheckpoint_WithManyOperations(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	s := startStore(t, client, harness.StartKeeper(t, client, 10*time.Second))
	for n := range 5 {
		o := claimAll(t, s, group, "owner", []string{strconv.Itoa(n)})[0]
		ops := make([]clientv3.Op, []int{125, 126, 127, 128, 300}[n])
		for i := range ops {
			ops[i] = clientv3.OpPut(fmt.Sprint("/event/", n, "/", i), "")
		}
		last := at(1)
		require.NoError(t, o.ReleaseWithCheckpoint(harness.Context(t), last, ops...), "%d operations", len(ops))
		found, err := client.Get(harness.Context(t), fmt.Sprint("/event/", n, "/"), clientv3.WithPrefix())
		require.NoError(t, err)
		require.Len(t, found.Kvs, len(ops))
	}
}

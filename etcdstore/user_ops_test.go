package etcdstore

import (
	"context"
	"fmt"
	"strconv"
	"testing"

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
	for name, write := range map[string]func(ctx context.Context, f *totalFixture, seen int64) error{
		"of an owner": func(ctx context.Context, f *totalFixture, seen int64) error {
			return f.claim.Checkpoint(ctx, tenure.At(1), f.incrementIfUnchanged(seen))
		},
		"of a tool": func(ctx context.Context, f *totalFixture, seen int64) error {
			return f.writer.store.SetCheckpoint(ctx, atOf(f.writer.group, "0", 1), f.incrementIfUnchanged(seen))
		},
		"in a nested transaction": func(ctx context.Context, f *totalFixture, seen int64) error {
			return f.claim.Checkpoint(ctx, tenure.At(1), clientv3.OpTxn(nil, []clientv3.Op{f.incrementIfUnchanged(seen)}, nil))
		},
		"with an Else that only reads": func(ctx context.Context, f *totalFixture, seen int64) error {
			return f.claim.Checkpoint(ctx, tenure.At(1), clientv3.OpTxn(
				[]clientv3.Cmp{clientv3.Compare(clientv3.ModRevision(f.key), "=", seen)},
				[]clientv3.Op{clientv3.OpPut(f.key, "8")},
				[]clientv3.Op{clientv3.OpGet(f.key)},
			))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := startWithTotal(t)

			// The caller's view of the total is out of date, and the error says so.
			err := write(harness.Context(t), f, f.revision-1)
			require.ErrorIs(t, err, tenure.ErrCompareFailed)
			var failed *tenure.CompareError
			require.ErrorAs(t, err, &failed)
			require.Equal(t, &tenure.CompareError{
				Key:    f.key,
				Target: "mod revision",
				Want:   strconv.FormatInt(f.revision-1, 10),
				Found:  strconv.FormatInt(f.revision, 10),
			}, failed)

			// Neither the checkpoint nor the total is written.
			require.Empty(t, f.writer.stored())
			require.Equal(t, "7", f.total())

			// With the current revision, both are.
			require.NoError(t, write(harness.Context(t), f, f.revision))
			require.Equal(t, map[string]int64{"0": 1}, f.writer.stored())
			require.Equal(t, "8", f.total())
		})
	}
}

// A transaction whose Else writes has an effect either way, so its compares do not guard the checkpoint.
func TestCheckpoint_AppliesElseThatWrites(t *testing.T) {
	t.Parallel()
	f := startWithTotal(t)

	// The total is 7, so the compare fails.
	isEight := clientv3.Compare(clientv3.Value(f.key), "=", "8")
	either := clientv3.OpTxn([]clientv3.Cmp{isEight}, nil, []clientv3.Op{clientv3.OpPut(f.key, "9")})
	require.NoError(t, f.claim.Checkpoint(harness.Context(t), tenure.At(2), either))

	require.Equal(t, "9", f.total())
	require.Equal(t, map[string]int64{"0": 2}, f.writer.stored())
}

// Compares inside an Else apply only if etcd takes that branch, so they cannot guard the checkpoint. If they failed, it
// would be written without its operations. The store rejects such operations as invalid.
func TestCheckpoint_RejectsComparesInsideElse(t *testing.T) {
	t.Parallel()
	f := startWithTotal(t)
	require.NoError(t, f.claim.Checkpoint(harness.Context(t), tenure.At(2)))

	hidden := clientv3.OpTxn(nil, nil, []clientv3.Op{f.incrementIfUnchanged(1), clientv3.OpPut(f.key+"/other", "")})
	require.ErrorIs(t, f.claim.Checkpoint(harness.Context(t), tenure.At(3), hidden), tenure.ErrInvalidArgument)
	require.Equal(t, map[string]int64{"0": 2}, f.writer.stored())
}

// A handler gets up to 300 events, and may put a key for each. etcd allows only 128 operations in a transaction,
// including the store's own, so the store nests them.
func TestCheckpoint_WithManyOperations(t *testing.T) {
	t.Parallel()
	counts := []int{125, 126, 127, 128, 300}
	f := startWriter(t, etcdtest.Start(t).Endpoints(), len(counts))

	for partition, count := range counts {
		prefix := fmt.Sprintf("/event/%d/", partition)
		ops := make([]clientv3.Op, count)
		for i := range ops {
			ops[i] = clientv3.OpPut(prefix+strconv.Itoa(i), "")
		}

		// A release adds the most operations of the store's own: the checkpoint and the deletion.
		require.NoError(t, f.claims[partition].ReleaseWithCheckpoint(harness.Context(t), at(1), ops...), "%d puts", count)

		found, err := f.direct.Get(harness.Context(t), prefix, clientv3.WithPrefix())
		require.NoError(t, err)
		require.Len(t, found.Kvs, count)
	}
}

// totalFixture is the owner of partition 0, whose handler keeps a total in a key of its own. The total starts at 7.
type totalFixture struct {
	writer   *writerFixture
	claim    *Claim
	key      string
	revision int64 // the key's first ModRevision
}

func startWithTotal(t *testing.T) *totalFixture {
	t.Helper()
	writer := startWriter(t, etcdtest.Shared(), 1)

	key := "/total/" + testkit.UniqueName(t)
	written, err := writer.direct.Put(harness.Context(t), key, "7")
	require.NoError(t, err)

	return &totalFixture{writer: writer, claim: writer.claims[0], key: key, revision: written.Header.Revision}
}

// incrementIfUnchanged returns a transaction that sets the total to 8 if it has the ModRevision that was seen. Its
// first compare holds, so that an error has to name the right one.
func (f *totalFixture) incrementIfUnchanged(seen int64) clientv3.Op {
	compares := []clientv3.Cmp{
		clientv3.Compare(clientv3.Version(f.key+"/other"), "<", 1),
		clientv3.Compare(clientv3.ModRevision(f.key), "=", seen),
	}

	return clientv3.OpTxn(compares, []clientv3.Op{clientv3.OpPut(f.key, "8")}, nil)
}

// total returns the total that is stored in etcd.
func (f *totalFixture) total() string {
	t := f.writer.t
	t.Helper()
	found, err := f.writer.direct.Get(harness.Context(t), f.key)
	require.NoError(t, err)

	return string(found.Kvs[0].Value)
}

package txn

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// CommitAll commits Conds whose compares succeed alongside others that fail, even if the server's limit is low.
func TestCommitAll_CondsAreIndependent(t *testing.T) {
	t.Parallel()
	for _, maxOps := range []uint{DefaultMaxOps, 10} {
		t.Run(fmt.Sprint(maxOps, " operations"), func(t *testing.T) {
			t.Parallel()
			etcd := etcdtest.Start(t, func(cfg *embed.Config) { cfg.MaxTxnOps = maxOps }).Client(t)
			c := NewClient(etcd, zap.NewNop())
			const n = 300
			conds := make([]Cond, n)
			for i := range conds {
				key := fmt.Sprintf("/%03d", i)
				expected := int64(0)
				if i%7 == 3 {
					expected = 1 // No record has this revision.
				}
				conds[i] = Cond{
					If:   []clientv3.Cmp{Unchanged(key, expected)},
					Then: []clientv3.Op{clientv3.OpPut(key, "new")},
					Else: func() []clientv3.Op { return []clientv3.Op{clientv3.OpGet(key)} },
				}
			}
			for i, result := range c.CommitAll(t.Context(), conds) {
				require.NoError(t, result.Err)
				if result.Repeated { // On a busy machine. The second copy fails if the first one has succeeded.
					continue
				}
				require.Equal(t, i%7 != 3, result.Succeeded, i)
				if !result.Succeeded {
					require.Nil(t, result.Record(0))
				}
			}
			// Now all of them fail, and Else returns the records.
			for i, result := range c.CommitAll(t.Context(), conds) {
				require.NoError(t, result.Err)
				require.False(t, result.Succeeded)
				if i%7 != 3 {
					require.Equal(t, "new", string(result.Record(0).Value))
				}
			}
		})
	}
}

// A transaction includes as many items as fit, and the caller continues with the others.
func TestCommitSome(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.Start(t, func(cfg *embed.Config) { cfg.MaxTxnOps = 50 }).Client(t)
	c := NewClient(etcd, zap.NewNop())
	const n = 300
	for committed := 0; committed < n; {
		count, response, err := c.CommitSome(t.Context(), n-committed, func(n int) Cond {
			var cond Cond
			for i := committed; i < committed+n; i++ {
				cond.Then = append(cond.Then, clientv3.OpPut(fmt.Sprintf("/%03d", i), ""))
			}
			return cond
		})
		require.NoError(t, err)
		require.True(t, response.Succeeded)
		require.Positive(t, count)
		committed += count
	}
	all, err := c.Get(t.Context(), "/", clientv3.WithPrefix(), clientv3.WithCountOnly())
	require.NoError(t, err)
	require.Equal(t, int64(n), all.Count)
}

// While etcd is slow, a single write is retried soon, because another etcd node may respond immediately. A hundred
// writes are not, because etcd may be overloaded, and a retry would double its work.
func TestCommitAll_DelaysRetryOfLargeTransactions(t *testing.T) {
	t.Parallel()
	for _, n := range []int{1, 100} {
		t.Run(fmt.Sprint(n, " writes"), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				etcd, link := etcdsim.New(t, 1).Client()
				c := NewClient(etcd, zap.NewNop())
				_, err := c.Get(t.Context(), "/") // Now the client expects fast responses.
				require.NoError(t, err)
				link.Delay(MinAttemptTimeout) // in both directions
				conds := make([]Cond, n)
				for i := range conds {
					conds[i].Then = []clientv3.Op{clientv3.OpPut(fmt.Sprintf("/%03d", i), "new")}
				}
				for _, result := range c.CommitAll(t.Context(), conds) {
					require.NoError(t, result.Err)
					require.Equal(t, n == 1, result.Repeated)
				}
			})
		})
	}
}

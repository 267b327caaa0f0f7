package serve

import (
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const groupKeys = "/tenure/v1/example/orders/$default/"

func TestGateway_StaysOutOfGroupOfLaterFormat(t *testing.T) {
	simulate(t, func(f *fleet) {
		_, err := f.etcd.Put(f.ctx, groupKeys+"control/kind", `{"kind":"stream","format":2}`)
		require.NoError(f, err)
		ann := f.start("ann", "go")

		// The program learns why it gets no partition.
		_, err = ann.store.ListOwnership(f.ctx, "Example:5671", "Orders", "$Default", nil)
		require.ErrorContains(f, err, "upgrade this program")

		// If it goes on nevertheless, it leaves no record.
		require.Nil(f, ann.tryClaim("0", "ann", nil))
		require.ErrorContains(f, ann.checkpoint("0", 7), "upgrade this program")

		found, err := f.etcd.Get(f.ctx, groupKeys, clientv3.WithPrefix())
		require.NoError(f, err)
		require.Len(f, found.Kvs, 1)
	})
}

func TestGateway_LeavesCheckpointOfLaterFormatAlone(t *testing.T) {
	simulate(t, func(f *fleet) {
		written, err := f.etcd.Put(f.ctx, groupKeys+"checkpoint/0", `{"sequence_number":5,"holes":"3,4","format":2}`)
		require.NoError(f, err)
		ann := f.start("ann", "go")

		require.Nil(f, ann.tryClaim("0", "ann", nil))
		require.ErrorContains(f, ann.checkpoint("0", 7), "upgrade this program")

		// The other partitions work.
		ann.take("1")
		ann.starts()
		require.NoError(f, ann.checkpoint("1", 7))

		found, err := f.etcd.Get(f.ctx, groupKeys+"checkpoint/0")
		require.NoError(f, err)
		require.Equal(f, written.Header.Revision, found.Kvs[0].ModRevision)
	})
}

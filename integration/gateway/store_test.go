//go:build integration

package gateway

import (
	"path"
	"strconv"
	"strings"
	"testing"

	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/internal/azurite"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/record"
)

// store is where a fleet keeps its ownerships and checkpoints. Its value is the name of a subtest.
type store string

const (
	onAzurite store = "azurite"
	onGateway store = "gateway"
)

// forEachStore runs a test on Azurite and on the gateway.
func forEachStore(t *testing.T, test func(*testing.T, store)) {
	t.Helper()
	for _, s := range []store{onAzurite, onGateway} {
		t.Run(string(s), func(t *testing.T) {
			t.Parallel()
			test(t, s)
		})
	}
}

func (f *fleet) startStore() {
	f.t.Helper()
	if f.store == onGateway {
		f.etcd = etcdtest.Start(f.t)
		f.client = f.etcd.Client(f.t)
		f.storeEnv = []string{"TENURE_ENDPOINTS=" + strings.Join(f.etcd.Endpoints(), ","), "TENURE_TTL=10s"}
		return
	}

	account := azurite.Start(f.t).ConnectionString()
	f.storeEnv = []string{"AZURE_STORAGE_CONNECTION_STRING=" + account}

	var err error
	f.blobs, err = container.NewClientFromConnectionString(account, "checkpoints", nil)
	require.NoError(f.t, err)
	_, err = f.blobs.Create(f.t.Context(), nil)
	require.NoError(f.t, err)
}

// checkpoints returns the sequence numbers of the stored checkpoints, by partition.
func (f *fleet) checkpoints() map[string]int64 {
	f.t.Helper()
	if f.store == onGateway {
		return f.checkpointsInEtcd(f.group())
	}
	return f.checkpointsInBlobs()
}

func (f *fleet) checkpointsInEtcd(group tenure.Group) map[string]int64 {
	f.t.Helper()
	prefix := record.Keys{Prefix: record.DefaultPrefix}.Key(group, record.KindCheckpoint, "")
	found, err := f.client.Get(f.t.Context(), prefix, clientv3.WithPrefix())
	require.NoError(f.t, err)

	stored := make(map[string]int64)
	for _, kv := range found.Kvs {
		checkpoint, _, err := record.DecodeCheckpoint(kv.Value)
		require.NoError(f.t, err, "%s", kv.Key)
		stored[path.Base(string(kv.Key))] = checkpoint.Position.SequenceNumber()
	}
	return stored
}

func (f *fleet) checkpointsInBlobs() map[string]int64 {
	f.t.Helper()
	options := &container.ListBlobsFlatOptions{Include: container.ListBlobsInclude{Metadata: true}}
	page, err := f.blobs.NewListBlobsFlatPager(options).NextPage(f.t.Context())
	require.NoError(f.t, err)

	stored := make(map[string]int64)
	for _, blob := range page.Segment.BlobItems {
		if n := blob.Metadata["sequencenumber"]; n != nil {
			stored[path.Base(*blob.Name)], err = strconv.ParseInt(*n, 10, 64)
			require.NoError(f.t, err, *blob.Name)
		}
	}
	return stored
}

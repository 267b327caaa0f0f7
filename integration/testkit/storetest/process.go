package storetest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// ttl is long because renewals can take many seconds on a busy machine. replaceLease takes up to a third of it.
const ttl = 20 * time.Second

// backend is the etcd that all stores of a [Run] share.
type backend struct {
	etcd      *clientv3.Client
	newClient func() *clientv3.Client
	wrap      func(*etcdstore.CheckpointStore) CheckpointStore
}

// process is a store with its own client and lease.
type process struct {
	CheckpointStore

	client   *clientv3.Client
	isKilled bool
}

// open starts a process that runs until the test ends.
func (b backend) open(t *testing.T) *process {
	t.Helper()
	p := &process{client: b.newClient()}
	store, err := etcdstore.NewCheckpointStore(t.Context(), p.client, &etcdstore.CheckpointStoreOptions{LeaseTTL: ttl})
	require.NoError(t, err)

	p.CheckpointStore = store
	if b.wrap != nil {
		p.CheckpointStore = b.wrap(store)
	}

	t.Cleanup(func() {
		if !p.isKilled {
			require.NoError(t, store.Close(context.Background()))
			return
		}

		// It cannot revoke its lease, so waiting is useless.
		ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
		defer cancel()
		_ = store.Close(ctx)
	})

	return p
}

// kill closes a process's client, as a crash would, and revokes its lease instead of waiting for its expiry.
func (t *scope) kill(p *process) {
	t.Helper()
	lease := t.watchLease(p)()

	p.isKilled = true
	require.NoError(t, p.client.Close())
	_, err := t.etcd.Revoke(t.Context(), lease)
	require.NoError(t, err)
}

// replaceLease revokes a process's lease, and waits until the process has a new one.
func (t *scope) replaceLease(p *process) {
	t.Helper()
	lease := t.watchLease(p)

	_, err := t.etcd.Revoke(t.Context(), lease())
	require.NoError(t, err)
	require.Eventually(t, func() bool { return lease() != clientv3.NoLease }, harness.Timeout, 10*time.Millisecond)
}

// watchLease returns a function that reads a process's lease, or none while its records are missing. The store does not
// show its lease, so this claims a partition in another group.
func (t *scope) watchLease(p *process) func() clientv3.LeaseID {
	t.Helper()
	other := *t
	other.group = newGroup()
	other.winOne(p, tenure.Ownership{Group: other.group, PartitionID: "0", OwnerID: "probe"})

	return func() clientv3.LeaseID { return clientv3.LeaseID(other.record(ownershipKind, "0").GetLease()) }
}

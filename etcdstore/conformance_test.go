package etcdstore_test

import (
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/storetest"
)

// ClaimOwnership, ListOwnership, UpdateCheckpoint and ListCheckpoints do what Event Hubs clients expect. Package
// sdkadapter runs the same suite with the SDK's types, and on three etcd nodes too.
func TestConformance(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.Start(t)

	storetest.Run(t, func() *clientv3.Client { return etcd.Client(t) }, nil)
}

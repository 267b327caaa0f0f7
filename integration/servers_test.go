//go:build integration

package integration_test

import (
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/testkit/processtest"
	"github.com/tenure-go/tenure/internal/testkit/storetest"
)

// Stores pass the conformance tests with other versions of etcd, and groups keep all guarantees under random faults.
func TestOtherEtcdVersions(t *testing.T) {
	t.Parallel()
	for _, version := range []string{"etcd35", "etcd36"} {
		t.Run(version, func(t *testing.T) {
			t.Parallel()
			server := etcdBinary(t, version)
			t.Run("conformance", func(t *testing.T) {
				t.Parallel()
				etcd := etcdtest.StartEtcdBinary(t, server, 1)
				runConformanceTests(t, func() *clientv3.Client { return etcd.Client(t) })
			})
			t.Run("faults", func(t *testing.T) {
				t.Parallel()
				seed := rand.Uint64()
				t.Logf("seed %d", seed)
				w := newTestbedOn(t, seed, func(options ...etcdtest.Option) *etcdtest.Processes {
					return etcdtest.StartEtcdBinary(t, server, 3, options...)
				})
				w.unsupported = func(fault string) bool {
					return strings.HasSuffix(fault, "is isolated") || fault == "disks are slow" || fault == cutFromLeader
				}
				w.runChaos(20 * time.Second)
			})
		})
	}
}

// etcdBinary builds the etcd server in a subdirectory of servers.
func etcdBinary(t *testing.T, version string) string {
	t.Helper()
	skipIfShort(t)
	binary, err := build.Program(version, "integration/servers/"+version, ".")
	require.NoError(t, err)
	return binary
}

// runConformanceTests runs the conformance tests for stores with clients from newClient.
func runConformanceTests(t *testing.T, newClient func() *clientv3.Client) {
	t.Helper()
	var mu sync.Mutex
	processes := make(map[storetest.CheckpointStore]*processtest.Process)
	process := func(store storetest.CheckpointStore) *processtest.Process {
		mu.Lock()
		defer mu.Unlock()
		return processes[store]
	}
	open := func(t *testing.T) storetest.CheckpointStore {
		t.Helper()
		p := processtest.StartWith(t, newClient, nil)
		mu.Lock()
		defer mu.Unlock()
		store := etcdstore.NewProcessorStore(p.Store, nil)
		processes[store] = p
		return store
	}
	storetest.Run(t, open, storetest.Capabilities{
		Etcd:         newClient(),
		Kill:         func(t *testing.T, store storetest.CheckpointStore) { t.Helper(); process(store).Kill(t) },
		ReplaceLease: func(t *testing.T, store storetest.CheckpointStore) { t.Helper(); process(store).ReplaceLease(t) },
	})
}

//go:build integration

package integration_test

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/storetest"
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
				storetest.Run(t, func() *clientv3.Client { return etcd.Client(t) }, nil)
			})
			t.Run("faults", func(t *testing.T) {
				t.Parallel()
				seed := rand.Uint64()
				t.Logf("seed %d", seed)
				w := newTestbedOn(t, seed, func(options ...etcdtest.Option) *etcdtest.Processes {
					return etcdtest.StartEtcdBinary(t, server, 3, options...)
				})
				w.unsupported = func(fault string) bool {
					return strings.HasSuffix(fault, "is isolated") || fault == slowDisks() || fault == cutFromLeader
				}
				w.runChaos(20 * time.Second)
			})
		})
	}
}

// etcdBinary builds the etcd server in a subdirectory of servers.
func etcdBinary(t *testing.T, version string) string {
	t.Helper()
	testkit.SkipIfShort(t)
	binary, err := build.Program(version, "integration/servers/"+version, ".")
	require.NoError(t, err)
	return binary
}

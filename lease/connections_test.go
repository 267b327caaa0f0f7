package lease

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
)

// If one of a client's two connections goes silent, the lease is renewed over the other one. That includes a client
// with a password, which renews without a keepalive stream.
func TestRenewal_IsRetriedOnAnotherConnection(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits for real leases.
	t.Parallel()

	withoutAuth := etcdtest.Start(t)
	withAuth := etcdtest.Start(t)
	etcdtest.EnableAuth(t, withAuth.Client(t), testPassword)

	for name, test := range map[string]struct {
		cluster *etcdtest.Cluster
		config  []func(*clientv3.Config)
	}{
		"no password":            {withoutAuth, nil},
		"password":               {withAuth, []func(*clientv3.Config){asUser("root")}},
		"password, with options": {withAuth, []func(*clientv3.Config){asUser("root"), withDialOptions}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			const ttl = 5 * time.Second

			failing := faultproxy.New(t, test.cluster.Node(0).Address())
			healthy := faultproxy.New(t, test.cluster.Node(0).Address())
			client := etcdtest.NewClient(t, []string{failing.Addr(), healthy.Addr()}, test.config...)
			term := awaitTerm(t, startKeeper(t, client, ttl))
			awaitRenewal(t, term)

			failing.Silence()
			defer failing.Heal(faultproxy.DeliverHeld)

			requireRenewedFor(t, term, 2*ttl)
			require.NoError(t, term.Err())
		})
	}
}

package connect

import (
	"net"
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func TestListNodes_OmitsOwnMachineIfCredentialsAreExposed(t *testing.T) {
	t.Parallel()

	others := []string{"http://192.0.2.7:2379", "http://etcd-1.example:2379"}
	own := []string{
		"http://localhost:2379", "http://LOCALHOST.:2379", "http://etcd.localhost:2379", "http://127.0.0.1:2379",
		"http://127.0.1.1:2379", "http://[::1]:2379", "http://[::ffff:127.0.0.1]:2379", "http://0.0.0.0:2379",
		"http://[::]:2379", "unix://etcd.sock:0",
	}

	etcd := etcdtest.Start(t, func(cfg *embed.Config) {
		cfg.AdvertiseClientUrls = nil
		for _, address := range append(own, others...) {
			parsed, err := url.Parse(address)
			require.NoError(t, err)
			cfg.AdvertiseClientUrls = append(cfg.AdvertiseClientUrls, *parsed)
		}
	})

	client := etcd.Client(t)
	advertisedTo := func(settings Settings) []string {
		settings.Endpoints = etcd.Endpoints()
		m := &monitor{conn: &Connection{Client: client, settings: settings}}
		m.listNodes(t.Context())

		return m.advertised
	}

	require.Equal(t, others, advertisedTo(Settings{User: "shop"}))
	require.Equal(t, others, advertisedTo(Settings{User: "shop", InsecureSkipVerify: true}))
	require.Equal(t, others, advertisedTo(Settings{Cert: "shop.crt", InsecureSkipVerify: true}))

	// TLS verifies who listens there, and without credentials there is nothing to lose.
	require.Len(t, advertisedTo(Settings{Cert: "shop.crt"}), len(own)+len(others))
	require.Len(t, advertisedTo(Settings{User: "shop", CACert: "ca.crt"}), len(own)+len(others))
	require.Len(t, advertisedTo(Settings{}), len(own)+len(others))
}

// A name such as ip6-localhost leads to this machine too.
func TestRemoteCredentials_RefuseLoopbackUnlessConfigured(t *testing.T) {
	t.Parallel()

	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close() //nolint:errcheck // It accepts no connection.

	conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", listener.Addr().String())
	require.NoError(t, err)
	defer conn.Close() //nolint:errcheck // Nothing is sent.

	transport := remoteCredentials{
		TransportCredentials: insecure.NewCredentials(),
		configured:           []string{"http://first:2379", "second:2379"},
	}

	for _, authority := range []string{"first:2379", "second:2379"} {
		_, _, err = transport.ClientHandshake(t.Context(), authority, conn)
		require.NoError(t, err)
	}

	_, _, err = transport.ClientHandshake(t.Context(), "advertised:2379", conn)
	require.ErrorContains(t, err, "advertised:2379 leads to this machine")
}

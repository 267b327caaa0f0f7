package connect

import (
	"crypto/x509"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func TestOpen_ClientWithCertificateUsesPasswordOnceEtcdRequiresIt(t *testing.T) {
	t.Parallel()

	files, err := transport.SelfCert(zap.NewNop(), t.TempDir(), []string{"127.0.0.1:0"}, 1, x509.ExtKeyUsageClientAuth)
	require.NoError(t, err)
	etcd := etcdtest.Start(t, etcdtest.TLS(files.CertFile, files.KeyFile))

	// etcd has no authentication yet, so the client gets no token. Its certificate names no user.
	connection, err := Open(t.Context(), Settings{
		Endpoints: etcd.Endpoints(), Prefix: "/shop", DialTimeout: time.Minute,
		CACert: files.CertFile, Cert: files.CertFile, Key: files.KeyFile, User: "shop", Password: "secret",
	}, zap.NewNop())
	require.NoError(t, err)
	client := connection.Client
	t.Cleanup(func() { _ = client.Close() })

	// An operator enables authentication.
	operator := etcd.Client(t, func(config *clientv3.Config) { config.TLS = connection.tls() })
	etcdtest.EnableAuth(t, operator, "secret",
		etcdtest.Grant{User: "shop", Prefix: "/shop/", Permission: clientv3.PermissionType(clientv3.PermReadWrite)})

	_, err = client.Put(t.Context(), "/shop/key", "")
	require.NoError(t, err)

	// A real denial is still reported as such.
	_, err = client.Put(t.Context(), "/other/key", "")
	require.ErrorIs(t, err, rpctypes.ErrPermissionDenied)
}

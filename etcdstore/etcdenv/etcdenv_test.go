package etcdenv_test

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
	"runtime/pprof"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/authfail"
	"github.com/tenure-go/tenure/lease"
)

func TestMain(m *testing.M) {
	etcdtest.Main(m)
}

// One error names every invalid variable, so that a deployment needs one fix and not several. It does not quote a value
// that may be a secret.
func TestConnect_ReportsAllInvalidVariables(t *testing.T) {
	t.Parallel()
	invalid := env{
		"TENURE_TTL":                      "1500ms",
		"TENURE_DRAIN_TIMEOUT":            "25",
		"TENURE_PREFIX":                   "/",
		"TENURE_OWNER_ID":                 `"pod"`,
		"ETCDCTL_DIAL_TIMEOUT":            "-1s",
		"TENURE_KEY":                      "open-sesame",
		"TENURE_PASSWORD_FILE":            "open-sesame",
		"TENURE_INSECURE_SKIP_TLS_VERIFY": "maybe",
		"TENURE_ENDPOINTS":                ",",
	}

	_, err := invalid.connect(t)

	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	require.NotContains(t, err.Error(), "sesame")
	for name := range invalid {
		require.ErrorContains(t, err, name+" is ")
	}
}

// The command makes the same checks of a connection's settings. A program has no flags, so its errors name variables.
func TestConnect_RejectsInvalidConnectionSettings(t *testing.T) {
	t.Parallel()
	for want, variables := range map[string]env{
		`TENURE_ENDPOINTS: "etcd" has no port`:   {"TENURE_ENDPOINTS": "etcd"},
		"TENURE_ENDPOINTS contain a user":        {"TENURE_ENDPOINTS": "https://me:" + "open-sesame@etcd:2379"},
		"there is no password for TENURE_USER":   {"TENURE_USER": "me"},
		"TENURE_CERT and TENURE_KEY go together": {"TENURE_CERT": "doc.go"},
		"TENURE_CACERT doc.go contains no":       {"TENURE_CACERT": "doc.go"},
		`"http://etcd:2379" is not encrypted`:    {"TENURE_ENDPOINTS": "http://etcd:2379", "TENURE_CACERT": "doc.go"},
	} {
		_, err := variables.connect(t)

		require.ErrorIs(t, err, tenure.ErrInvalidArgument)
		require.ErrorContains(t, err, want)
		require.NotRegexp(t, "--|sesame", err.Error(), "it names a flag, or quotes a password")
	}
}

// The variables that the chart sets for client certificates and passwords work together, and a password can be rotated
// without a restart.
func TestConnect_TLSAndPassword(t *testing.T) {
	t.Parallel()
	server, certificate := startTLSServer(t)
	variables := env{
		"TENURE_ENDPOINTS": server.Endpoints()[0],
		"TENURE_PREFIX":    "/team",
		"TENURE_CACERT":    certificate.CertFile,
		"TENURE_CERT":      certificate.CertFile,
		"TENURE_KEY":       certificate.KeyFile,
	}

	// The certificate alone connects, until the operator enables passwords. A member may use only the prefix.
	etcdtest.EnableAuth(t, variables.mustConnect(t), "first", etcdtest.Grant{
		User: "member", Prefix: "/team/", Permission: clientv3.PermissionType(clientv3.PermReadWrite),
	})

	// The operator passes the password together with the name.
	variables["TENURE_USER"] = "root:first"
	root := variables.mustConnect(t)

	// The member's password is in a file.
	passwordFile := filepath.Join(t.TempDir(), "password")
	require.NoError(t, os.WriteFile(passwordFile, []byte("first\n"), 0o600))
	variables["TENURE_USER"] = "member"
	variables["TENURE_PASSWORD_FILE"] = passwordFile
	member := variables.mustConnect(t)

	// The operator changes the password in etcd. A new process is rejected, and learns which variable to check.
	_, err := root.UserChangePassword(t.Context(), "member", "second")
	require.NoError(t, err)

	_, err = variables.connect(t)
	require.ErrorIs(t, err, tenure.ErrPermissionDenied)
	require.ErrorContains(t, err, "TENURE_PASSWORD_FILE")

	// The file is updated, and the running process rereads it. A keeper starts, whose renewals read the prefix.
	require.NoError(t, os.WriteFile(passwordFile, []byte("second\n"), 0o600))
	keeper, err := lease.NewKeeper(t.Context(), member, nil)
	require.NoError(t, err)
	require.NoError(t, keeper.Close(t.Context()))
}

// A program may start before etcd does. Connect logs why it waits, and returns when etcd responds, when its context is
// canceled, or after the dial timeout. The three cases share one stopped etcd.
func TestConnect_WaitsForEtcd(t *testing.T) {
	t.Parallel()
	server := etcdtest.Start(t)
	server.Node(0).Stop()
	variables := env{"TENURE_ENDPOINTS": server.Endpoints()[0]}

	// A program is stopped while it waits. The error has both causes.
	ctx, cancel := context.WithCancel(t.Context())
	connected := variables.connectUntilWarning(ctx)
	cancel()

	err := <-connected
	require.ErrorIs(t, err, context.Canceled)
	require.ErrorIs(t, err, tenure.ErrUnreachable)

	// Another one has a dial timeout, and gives up.
	_, err = env{"TENURE_ENDPOINTS": server.Endpoints()[0], "TENURE_DIAL_TIMEOUT": "10ms"}.connect(t)
	require.ErrorIs(t, err, tenure.ErrUnreachable)
	require.ErrorContains(t, err, "Check TENURE_ENDPOINTS")

	// A third one waits until etcd is up.
	connected = variables.connectUntilWarning(t.Context())
	server.Node(0).Restart()
	require.NoError(t, <-connected)
}

// If etcd rejects the client's certificate, a member's requests merely time out. The client's monitor knows the reason,
// and the member's liveness check reports it.
func TestConnect_AuthFailuresFailMemberLiveness(t *testing.T) {
	t.Parallel()
	etcd := env{"TENURE_ENDPOINTS": etcdtest.Shared()[0]}.mustConnect(t)
	reporter, ok := etcd.Auth.(authfail.Reporter)
	require.True(t, ok)

	idle := func(context.Context, *balancer.Partition) error { return nil }
	member, err := balancer.New(etcd, tenure.NewGroup("refused", "member"), balancer.Fixed("0"), idle, nil)
	require.NoError(t, err)
	require.NoError(t, member.Alive(t.Context()))

	// The monitor records rejections for as long as the limit, in virtual time.
	expired := errors.New("the certificate has expired")
	synctest.Test(t, func(*testing.T) {
		reporter.AuthFailures().Rejected("TLS", expired)
		<-time.After(authfail.Limit)
		reporter.AuthFailures().Rejected("TLS", expired)
	})

	require.ErrorIs(t, member.Alive(t.Context()), expired)
}

// Connect returns a plain client, so closing that must also wait for the goroutine that monitors its connection.
//
// This test is not parallel, because it inspects all goroutines.
func TestClose_StopsMonitor(t *testing.T) {
	isMonitored := func() bool {
		var stacks bytes.Buffer
		err := pprof.Lookup("goroutine").WriteTo(&stacks, 1)

		return assert.NoError(t, err) && strings.Contains(stacks.String(), "connect.(*monitor).run")
	}

	etcd := env{"TENURE_ENDPOINTS": etcdtest.Shared()[0]}.mustConnect(t)
	require.Eventually(t, isMonitored, time.Minute, 10*time.Millisecond)

	require.NoError(t, etcd.Close())
	require.False(t, isMonitored())
}

// env is the environment of a program.
type env map[string]string

func (e env) lookup(name string) (string, bool) {
	value, found := e[name]
	return value, found
}

// connect calls Connect in this environment, and closes the client when the test ends.
func (e env) connect(t *testing.T) (*clientv3.Client, error) {
	t.Helper()

	client, err := etcdenv.Connect(t.Context(), &etcdenv.Options{LookupEnv: e.lookup, Logger: zaptest.NewLogger(t)})
	if err == nil {
		t.Cleanup(func() { _ = client.Close() })
	}

	return client, err
}

func (e env) mustConnect(t *testing.T) *clientv3.Client {
	t.Helper()

	client, err := e.connect(t)
	require.NoError(t, err)

	return client
}

// connectUntilWarning calls Connect in the background, and returns once it has logged why it waits. The channel
// receives its error.
func (e env) connectUntilWarning(ctx context.Context) <-chan error {
	warned := make(chan struct{}, 100)
	core, _ := observer.New(zap.WarnLevel)
	log := zap.New(core, zap.Hooks(func(zapcore.Entry) error {
		warned <- struct{}{}
		return nil
	}))

	connected := make(chan error, 1)
	go func() {
		client, err := etcdenv.Connect(ctx, &etcdenv.Options{LookupEnv: e.lookup, Logger: log})
		if err == nil {
			err = client.Close()
		}

		connected <- err
	}()
	<-warned

	return connected
}

// startTLSServer starts an etcd that requires client certificates. One self-signed certificate serves as the CA's, the
// server's and the client's.
func startTLSServer(t *testing.T) (*etcdtest.Cluster, transport.TLSInfo) {
	t.Helper()

	info, err := transport.SelfCert(zap.NewNop(), t.TempDir(), []string{"127.0.0.1:0"}, 1, x509.ExtKeyUsageClientAuth)
	require.NoError(t, err)

	server := etcdtest.Start(t, func(cfg *embed.Config) {
		cfg.ClientTLSInfo = info
		cfg.ClientTLSInfo.ClientCertAuth = true
		cfg.ClientTLSInfo.TrustedCAFile = info.CertFile
		cfg.ListenClientUrls[0].Scheme = "https"
	})

	return server, info
}

package connect_test

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/groupstest"
	"github.com/tenure-go/tenure/internal/etcd/connect"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

func TestMain(m *testing.M) {
	etcdtest.Main(m)
}

const prefix = "/tenure/v1"

func open(t *testing.T, settings connect.Settings) (*connect.Connection, error) {
	t.Helper()
	if settings.DialTimeout == 0 {
		settings.DialTimeout = 20 * time.Second
	}
	settings.Prefix = prefix
	connected, err := connect.Open(t.Context(), settings, zaptest.NewLogger(t))
	if err == nil {
		t.Cleanup(func() { require.NoError(t, connected.Client.Close()) })
	}
	return connected, err
}

// requireProblem requires a [connect.Error] of that class whose text contains all the words.
func requireProblem(t *testing.T, err, class error, words ...string) {
	t.Helper()
	require.Error(t, err)
	var found *connect.Error
	require.ErrorAs(t, err, &found)
	require.ErrorIs(t, err, class)
	require.NotEmpty(t, found.Do, "%v", err)
	for _, word := range words {
		require.ErrorContains(t, err, word)
	}
}

// requireDiagnosis requires that connecting fails with an error that has all the words.
func requireDiagnosis(t *testing.T, settings connect.Settings, words ...string) {
	t.Helper()
	requireProblem(t, awaitOpenError(t, settings, words[0]), tenure.ErrPermissionDenied, words...)
}

// awaitOpenError returns the first error of Open that has a word, or else the last. Open keeps trying until its
// timeout, so that starts short. On a busy machine, etcd may not have answered by then.
func awaitOpenError(t *testing.T, settings connect.Settings, word string) (err error) {
	t.Helper()
	for settings.DialTimeout = time.Second; settings.DialTimeout < time.Minute; settings.DialTimeout *= 2 {
		_, err = open(t, settings)
		require.Error(t, err)
		if strings.Contains(err.Error(), word) {
			break
		}
	}
	return err
}

func TestOpen_RejectsInvalidSettings(t *testing.T) {
	t.Parallel()
	_, err := open(t, connect.Settings{})
	requireProblem(t, err, tenure.ErrInvalidArgument, "--endpoints", "TENURE_ENDPOINTS", "ETCDCTL_ENDPOINTS", "--dev")
	one := []string{"localhost:1"}
	_, err = open(t, connect.Settings{Endpoints: one, Cert: "cert.pem"})
	requireProblem(t, err, tenure.ErrInvalidArgument, "--cert and --key go together")
	_, err = open(t, connect.Settings{Endpoints: one, User: "me"})
	requireProblem(t, err, tenure.ErrInvalidArgument, "no password for --user me", "TENURE_PASSWORD", "--password-file")
	require.NotContains(t, err.Error(), ":password", "other users of the machine see the arguments of commands")
	_, err = open(t, connect.Settings{Endpoints: one, Password: "secret"})
	requireProblem(t, err, tenure.ErrInvalidArgument, "no user")
	require.NotContains(t, err.Error(), "secret")
	for endpoint, words := range map[string]string{
		"localhost": `--endpoints: "localhost" has no port; etcd's is usually 2379`, "http://localhost/": "has no port",
		"localhost:": "has no port", "http://": "has no host", "": "has no host", ":2379": "has no host",
		"::1:2379": "brackets", "[::1]": "has no port", "a 1:1": "is not an address",
		"etcd://a:1": "neither http:// nor https://",
		"a:1/":       "more than a host and a port", "a:123790": "port above 65535", `"a:1"`: "quotation marks",
		"unix:": "names no file", "unix:@etcd": "names no file", "unixs://@etcd": "names no file",
	} {
		_, err = open(t, connect.Settings{Endpoints: []string{"[::1]:1", endpoint}})
		requireProblem(t, err, tenure.ErrInvalidArgument, words)
	}
	_, err = open(t, connect.Settings{Endpoints: []string{"http://a:1", "https://b:1"}})
	requireProblem(t, err, tenure.ErrInvalidArgument, "mix")
	_, err = open(t, connect.Settings{Endpoints: []string{"http://a:1", "HTTPS://b:1"}})
	requireProblem(t, err, tenure.ErrInvalidArgument, "mix")
	_, err = open(t, connect.Settings{Endpoints: one, CACert: filepath.Join(t.TempDir(), "absent.pem")})
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	require.ErrorContains(t, err, "absent.pem")
	garbage := filepath.Join(t.TempDir(), "garbage.pem")
	require.NoError(t, os.WriteFile(garbage, []byte("no certificate"), 0o600))
	_, err = open(t, connect.Settings{Endpoints: one, CACert: garbage})
	require.ErrorContains(t, err, "contains no PEM certificate")
}

func TestOpen_WithoutTLS(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.Start(t)
	endpoint := etcd.Node(0).Endpoint()
	bare := etcd.Node(0).Address()
	for _, written := range []string{endpoint, bare} {
		connected, err := open(t, connect.Settings{Endpoints: []string{written}})
		require.NoError(t, err)
		_, err = connected.Client.Put(t.Context(), "/key", "value")
		require.NoError(t, err)
	}
	t.Run("https endpoint", func(t *testing.T) {
		t.Parallel()
		requireDiagnosis(t, connect.Settings{Endpoints: []string{"https://" + bare}}, "does not speak TLS", "http://"+bare)
	})
	t.Run("user without authentication", func(t *testing.T) {
		t.Parallel()
		_, err := open(t, connect.Settings{Endpoints: []string{endpoint}, User: "me", Password: "secret"})
		require.NoError(t, err)
	})
	t.Run("one dead endpoint of two", func(t *testing.T) {
		t.Parallel()
		_, err := open(t, connect.Settings{Endpoints: []string{endpoint, deadEndpoint(t)}})
		require.NoError(t, err)
	})
	t.Run("one silent endpoint of two", func(t *testing.T) {
		t.Parallel()
		silent, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
		require.NoError(t, err)
		defer silent.Close() //nolint:errcheck // It has accepted no connection.
		core, logs := observer.New(zap.InfoLevel)
		connected, err := connect.Open(t.Context(), connect.Settings{
			Endpoints: []string{silent.Addr().String(), endpoint}, Prefix: prefix, DialTimeout: time.Minute,
		}, zap.New(core))
		require.NoError(t, err)
		defer connected.Client.Close() //nolint:errcheck // It has only read.
		require.Eventually(t, func() bool { return logs.Len() == 2 }, 20*time.Second, 10*time.Millisecond)
		require.Equal(t, "connected to etcd", logs.All()[0].Message, "Open does not wait for the silent endpoint")
		require.Equal(t, "some etcd endpoints cannot be used, continuing with the others", logs.All()[1].Message)
	})
}

func TestOpen_Learners(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.Start(t)
	learner := etcd.AddLearner().Endpoint()
	_, err := open(t, connect.Settings{Endpoints: []string{learner}})
	requireProblem(t, err, tenure.ErrUnsupported, learner+" is a learner", "etcdctl member promote")

	connected, err := open(t, connect.Settings{Endpoints: []string{learner, etcd.Node(0).Endpoint()}})
	require.NoError(t, err)
	for range 10 { // The client uses its endpoints in turn.
		_, err := connected.Client.Txn(t.Context()).Then(clientv3.OpPut(prefix+"/key", "")).Commit()
		require.NoError(t, err)
	}
}

// deadEndpoint returns an endpoint where nothing listens. Its port is below those of outgoing connections, so that no
// other test gets it.
func deadEndpoint(t *testing.T) string {
	t.Helper()
	etcd := etcdtest.Start(t)
	etcd.Node(0).Stop()
	return etcd.Node(0).Endpoint()
}

func TestOpen_ReportsUnreachableEtcd(t *testing.T) {
	t.Parallel()
	_, err := open(t, connect.Settings{Endpoints: []string{deadEndpoint(t)}, DialTimeout: 500 * time.Millisecond})
	requireProblem(t, err, tenure.ErrUnreachable, "cannot be reached", "nothing listens at", "that etcd runs")

	silent, err := (&net.ListenConfig{}).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer silent.Close() //nolint:errcheck // It has accepted no connection.
	_, err = open(t, connect.Settings{Endpoints: []string{silent.Addr().String()}, DialTimeout: 500 * time.Millisecond})
	requireProblem(t, err, tenure.ErrUnreachable, "accepts connections but does not respond", "that etcd runs")
	_, err = open(t, connect.Settings{Endpoints: []string{silent.Addr().String()}, DialTimeout: 500 * time.Millisecond,
		User: "me", Password: "secret"})
	requireProblem(t, err, tenure.ErrUnreachable, "accepts connections but does not respond")

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = connect.Open(ctx, connect.Settings{Endpoints: []string{silent.Addr().String()}, Prefix: prefix,
		DialTimeout: time.Minute}, zap.NewNop())
	require.ErrorIs(t, err, context.Canceled)
}

func TestOpen_LogsReasonForWaiting(t *testing.T) {
	t.Parallel()
	dead := deadEndpoint(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	core, logged := observer.New(zap.WarnLevel)
	log := zap.New(core, zap.Hooks(func(zapcore.Entry) error {
		cancel() // The test needs only this message.
		return nil
	}))
	_, err := connect.Open(ctx, connect.Settings{
		Endpoints: []string{dead}, Prefix: prefix, DialTimeout: time.Minute,
	}, log)
	require.Error(t, err)
	require.Equal(t, 1, logged.Len())
	entry := logged.All()[0]
	require.Equal(t, "etcd does not respond yet (will retry)", entry.Message)
	require.Equal(t, []any{"nothing listens at " + strings.TrimPrefix(dead, "http://")}, entry.ContextMap()["reasons"])
}

// With Wait, Open tries again until etcd answers, but not if etcd rejects the client.
func TestOpen_WaitRetriesUnlessRejected(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.Start(t)
	etcd.Node(0).Stop()
	restarted := make(chan struct{})
	time.AfterFunc(500*time.Millisecond, func() {
		defer close(restarted)
		etcd.Node(0).Restart()
	})
	defer func() { <-restarted }() // etcd responds before Restart returns.
	settings := connect.Settings{Endpoints: etcd.Endpoints(), DialTimeout: 100 * time.Millisecond, Wait: true}
	_, err := open(t, settings)
	require.NoError(t, err)
	settings.Endpoints = []string{"https://" + etcd.Node(0).Address()}
	_, err = open(t, settings)
	requireProblem(t, err, tenure.ErrPermissionDenied, "does not speak TLS")
}

func TestOpen_ReportsLostQuorum(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits for real elections.
	t.Parallel()
	etcd := etcdtest.StartCluster(t, 3)
	etcd.Node(0).Stop()
	etcd.Node(2).Stop()
	_, err := open(t, connect.Settings{Endpoints: etcd.Endpoints(), DialTimeout: 3 * time.Second})
	requireProblem(t, err, tenure.ErrUnreachable, "does not respond", "nothing listens at", "a leader")
}

// speakTLS makes an etcd node serve TLS with a new self-signed certificate, which is in cert.pem and key.pem in dir.
func speakTLS(t *testing.T, dir string, wantClient bool) etcdtest.Option {
	t.Helper()
	info, err := transport.SelfCert(zap.NewNop(), dir, []string{"127.0.0.1:0"}, 1, x509.ExtKeyUsageClientAuth)
	require.NoError(t, err)
	return func(cfg *embed.Config) {
		cfg.ClientTLSInfo = info
		cfg.ClientTLSInfo.ClientCertAuth = wantClient
		if wantClient {
			cfg.ClientTLSInfo.TrustedCAFile = info.CertFile
		}
		for i := range cfg.ListenClientUrls {
			cfg.ListenClientUrls[i].Scheme = "https"
		}
	}
}

func certificateIn(t *testing.T, dir string) (cert, key string) {
	t.Helper()
	return filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")
}

func TestOpen_TLS(t *testing.T) {
	t.Parallel()
	dir, other := t.TempDir(), t.TempDir()
	etcd := etcdtest.Start(t, speakTLS(t, dir, false))
	speakTLS(t, other, false)
	cert, _ := certificateIn(t, dir)
	foreign, _ := certificateIn(t, other)
	endpoint := etcd.Node(0).Endpoint()
	bare := etcd.Node(0).Address()
	port := bare[strings.LastIndex(bare, ":"):]
	require.Equal(t, "https://"+bare, endpoint)

	_, err := open(t, connect.Settings{Endpoints: []string{endpoint}, CACert: cert})
	require.NoError(t, err)
	_, err = open(t, connect.Settings{Endpoints: []string{bare}, CACert: cert})
	require.NoError(t, err)
	_, err = open(t, connect.Settings{Endpoints: []string{endpoint}, InsecureSkipVerify: true})
	require.NoError(t, err)

	requireDiagnosis(t, connect.Settings{Endpoints: []string{bare}}, "requires TLS", endpoint, "--cacert")
	requireDiagnosis(t, connect.Settings{Endpoints: []string{endpoint}}, "unknown authority", "--cacert")
	requireDiagnosis(t, connect.Settings{Endpoints: []string{endpoint}, CACert: foreign},
		"unknown authority", "--cacert")
	byName := []string{"https://localhost" + port}
	requireDiagnosis(t, connect.Settings{Endpoints: byName, CACert: cert},
		"for another name", "localhost", "Write the endpoint with a name")

	expire(t, dir)
	requireDiagnosis(t, connect.Settings{Endpoints: []string{endpoint}, CACert: cert},
		"expired", "Renew it, and check this machine's clock")
}

// expire replaces the self-signed certificate in a folder by one that has expired. etcd reads it for each connection.
func expire(t *testing.T, dir string) {
	t.Helper()
	cert, key := certificateIn(t, dir)
	pair, err := tls.LoadX509KeyPair(cert, key)
	require.NoError(t, err)
	expired := *pair.Leaf
	expired.NotAfter = time.Now().Add(-time.Hour)
	data, err := x509.CreateCertificate(rand.Reader, &expired, &expired, pair.Leaf.PublicKey, pair.PrivateKey)
	require.NoError(t, err)
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: data})
	require.NoError(t, os.WriteFile(cert, text, 0o600))
}

// The certificate of etcd and the one in --cacert are replaced while a connection is open. Then the connection is lost.
func TestOpen_ReloadsRotatedCertificates(t *testing.T) {
	t.Parallel()
	dir, other := t.TempDir(), t.TempDir()
	etcd := etcdtest.Start(t, speakTLS(t, dir, false))
	speakTLS(t, other, false)
	authorities := filepath.Join(t.TempDir(), "ca.pem")
	replace := func(file, by string) {
		t.Helper()
		text, err := os.ReadFile(by)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(file+".new", text, 0o600))
		require.NoError(t, os.Rename(file+".new", file))
	}
	cert, key := certificateIn(t, dir)
	newCert, newKey := certificateIn(t, other)
	replace(authorities, cert)
	proxy := faultproxy.New(t, etcd.Node(0).Address())
	connected, err := open(t, connect.Settings{Endpoints: []string{"https://" + proxy.Addr()}, CACert: authorities})
	require.NoError(t, err)

	replace(cert, newCert)
	replace(key, newKey)
	replace(authorities, newCert)
	proxy.Reset()
	require.Eventually(t, func() bool {
		_, err := connected.Client.Get(t.Context(), prefix)
		return err == nil
	}, 20*time.Second, 10*time.Millisecond)
}

func TestOpen_ClientCertificate(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	etcd := etcdtest.Start(t, speakTLS(t, dir, true))
	cert, key := certificateIn(t, dir)
	endpoints := etcd.Endpoints()

	_, err := open(t, connect.Settings{Endpoints: endpoints, CACert: cert, Cert: cert, Key: key})
	require.NoError(t, err)
	requireDiagnosis(t, connect.Settings{Endpoints: endpoints, CACert: cert}, "certificate", "--cert and --key")
}

func TestOpen_UsersAndPermissions(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.Start(t)
	admin := etcd.Client(t)
	ctx := t.Context()
	for _, user := range []string{"root", "member", "stranger", "team:member"} {
		_, err := admin.UserAdd(ctx, user, "secret-"+user)
		require.NoError(t, err)
		_, err = admin.RoleAdd(ctx, user)
		require.NoError(t, err)
		_, err = admin.UserGrantRole(ctx, user, user)
		require.NoError(t, err)
	}
	for _, role := range []string{"member", "team:member"} {
		_, err := admin.RoleGrantPermission(ctx, role, prefix+"/", clientv3.GetPrefixRangeEnd(prefix+"/"),
			clientv3.PermissionType(clientv3.PermReadWrite))
		require.NoError(t, err)
	}
	_, err := admin.AuthEnable(ctx)
	require.NoError(t, err)
	endpoints := etcd.Endpoints()

	settings := connect.Settings{Endpoints: endpoints, User: "member", Password: "secret-member", Prefix: prefix}
	connected, err := open(t, settings)
	require.NoError(t, err)
	_, err = connected.Client.Put(ctx, prefix+"/key", "value")
	require.NoError(t, err)
	_, err = connected.Client.Put(ctx, "/elsewhere", "value")
	requireProblem(t, settings.Rejection(err), tenure.ErrPermissionDenied,
		`denies user "member" permission to read and write /tenure/v1/`, "etcdctl role grant-permission")

	_, err = open(t, connect.Settings{Endpoints: endpoints, User: "team:member", Password: "secret-team:member"})
	require.NoError(t, err)

	_, err = open(t, connect.Settings{Endpoints: endpoints, User: "member", Password: "secret-wrong"})
	requireProblem(t, err, tenure.ErrPermissionDenied, `password of user "member"`, "TENURE_PASSWORD")
	require.NotContains(t, err.Error(), "secret-wrong")
	require.NotContains(t, err.Error(), "quotation mark")
	_, err = open(t, connect.Settings{Endpoints: endpoints, User: "member", Password: `"secret-member"`})
	requireProblem(t, err, tenure.ErrPermissionDenied, "the password begins or ends with a space or a quotation mark")
	_, err = open(t, connect.Settings{Endpoints: endpoints, User: "nobody", Password: "secret"})
	requireProblem(t, err, tenure.ErrPermissionDenied, `"nobody", or has no such user`)
	_, err = open(t, connect.Settings{Endpoints: endpoints})
	requireProblem(t, err, tenure.ErrPermissionDenied, "requires a user", "--user")
	_, err = open(t, connect.Settings{Endpoints: endpoints, User: "stranger", Password: "secret-stranger"})
	requireProblem(t, err, tenure.ErrPermissionDenied,
		`denies user "stranger" permission to read and write /tenure/v1/`, "etcdctl role grant-permission")
}

// A user's password changes first in the file and then in etcd, and the other way round.
func TestOpen_ReloadsRotatedPassword(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.Start(t)
	etcdtest.EnableAuth(t, etcd.Client(t), "first", etcdtest.Grant{
		User: "member", Prefix: prefix + "/", Permission: clientv3.PermissionType(clientv3.PermReadWrite),
	})
	root := etcd.Client(t, func(cfg *clientv3.Config) { cfg.Username, cfg.Password = "root", "first" })
	file := filepath.Join(t.TempDir(), "password")
	write := func(password string) { require.NoError(t, os.WriteFile(file, []byte(password+"\n"), 0o600)) }
	change := func(password string) {
		_, err := root.UserChangePassword(t.Context(), "member", password)
		require.NoError(t, err)
	}
	write("first")
	settings := connect.Settings{Endpoints: etcd.Endpoints(), User: "member", PasswordFile: file}
	connected, err := open(t, settings)
	require.NoError(t, err)
	store, err := groupstest.New(connected.Client, nil, nil)
	require.NoError(t, err)
	defer store.Close(t.Context()) //nolint:errcheck // It only reads.
	list := func() error {
		_, err := admin.ListGroups(t.Context(), store.Store)
		return err
	}

	write("second")
	require.NoError(t, list())
	change("second")
	require.NoError(t, list())

	change("third")
	_, err = connected.Client.Get(t.Context(), prefix+"/")
	requireProblem(t, settings.Rejection(err), tenure.ErrPermissionDenied, `password of user "member"`, file)
	listed := make(chan error, 1)
	go func() { listed <- list() }()
	write("third")
	require.NoError(t, <-listed)
}

// The only configured endpoint stops. The other etcd nodes advertise their addresses, one of which belongs to another
// cluster.
func TestOpen_UsesAdvertisedEndpoints(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits for real elections.
	t.Parallel()
	foreign := etcdtest.Start(t).Node(0).Endpoint()
	etcd := etcdtest.StartCluster(t, 3, func(cfg *embed.Config) {
		if cfg.Name == "member1" {
			address, err := url.Parse(foreign)
			require.NoError(t, err)
			cfg.AdvertiseClientUrls = []url.URL{*address}
		}
	})
	connected, err := open(t, connect.Settings{Endpoints: etcd.Endpoints()[:1]})
	require.NoError(t, err)
	etcd.Node(0).Stop()
	require.Eventually(t, func() bool {
		_, err := connected.Client.Put(t.Context(), prefix+"/key", "")
		return err == nil
	}, 20*time.Second, 10*time.Millisecond)
	require.Equal(t, []string{etcd.Endpoints()[0], etcd.Endpoints()[2]}, connected.Client.Endpoints())
}

func TestOpen_RejectsTLSSettingsWithPlainEndpoint(t *testing.T) {
	t.Parallel()

	for _, settings := range []connect.Settings{
		{Endpoints: []string{"http://etcd:2379"}, CACert: "ca.crt"},
		{Endpoints: []string{"HTTP://etcd:2379"}, Cert: "tls.crt", Key: "tls.key"},
		{Endpoints: []string{"other:2379", "http://etcd:2379"}, InsecureSkipVerify: true},
	} {
		_, err := open(t, settings)
		requireProblem(t, err, tenure.ErrInvalidArgument, "is not encrypted", "https://etcd:2379")
	}
}

// A node may advertise an address with http://, which etcd's client by itself would dial without TLS.
func TestOpen_UsesTLSForPlainAddress(t *testing.T) {
	t.Parallel()

	dir := t.TempDir()
	node := etcdtest.Start(t, speakTLS(t, dir, false)).Node(0)
	cert, _ := certificateIn(t, dir)

	connected, err := open(t, connect.Settings{Endpoints: []string{node.Endpoint()}, CACert: cert})
	require.NoError(t, err)

	// This is how advertised addresses are probed. The node speaks only TLS.
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()

	_, err = connected.Client.Status(ctx, "http://"+node.Address())
	require.NoError(t, err)
}

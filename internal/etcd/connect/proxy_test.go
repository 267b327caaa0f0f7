package connect_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc/codes"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/etcd/connect"
)

func TestOpen_WaitsWhileProxyResponds(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.Start(t)

	for words, response := range map[string]http.Handler{
		"403 (Forbidden)":             faultproxy.HTTPStatus(http.StatusForbidden),
		"404 (Not Found)":             faultproxy.HTTPStatus(http.StatusNotFound),
		"500 (Internal Server Error)": faultproxy.HTTPStatus(http.StatusInternalServerError),
		"503 (Service Unavailable)":   faultproxy.HTTPStatus(http.StatusServiceUnavailable),
		"RBAC: access denied":         faultproxy.GRPCStatus(codes.PermissionDenied, "RBAC: access denied"),
		"Unimplemented":               faultproxy.GRPCStatus(codes.Unimplemented, ""),
	} {
		t.Run(words, func(t *testing.T) {
			t.Parallel()
			proxy := faultproxy.NewHTTP(t, etcd.Node(0).Address())

			proxy.Respond(response)
			requireWaits(t, connect.Settings{Endpoints: []string{proxy.Addr()}}, words, proxy.Heal)
		})
	}
}

// The proxy's policy allows some of etcd's services, but not the one for keys.
func TestOpen_WaitsWhileProxyRefusesReads(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.Start(t).Node(0).Address()

	policy := http.NewServeMux()
	policy.Handle("/", faultproxy.NewHTTP(t, etcd))
	policy.Handle("/etcdserverpb.KV/", faultproxy.HTTPStatus(http.StatusForbidden))

	proxy := faultproxy.NewHTTP(t, etcd)
	proxy.Respond(policy)
	requireWaits(t, connect.Settings{Endpoints: []string{proxy.Addr()}}, "403 (Forbidden)", proxy.Heal)
}

// A command that does not wait indefinitely still tries until its dial timeout.
func TestOpen_OutlastsBriefResponseOfProxy(t *testing.T) {
	t.Parallel()
	proxy := faultproxy.NewHTTP(t, etcdtest.Start(t).Node(0).Address())

	proxy.Respond(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		http.NotFound(w, r)
		proxy.Heal()
	}))

	_, err := open(t, connect.Settings{Endpoints: []string{proxy.Addr()}})
	require.NoError(t, err)
}

// A TCP proxy closes connections while etcd is down, and so does an etcd without TLS.
func TestOpen_WaitsWhileProxyClosesConnections(t *testing.T) {
	t.Parallel()

	dir := t.TempDir()
	proxy := faultproxy.New(t, etcdtest.Start(t, speakTLS(t, dir, false)).Node(0).Address())
	cert, _ := certificateIn(t, dir)
	settings := connect.Settings{Endpoints: []string{proxy.Addr()}, CACert: cert}

	proxy.Cut()
	requireWaits(t, settings, "closes connections", func() { proxy.Heal(faultproxy.DropHeld) })
}

// A proxy that passes TLS through has no route yet, and responds with a certificate of its own.
func TestOpen_WaitsWhileProxyHasDefaultCertificate(t *testing.T) {
	t.Parallel()

	dir := t.TempDir()
	etcd := etcdtest.Start(t, speakTLS(t, dir, false)).Node(0).Address()
	cert, _ := certificateIn(t, dir)

	proxy := faultproxy.New(t, serveTLS(t, http.NotFoundHandler()))
	settings := connect.Settings{Endpoints: []string{proxy.Addr()}, CACert: cert}
	requireWaits(t, settings, "404 (Not Found)", func() { proxy.SetTarget(etcd) })
}

// Traefik accepts connections with and without TLS on one port, so a handshake does not show that TLS is required.
func TestOpen_WaitsBehindProxyWithBothProtocols(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.Start(t)

	for words, response := range map[string]http.Handler{
		"502 (Bad Gateway)":    faultproxy.HTTPStatus(http.StatusBadGateway),
		"but does not respond": http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }),
	} {
		t.Run(words, func(t *testing.T) {
			t.Parallel()
			proxy := faultproxy.NewHTTP(t, etcd.Node(0).Address())
			address := sharePort(t, proxy.Addr(), serveTLS(t, proxy))

			proxy.Respond(response)
			requireWaits(t, connect.Settings{Endpoints: []string{address}}, words, proxy.Heal)
		})
	}
}

func TestOpen_RejectsWrongPasswordBehindProxy(t *testing.T) {
	t.Parallel()

	etcd := etcdtest.Start(t)
	etcdtest.EnableAuth(t, etcd.Client(t), "right")
	proxy := faultproxy.NewHTTP(t, etcd.Node(0).Address())

	_, err := open(t, connect.Settings{Endpoints: []string{proxy.Addr()}, User: "root", Password: "wrong", Wait: true})
	requireProblem(t, err, tenure.ErrPermissionDenied, `password of user "root"`)
}

// nginx completes the handshake without a client certificate, and then responds with 400.
func TestOpen_RejectsWrongCABehindProxyThatDemandsCertificate(t *testing.T) {
	t.Parallel()
	address := serveTLS(t, faultproxy.HTTPStatus(http.StatusBadRequest))

	requireDiagnosis(t, connect.Settings{Endpoints: []string{"https://" + address}}, "cannot be verified", "--cacert")
}

// requireWaits requires that Open outlasts its dial timeout, logs a reason with the words, and succeeds after heal.
func requireWaits(t *testing.T, settings connect.Settings, words string, heal func()) {
	t.Helper()

	settings.Prefix = prefix
	settings.Wait = true
	settings.DialTimeout = 500 * time.Millisecond

	// With so short a timeout, a warning means that Open has decided to try again.
	core, logged := observer.New(zap.WarnLevel)
	hasWords := func(entry observer.LoggedEntry) bool {
		return strings.Contains(fmt.Sprint(entry.ContextMap()["reasons"]), words)
	}

	healOnce := sync.OnceFunc(heal)
	log := zap.New(core, zap.Hooks(func(zapcore.Entry) error {
		if logged.Filter(hasWords).Len() > 0 {
			healOnce()
		}

		return nil
	}))

	connected, err := connect.Open(harness.Context(t), settings, log)
	require.NoError(t, err, "the log: %v", logged.All())
	require.NoError(t, connected.Client.Close())
}

// serveTLS serves HTTP/2 with a certificate that no client trusts, and returns its address.
func serveTLS(t *testing.T, handler http.Handler) string {
	t.Helper()

	server := httptest.NewUnstartedServer(handler)
	server.EnableHTTP2 = true
	server.Config.ErrorLog = zap.NewStdLog(zap.NewNop())
	server.StartTLS()
	t.Cleanup(server.Close)

	return server.Listener.Addr().String()
}

// sharePort returns an address that forwards TLS connections to secure, and all others to plain.
func sharePort(t *testing.T, plain, secure string) string {
	t.Helper()

	forward := func(client net.Conn) {
		defer client.Close() //nolint:errcheck // The other side notices.

		const tlsHandshake = 0x16
		target := plain
		received := bufio.NewReader(client)
		if first, err := received.Peek(1); err == nil && first[0] == tlsHandshake {
			target = secure
		}

		server, err := net.Dial("tcp", target)
		if err != nil {
			return
		}

		var responding sync.WaitGroup
		responding.Go(func() { _, _ = io.Copy(client, server) })
		_, _ = io.Copy(server, received)
		_ = server.Close()
		responding.Wait()
	}

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)

	var forwarding sync.WaitGroup
	forwarding.Go(func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			forwarding.Go(func() { forward(client) })
		}
	})

	t.Cleanup(func() {
		require.NoError(t, listener.Close())
		forwarding.Wait()
	})

	return listener.Addr().String()
}

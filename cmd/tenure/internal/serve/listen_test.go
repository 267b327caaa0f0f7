package serve

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/cmd/tenure/internal/auth"
)

// certificate creates a self-signed certificate for servers and clients.
func certificate(t *testing.T) (cert, key string) {
	t.Helper()
	folder := t.TempDir()
	_, err := transport.SelfCert(zap.NewNop(), folder, []string{"127.0.0.1:0"}, 1, x509.ExtKeyUsageClientAuth)
	require.NoError(t, err)
	return filepath.Join(folder, "cert.pem"), filepath.Join(folder, "key.pem")
}

func TestListen_InvalidAddresses(t *testing.T) {
	t.Parallel()
	cert, key := certificate(t)
	folder := t.TempDir()
	file := filepath.Join(folder, "file")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	served := filepath.Join(folder, "served")
	listener, err := Address{Listen: "unix:" + served}.Open(t.Context(), zap.NewNop())
	require.NoError(t, err)
	defer func() { require.NoError(t, listener.Close()) }()
	for want, address := range map[string]Address{
		"it needs a TLS certificate":   {Listen: ":0"},
		"and a client CA or tokens":    {Listen: "0.0.0.0:0", Files: auth.Files{Cert: cert, Key: key}},
		"other machines can reach":     {Listen: "[::]:0", Files: auth.Files{Tokens: "x"}},
		"load the certificate":         {Listen: "localhost:0", Files: auth.Files{Cert: key, Key: cert}},
		"holds no certificate":         {Listen: "localhost:0", Files: auth.Files{Cert: cert, Key: key, ClientCA: key}},
		"is not a socket":              {Listen: "unix:" + file},
		"another process is listening": {Listen: "unix:" + served},
	} {
		_, err := address.Open(t.Context(), zap.NewNop())
		require.ErrorContains(t, err, want)
	}
}

// A socket without a file has no permissions: every user of the machine could connect.
func TestListen_RejectsAbstractSockets(t *testing.T) {
	t.Parallel()
	for _, address := range []string{"unix:", "unix:@", "unix:@clients", "unix:\x00clients"} {
		listener, err := Address{Listen: address}.Open(t.Context(), zap.NewNop())
		if listener != nil {
			_ = listener.Close()
		}
		require.ErrorContains(t, err, "give a file path, such as unix:/run/tenure/clients.sock", address)
	}
}

// Only the user of the process can connect to the socket. The socket of a dead process is replaced.
func TestListen_UnixSocket(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "socket")
	stale, err := net.ListenUnix("unix", &net.UnixAddr{Name: path})
	require.NoError(t, err)
	stale.SetUnlinkOnClose(false)
	require.NoError(t, stale.Close())
	listener, err := Address{Listen: "unix:" + path}.Open(t.Context(), zap.NewNop())
	require.NoError(t, err)
	info, err := os.Stat(path)
	require.NoError(t, err)
	require.Zero(t, info.Mode().Perm()&0o077, "%v", info.Mode())
	require.NoError(t, listener.Close())
	require.NoFileExists(t, path)
}

// A file at the socket's path survives the start of the service, and its end.
func TestListen_KeepsOtherFileAtSocketPath(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "socket")
	address := Address{Listen: "unix:" + path}
	listener, err := address.Open(t.Context(), zap.NewNop())
	require.NoError(t, err)
	require.NoError(t, os.Remove(path))
	require.NoError(t, os.WriteFile(path, []byte("mine"), 0o600))
	require.NoError(t, listener.Close())
	_, err = address.Open(t.Context(), zap.NewNop())
	require.ErrorContains(t, err, "is not a socket")
	require.FileExists(t, path)
}

// Clients need a certificate of the client CA. When the CA changes, the sessions of clients without a certificate of
// the new one end.
func TestAuth_ClientCertificates(t *testing.T) {
	t.Parallel()
	s := newTestServer(t, Options{})
	cert, key := certificate(t)
	clientCA := filepath.Join(t.TempDir(), "ca.pem")
	setCA := func(file string) {
		pem, err := os.ReadFile(file)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(clientCA, pem, 0o600))
	}
	setCA(cert)
	address := Address{Listen: "0.0.0.0:0", Files: auth.Files{Cert: cert, Key: key, ClientCA: clientCA}}
	listener, err := address.Open(t.Context(), zap.NewNop())
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	var serving sync.WaitGroup
	serving.Go(func() { require.NoError(t, s.server.Listen(ctx, listener)) })
	defer serving.Wait()
	defer cancel()

	pair, err := tls.LoadX509KeyPair(cert, key)
	require.NoError(t, err)
	pem, err := os.ReadFile(cert)
	require.NoError(t, err)
	roots := x509.NewCertPool()
	require.True(t, roots.AppendCertsFromPEM(pem))
	_, port, err := net.SplitHostPort(listener.Addr().String())
	require.NoError(t, err)
	connect := func(certificates ...tls.Certificate) (net.Conn, *bufio.Scanner) {
		t.Helper()
		dialer := tls.Dialer{Config: &tls.Config{RootCAs: roots, Certificates: certificates}}
		conn, err := dialer.DialContext(t.Context(), "tcp", net.JoinHostPort("127.0.0.1", port))
		require.NoError(t, err)
		// The write may succeed although the server rejects the client.
		_, _ = conn.Write([]byte(`{"jsonrpc":"2.0","id":1,"method":"hello","params":{"protocol":1}}` + "\n"))
		return conn, bufio.NewScanner(conn)
	}
	requireRejected := func(certificates ...tls.Certificate) {
		t.Helper()
		conn, lines := connect(certificates...)
		require.False(t, lines.Scan())
		require.Error(t, lines.Err())
		_ = conn.Close() // The server has closed it.
	}
	requireRejected()
	conn, lines := connect(pair)
	require.True(t, lines.Scan(), "%v", lines.Err())
	another, _ := certificate(t)
	setCA(another)
	requireRejected(pair)
	for !strings.Contains(lines.Text(), notifyEnded) {
		_, err := conn.Write([]byte(`{"jsonrpc":"2.0","id":2,"method":"ping","params":{}}` + "\n"))
		require.NoError(t, err)
		require.True(t, lines.Scan(), "%v", lines.Err())
	}
	require.Contains(t, lines.Text(), "verify the client certificate")
	require.NoError(t, conn.Close())
}

// Clients can authenticate while many other connections are not authenticated.
func TestAuth_SucceedsDuringConnectionFlood(t *testing.T) {
	t.Parallel()
	const token = "0123456789abcdef0123"
	s := newTestServer(t, Options{Tokens: tokens(token)})
	listener, err := Address{Listen: "127.0.0.1:0"}.Open(t.Context(), zap.NewNop())
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	var serving sync.WaitGroup
	serving.Go(func() { require.NoError(t, s.server.Listen(ctx, listener)) })
	defer serving.Wait()
	defer cancel()
	connect := func(text string) net.Conn {
		t.Helper()
		conn, err := net.Dial("tcp", listener.Addr().String())
		require.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		_, err = io.WriteString(conn, text)
		require.NoError(t, err)
		return conn
	}
	const hello = `{"jsonrpc":"2.0","id":1,"method":"hello","params":{"protocol":1,"token":"` + token + `"}}` + "\n"
	authenticated := bufio.NewScanner(connect(hello))
	require.True(t, authenticated.Scan(), "%v", authenticated.Err())

	began := time.Now()
	for range 2 * maxUnauthenticated {
		connect("")
	}
	late := connect(hello)
	lines := bufio.NewScanner(late)
	require.True(t, lines.Scan(), "%v", lines.Err())
	require.Contains(t, lines.Text(), `"session_timeout_ms"`)
	require.Less(t, time.Since(began), helloTimeout, "the client must not wait for the timeouts of the others")

	_, err = io.WriteString(late, `{"jsonrpc":"2.0","id":2,"method":"ping","params":{}}`+"\n")
	require.NoError(t, err)
	require.True(t, lines.Scan(), "authenticated connections stay open: %v", lines.Err())
}

// The server does not keep the data that a client sends before its login.
func TestAuth_LongHelloIsNotRetained(t *testing.T) { //nolint:paralleltest // It measures the memory of the process.
	s := newTestServer(t, Options{Tokens: tokens("secret")})
	c, _ := s.connect(true)
	line := []byte(`{"jsonrpc":"2.0","id":1,"method":"hello","params":{"protocol":1,"token":[` +
		strings.Repeat(`{},`, maxLine/4) + "{}]}}\n")
	allocated := func() uint64 {
		var memory runtime.MemStats
		runtime.ReadMemStats(&memory)
		return memory.TotalAlloc
	}
	before := allocated()
	_, err := c.conn.Write(line)
	require.NoError(t, err)
	response := c.await(c.other)
	require.Less(t, allocated()-before, uint64(len(line)))
	require.Contains(t, response.Error.Message, "it has more than 8192 bytes")
	<-c.ended
}

package hubsim

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Further names in a front's certificate. They need a proxy, a custom endpoint, or an entry in /etc/hosts.
const (
	Alias      = "shop.invalid"
	AzureAlias = "tenure-simulated.servicebus.windows.net"
)

// Mode is what a front does with new connections to port 5671.
type Mode int32

const (
	// Forward connects them to the hub.
	Forward Mode = iota

	// HangUp closes them after the client's first bytes, like a proxy whose backend is not ready.
	HangUp

	// StallTLS never answers the TLS handshake.
	StallTLS

	// StallAMQP completes the TLS handshake, and then never answers.
	StallAMQP
)

// Front makes a simulated hub look like a namespace on Azure: it serves TLS on port 5671 of a loopback address of its
// own. Its methods are safe for concurrent use.
type Front struct {
	// Host is the front's IP address, and so the name of the namespace.
	Host string

	// AzureName is like [AzureAlias], but differs for each front.
	AzureName string

	// CAFile is the path of the front's certificate, for SSL_CERT_FILE.
	CAFile string

	tb     testing.TB
	target string
	server *tls.Config
	roots  *x509.CertPool

	ctx     context.Context // canceled when the test has ended
	running sync.WaitGroup

	mode        atomic.Int32
	connections atomic.Int64
}

// NewFront starts a front for the hub at target (host and port), and stops it when the test ends. It skips the test
// on other systems than Linux.
func NewFront(tb testing.TB, target string) *Front {
	tb.Helper()

	if runtime.GOOS != "linux" {
		tb.Skip("only Linux has many loopback addresses, and reads SSL_CERT_FILE")
	}

	// The test's own context is canceled before its cleanups, which still need the hub.
	ctx, cancel := context.WithCancel(context.Background())
	listener, ip := listenOnOwnAddress(tb)

	f := &Front{Host: ip.String(), tb: tb, target: target, ctx: ctx}
	f.AzureName = strings.ReplaceAll("at."+f.Host, ".", "-") + "-" + AzureAlias
	tb.Cleanup(func() {
		cancel()
		_ = listener.Close()
		f.running.Wait()
	})

	f.createCertificate(ip)
	f.running.Go(func() { f.accept(listener) })

	return f
}

// ConnectionString returns a connection string for the namespace, without an EntityPath.
func (f *Front) ConnectionString() string {
	return "Endpoint=sb://" + f.Host + "/;SharedAccessKeyName=n;SharedAccessKey=k"
}

// ClientTLS returns settings that trust the front's certificate.
func (f *Front) ClientTLS() *tls.Config {
	return &tls.Config{RootCAs: f.roots, MinVersion: tls.VersionTLS12}
}

// ServerTLS returns settings for another server on Host, with the same certificate.
func (f *Front) ServerTLS() *tls.Config { return f.server.Clone() }

// SetMode changes what happens to new connections. Open ones are unaffected.
func (f *Front) SetMode(mode Mode) { f.mode.Store(int32(mode)) }

// Connections returns how many connections port 5671 has accepted.
func (f *Front) Connections() int { return int(f.connections.Load()) }

func listenOnOwnAddress(tb testing.TB) (net.Listener, net.IP) {
	tb.Helper()

	for attempt := 1; ; attempt++ {
		ip := net.IP{127, 71, 0, 0}
		_, _ = rand.Read(ip[2:])

		listener, err := new(net.ListenConfig).Listen(tb.Context(), "tcp", ip.String()+":5671")
		if errors.Is(err, syscall.EADDRINUSE) && attempt < 10 {
			continue
		}

		require.NoError(tb, err)
		return listener, ip
	}
}

func (f *Front) createCertificate(ip net.IP) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(f.tb, err)

	// Java rejects a certificate whose issuer has no name.
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: ip.String()},
		NotAfter:              time.Now().Add(24 * time.Hour),
		IsCA:                  true,
		BasicConstraintsValid: true,
		IPAddresses:           []net.IP{ip},
		DNSNames:              []string{Alias, AzureAlias, f.AzureName},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	require.NoError(f.tb, err)

	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
	f.CAFile = filepath.Join(f.tb.TempDir(), "ca.pem")
	require.NoError(f.tb, os.WriteFile(f.CAFile, text, 0o600))

	f.roots = x509.NewCertPool()
	f.roots.AppendCertsFromPEM(text)
	f.server = &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}},
		MinVersion:   tls.VersionTLS12,
	}
}

func (f *Front) accept(listener net.Listener) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}

		// A test that sees the count may change the mode, so that is read first.
		mode := Mode(f.mode.Load())
		f.connections.Add(1)
		f.running.Go(func() { f.serve(conn, mode) })
	}
}

func (f *Front) serve(conn net.Conn, mode Mode) {
	hangUp := func() { _ = conn.Close() }
	defer hangUp()
	defer context.AfterFunc(f.ctx, hangUp)()

	switch mode {
	case Forward:
		f.forward(tls.Server(conn, f.server), f.target)
	case HangUp:
		// With unread bytes, the client would get a reset.
		_, _ = conn.Read(make([]byte, 1<<16))
	case StallTLS:
		_, _ = io.Copy(io.Discard, conn)
	case StallAMQP:
		_, _ = io.Copy(io.Discard, tls.Server(conn, f.server))
	}
}

// forward copies data between a client and an address, until either closes its connection or the test ends.
func (f *Front) forward(client io.ReadWriteCloser, address string) {
	server, err := new(net.Dialer).DialContext(f.ctx, "tcp", address)
	if err != nil {
		_ = client.Close()
		return
	}

	closeBoth := func() {
		_ = client.Close()
		_ = server.Close()
	}
	defer context.AfterFunc(f.ctx, closeBoth)()

	f.running.Go(func() {
		_, _ = io.Copy(server, client)
		closeBoth()
	})

	_, _ = io.Copy(client, server)
	closeBoth()
}

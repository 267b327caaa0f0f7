package monitor

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"io"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/cmd/tenure/internal/auth"
)

// issue writes a certificate with its own CA, and the key, and returns their files.
func issue(t *testing.T, name string) (certificate, key string) {
	t.Helper()
	secret, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true,
		KeyUsage:    x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	signed, err := x509.CreateCertificate(rand.Reader, &template, &template, secret.Public(), secret)
	require.NoError(t, err)
	encoded, err := x509.MarshalPKCS8PrivateKey(secret)
	require.NoError(t, err)
	folder := t.TempDir()
	certificate, key = filepath.Join(folder, "tls.crt"), filepath.Join(folder, "tls.key")
	for file, block := range map[string]*pem.Block{
		certificate: {Type: "CERTIFICATE", Bytes: signed}, key: {Type: "PRIVATE KEY", Bytes: encoded},
	} {
		require.NoError(t, os.WriteFile(file, pem.EncodeToMemory(block), 0o600))
	}
	return certificate, key
}

// A client certificate from the right CA authenticates as its common name. After the CA is replaced, the certificate is
// rejected even on open connections.
func TestAuth_ClientCertificates(t *testing.T) {
	serverCert, serverKey := issue(t, "server")
	ann, annKey := issue(t, "ann")
	mallory, malloryKey := issue(t, "ann")
	authority := filepath.Join(t.TempDir(), "ca.crt")
	trust := func(file string) {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(authority, text, 0o600))
	}
	trust(ann)
	files := auth.Files{Cert: serverCert, Key: serverKey, ClientCA: authority}
	secure, err := files.TLS(tls.VerifyClientCertIfGiven, zap.NewNop())
	require.NoError(t, err)
	page := Page{Groups: NewGroups(), Pulse: NewPulse(nil), Logins: &Logins{TLS: secure, Log: zap.NewNop()}}
	server := httptest.NewUnstartedServer(page.Handler())
	server.Listener = tls.NewListener(server.Listener, secure) // as the command does
	server.Start()
	defer server.Close()
	text, err := os.ReadFile(serverCert)
	require.NoError(t, err)
	roots := x509.NewCertPool()
	require.True(t, roots.AppendCertsFromPEM(text))
	client := func(files ...string) *http.Client {
		config := &tls.Config{RootCAs: roots}
		if len(files) > 0 {
			pair, err := tls.LoadX509KeyPair(files[0], files[1])
			require.NoError(t, err)
			config.Certificates = []tls.Certificate{pair}
		}
		transport := &http.Transport{TLSClientConfig: config}
		t.Cleanup(transport.CloseIdleConnections)
		return &http.Client{Transport: transport}
	}
	login := func(client *http.Client) (int, error) {
		response, err := client.Post("https://"+server.Listener.Addr().String()+"/login", "application/json", nil)
		if err != nil {
			return 0, err
		}
		_, err = io.Copy(io.Discard, response.Body) // so that the connection is used again
		return response.StatusCode, errors.Join(err, response.Body.Close())
	}
	known := client(ann, annKey)
	status, err := login(known)
	require.NoError(t, err)
	require.Equal(t, http.StatusOK, status)
	status, err = login(client())
	require.NoError(t, err)
	require.Equal(t, http.StatusUnauthorized, status)
	status, _ = login(client(mallory, malloryKey)) // TLS rejects it, or it is ignored
	require.NotEqual(t, http.StatusOK, status)
	trust(mallory)
	status, err = login(known)
	require.NoError(t, err)
	require.Equal(t, http.StatusUnauthorized, status)
	status, err = login(client(mallory, malloryKey))
	require.NoError(t, err)
	require.Equal(t, http.StatusOK, status)
}

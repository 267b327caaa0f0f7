package connect

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
)

func saveFile(t *testing.T, content string) string {
	t.Helper()

	name := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(name, []byte(content), 0o600))

	return name
}

// selfSigned returns a certificate and its key, as PEM.
func selfSigned(t *testing.T, name string) (cert, key string) {
	t.Helper()

	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)

	template := &x509.Certificate{Subject: pkix.Name{CommonName: name}}
	certBytes, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(t, err)

	keyBytes, err := x509.MarshalPKCS8PrivateKey(private)
	require.NoError(t, err)

	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certBytes})),
		string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyBytes}))
}

func TestSettings_ReadPEMWithByteOrderMarks(t *testing.T) {
	t.Parallel()

	const mark = "\ufeff"
	first, key := selfSigned(t, "first")
	second, _ := selfSigned(t, "second")

	config, err := Settings{
		CACert: saveFile(t, mark+first+mark+second), Cert: saveFile(t, mark+first), Key: saveFile(t, mark+key),
	}.tlsConfig()
	require.NoError(t, err)

	both := x509.NewCertPool()
	both.AppendCertsFromPEM([]byte(first + second))
	require.True(t, both.Equal(config.RootCAs))
}

func TestSettings_ReadPasswordAsSaved(t *testing.T) {
	t.Parallel()

	for _, content := range []string{"pé\n", "\ufeffpé\r\n", "\xff\xfep\x00\xe9\x00\r\x00\n\x00"} {
		password, err := Settings{User: "ann", PasswordFile: saveFile(t, content)}.password()
		require.NoError(t, err)
		require.Equal(t, "pé", password)
	}
}

func TestSettings_RefusePasswordInLatin1(t *testing.T) {
	t.Parallel()

	_, err := Settings{User: "ann", PasswordFile: saveFile(t, "p\xe9")}.password()
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	require.ErrorContains(t, err, "is not UTF-8")

	err = Settings{Endpoints: []string{"a:1"}, User: "ann", Password: "p\xe9"}.check()
	require.ErrorContains(t, err, "is not UTF-8")
}

// A pipe, as in --cacert <(vault read ...), can be read only once. A named one would block the second read forever.
func TestConnect_ReadsPipeOnce(t *testing.T) {
	t.Parallel()

	r, w, err := os.Pipe()
	require.NoError(t, err)
	t.Cleanup(func() { _ = r.Close() })

	cert, _ := selfSigned(t, "ca")
	_, err = w.WriteString(cert)
	require.NoError(t, err)
	require.NoError(t, w.Close())

	// etcd has not started yet, so only the context may end the wait.
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()

	_, err = Open(ctx, Settings{
		Endpoints: []string{"etcd:2379"}, CACert: fmt.Sprint("/dev/fd/", r.Fd()), DialTimeout: time.Millisecond, Wait: true,
		Dial: func(context.Context, string) (net.Conn, error) { return nil, syscall.ECONNREFUSED },
	}, zap.NewNop())
	require.Error(t, err)
	require.NotContains(t, err.Error(), "contains no PEM certificate")
}

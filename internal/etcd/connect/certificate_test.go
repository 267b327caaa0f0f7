package connect

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

const (
	expiresSoon = "the client certificate for etcd expires soon"
	hasExpired  = "the client certificate for etcd has expired"
)

// certified is a connection with a client certificate and a manual clock.
type certified struct {
	t      *testing.T
	conn   *Connection
	logged *observer.ObservedLogs
	now    time.Time
}

func newCertified(t *testing.T, life time.Duration) *certified {
	t.Helper()

	dir := t.TempDir()
	core, logged := observer.New(zap.WarnLevel)
	f := &certified{t: t, logged: logged, now: time.Now().Truncate(time.Second), conn: &Connection{
		settings:       Settings{Cert: filepath.Join(dir, "tls.crt"), Key: filepath.Join(dir, "tls.key")},
		log:            zap.New(core),
		expiryWarnings: expiryWarnings{},
	}}

	f.renew(life)
	require.NoError(t, f.conn.loadTLS())
	return f
}

// renew writes a new key, and a certificate whose life starts now.
func (f *certified) renew(life time.Duration) {
	f.t.Helper()

	public, private, err := ed25519.GenerateKey(rand.Reader)
	require.NoError(f.t, err)
	key, err := x509.MarshalPKCS8PrivateKey(private)
	require.NoError(f.t, err)

	template := &x509.Certificate{NotBefore: f.now, NotAfter: f.now.Add(life)}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(f.t, err)

	for file, block := range map[string]*pem.Block{
		f.conn.settings.Cert: {Type: "CERTIFICATE", Bytes: certificate},
		f.conn.settings.Key:  {Type: "PRIVATE KEY", Bytes: key},
	} {
		require.NoError(f.t, os.WriteFile(file, pem.EncodeToMemory(block), 0o600))
	}
}

// runFor checks the certificate once a minute, and returns the warnings.
func (f *certified) runFor(d time.Duration) []string {
	for range d / time.Minute {
		f.now = f.now.Add(time.Minute)
		f.conn.checkCertificate(f.now)
	}

	warnings := make([]string, 0, f.logged.Len())
	for _, entry := range f.logged.TakeAll() {
		warnings = append(warnings, entry.Message)
	}

	return warnings
}

func TestCheckCertificate_WarnsHourlyUntilRenewal(t *testing.T) {
	t.Parallel()
	f := newCertified(t, 20*time.Hour)

	// The last tenth begins after 18 hours.
	require.Empty(t, f.runFor(18*time.Hour-time.Minute))
	require.Equal(t, []string{expiresSoon}, f.runFor(time.Minute))
	require.Equal(t, []string{expiresSoon, expiresSoon}, f.runFor(2*time.Hour))

	// The expiry is reported immediately, although the last warning is a minute old.
	require.Equal(t, []string{hasExpired}, f.runFor(time.Minute))
	require.Equal(t, []string{hasExpired}, f.runFor(time.Hour))

	// The files are renewed, and no new connection is made.
	f.renew(20 * time.Hour)
	require.Empty(t, f.runFor(2*time.Hour))
}

func TestCheckCertificate_IsQuietIfShortLivesAreRenewedInTime(t *testing.T) {
	t.Parallel()
	f := newCertified(t, time.Hour)

	for range 5 {
		require.Empty(t, f.runFor(40*time.Minute))
		f.renew(time.Hour)
	}
}

func TestCheckCertificate_DoesNotWarnOfEachLateRenewal(t *testing.T) {
	t.Parallel()
	f := newCertified(t, 10*time.Minute)
	require.Equal(t, []string{expiresSoon}, f.runFor(9*time.Minute))

	for range 5 {
		f.renew(10 * time.Minute)
		require.Empty(t, f.runFor(9*time.Minute))
	}
}

func TestCheckCertificate_IgnoresRenewalWithoutItsKey(t *testing.T) {
	t.Parallel()
	f := newCertified(t, time.Hour)

	// Only the certificate arrives, so the next connection would still use the old pair.
	f.renew(20 * time.Hour)
	require.NoError(t, os.Remove(f.conn.settings.Key))

	require.Contains(t, f.runFor(time.Hour), expiresSoon)
}

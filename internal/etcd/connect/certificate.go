package connect

import (
	"crypto/x509"
	"time"

	"go.uber.org/zap"
)

// RenewalAdvice is the remedy for a client certificate that is [Expiring] or [Expired].
const RenewalAdvice = "Renew it: docs/credentials.md. With an expired certificate, open connections keep working, " +
	"but etcd rejects new ones, for example after its next restart."

// expiryWarningInterval is the minimum time between two equal warnings about the client certificate.
const expiryWarningInterval = time.Hour

// Expiry is how close a certificate is to its end.
type Expiry int

// The stages of a certificate's life.
const (
	Fresh    Expiry = iota
	Expiring        // in the last tenth of its life
	Expired
)

// ExpiryOf returns the stage that a certificate is in at the given time.
func ExpiryOf(certificate *x509.Certificate, now time.Time) Expiry {
	// With a fixed margin, such as a month, a certificate that is renewed daily would always be expiring.
	const tenths = 10
	margin := certificate.NotAfter.Sub(certificate.NotBefore) / tenths

	switch left := certificate.NotAfter.Sub(now); {
	case left < 0:
		return Expired
	case left <= margin:
		return Expiring
	default:
		return Fresh
	}
}

// Certificate returns the client certificate that the next connection to etcd would present, or nil if there is none.
// Open connections may have used an older one, but etcd checks the dates only during the handshake.
func (c *Connection) Certificate() *x509.Certificate {
	if c.settings.Cert == "" {
		return nil
	}

	// Neither call fails, because tlsConfig has already parsed this pair. Its Leaf depends on the program's GODEBUG.
	pair, _ := c.tls().GetClientCertificate(nil)
	certificate, _ := x509.ParseCertificate(pair.Certificate[0])
	return certificate
}

// expiryWarnings holds the time of the latest warning about each stage. A renewal does not reset it. Otherwise, a
// certificate that lives for minutes and is always renewed late would cause a warning each time.
type expiryWarnings map[Expiry]time.Time

// checkCertificate warns if the client certificate is expiring or has expired. It is not safe for concurrent use.
func (c *Connection) checkCertificate(now time.Time) {
	certificate := c.Certificate()
	if certificate == nil {
		return
	}

	expiry := ExpiryOf(certificate, now)
	if expiry == Fresh || now.Sub(c.expiryWarnings[expiry]) < expiryWarningInterval {
		return
	}

	c.expiryWarnings[expiry] = now

	// With zap.Time, the console log would show only the time of day.
	date := certificate.NotAfter.UTC().Format(time.RFC3339)
	log := c.log.With(zap.String("certificate", c.settings.Cert), zap.String("expires_at", date),
		zap.String("remedy", RenewalAdvice))
	if expiry == Expired {
		log.Warn("the client certificate for etcd has expired")
	} else {
		log.Warn("the client certificate for etcd expires soon")
	}
}

// Package auth loads a server's TLS certificate, and authenticates its clients by certificate or token.
package auth

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/pflag"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/reload"
	"github.com/tenure-go/tenure/internal/trim"
)

// Files are the paths of a server's files. All may be empty.
//
//nolint:recvcheck // Only Define changes them.
type Files struct {
	Cert, Key string // the server's certificate (PEM)
	ClientCA  string // the CA of the clients' certificates (PEM)
	Tokens    string // a name and a token on each line; lines that start with # are ignored
}

// Define defines the flags. when is a prefix for their usage texts.
func (f *Files) Define(flags *pflag.FlagSet, when string) {
	flags.StringVar(&f.Cert, "tls-cert", "", when+"use TLS with the certificate in this `file` (PEM)")
	flags.StringVar(&f.Key, "tls-key", "", when+"`file` with the key of --tls-cert (PEM)")
	flags.StringVar(&f.ClientCA, "client-ca", "", when+"`file` with the CA that verifies client certificates (PEM)")
	flags.StringVar(&f.Tokens, "token-file", "", when+"`file` with one client name and token per line")
}

// TLS returns the server's TLS configuration, or nil if it has no certificate. With a ClientCA, clients determines
// whether client certificates are required. The files are reread for each connection.
//
// Call the configuration's VerifyConnection to check an established connection against the current ClientCA.
func (f Files) TLS(clients tls.ClientAuthType, log *zap.Logger) (*tls.Config, error) {
	if f.Cert == "" {
		return nil, nil //nolint:nilnil // Servers take nil for no TLS.
	}

	latest, err := reload.Files(log, func() (*tls.Config, error) { return f.readTLS(clients) })
	if err != nil {
		return nil, err
	}

	return &tls.Config{
		MinVersion:         tls.VersionTLS12,
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return latest(), nil },
		VerifyConnection:   func(state tls.ConnectionState) error { return verify(state, latest().ClientCAs) },
	}, nil
}

func (f Files) readTLS(clients tls.ClientAuthType) (*tls.Config, error) {
	pair, err := tls.LoadX509KeyPair(f.Cert, f.Key)
	if err != nil {
		return nil, fmt.Errorf("load the certificate: %w", err)
	}

	config := &tls.Config{MinVersion: tls.VersionTLS12, Certificates: []tls.Certificate{pair}}
	if f.ClientCA == "" {
		return config, nil
	}

	pem, err := os.ReadFile(f.ClientCA)
	if err != nil {
		return nil, fmt.Errorf("read the clients' CA: %w", err)
	}

	config.ClientCAs = x509.NewCertPool()
	config.ClientAuth = clients
	if !config.ClientCAs.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("%s holds no certificate in PEM", f.ClientCA)
	}

	return config, nil
}

// verify returns an error if the client sent a certificate that none of the authorities signed. It accepts a
// certificate that expired after the connection was established.
func verify(state tls.ConnectionState, authorities *x509.CertPool) error {
	if len(state.PeerCertificates) == 0 {
		return nil
	}

	leaf := state.PeerCertificates[0]

	// The handshake has checked the expiry. Checking it again would disconnect a client whose certificate has been renewed
	// on disk but which still uses its first connection.
	at := time.Now()
	if at.After(leaf.NotAfter) {
		at = leaf.NotAfter
	}

	intermediates := x509.NewCertPool()
	for _, certificate := range state.PeerCertificates[1:] {
		intermediates.AddCert(certificate)
	}

	_, err := leaf.Verify(x509.VerifyOptions{
		Roots:         authorities,
		Intermediates: intermediates,
		CurrentTime:   at,
		KeyUsages:     []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	})
	if err != nil {
		return fmt.Errorf("verify the client certificate: %w", err)
	}

	return nil
}

// minLength is the minimum length of a token. Shorter tokens could be guessed.
const minLength = 20

// Tokens maps token hashes to client names.
type Tokens map[[sha256.Size]byte]string

// Name returns the name for a token, or "" if the token is unknown. The lookup time depends only on the token's hash,
// so it does not help an attacker guess tokens.
func (t Tokens) Name(token string) string { return t[sha256.Sum256([]byte(token))] }

// OpenTokens reads the token file. It returns nil if none is configured. latest rereads the file; see [reload.Files].
// Errors name the file and line, but never the token.
func (f Files) OpenTokens(log *zap.Logger) (latest func() Tokens, err error) {
	if f.Tokens == "" {
		return nil, nil //nolint:nilnil // Servers take nil for no tokens.
	}

	latest, err = reload.Files(log, func() (Tokens, error) { return readTokens(f.Tokens) })

	// At the start, a file with only comments is a mistake. Later, it is how an operator revokes all tokens.
	if err == nil && len(latest()) == 0 {
		err = fmt.Errorf("%s has no token", f.Tokens)
	}

	return latest, err
}

func readTokens(file string) (Tokens, error) {
	text, err := os.ReadFile(file) //nolint:gosec // The path comes from the command line.
	if err != nil {
		return nil, fmt.Errorf("read the tokens: %w", err)
	}

	// If we read the file after a rewrite has truncated it and before it is filled, we would revoke all tokens and
	// disconnect all clients. After an error, the previous tokens stay valid.
	if len(text) == 0 {
		return nil, fmt.Errorf("%s has no token", file)
	}

	all := make(Tokens)
	for i, line := range strings.Split(string(text), "\n") {
		words := strings.Fields(trim.Space(line))
		switch {
		case len(words) == 0 || strings.HasPrefix(words[0], "#"):
			continue
		case len(words) != 2:
			return nil, fmt.Errorf("line %d of %s has %d words, not a name and a token", i+1, file, len(words))
		case trim.HasQuotes(words[1]):
			return nil, fmt.Errorf("the token on line %d of %s is in quotation marks; remove them", i+1, file)
		case len(words[1]) < minLength:
			return nil, fmt.Errorf("the token on line %d of %s has fewer than %d characters; create one with: "+
				"openssl rand -hex 20", i+1, file, minLength)
		}

		all[sha256.Sum256([]byte(words[1]))] = words[0]
	}

	return all, nil
}

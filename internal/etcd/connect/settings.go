package connect

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/tenure-go/tenure/internal/authfail"
	"github.com/tenure-go/tenure/internal/textfile"
	"github.com/tenure-go/tenure/internal/trim"
)

// Settings configure the connection to etcd.
//
//nolint:recvcheck // Only FindPassword changes them.
type Settings struct {
	Endpoints []string

	// CACert, Cert and Key are paths of PEM files.
	CACert, Cert, Key  string
	InsecureSkipVerify bool

	// User authenticates with Password, or with the content of PasswordFile, which is reread for each authentication.
	User, Password string
	PasswordFile   string

	// Prefix is the prefix of Tenure's keys. Open checks that the user may read them.
	Prefix string

	// DialTimeout is how long Open waits for etcd. If Wait is set, Open then retries until etcd responds.
	DialTimeout time.Duration
	Wait        bool

	// Unmonitored disables the monitor, which tracks etcd's nodes and detects authentication failures. The client then
	// accepts responses from any cluster.
	Unmonitored bool

	// FromVariables makes errors name environment variables instead of flags.
	FromVariables bool

	// AuthFailures receives etcd's rejections of the connection. Defaults to a new log, see [authfail.ClientErr].
	AuthFailures *authfail.Log

	// Values supplies the values of the client's context, and must never be canceled. Defaults to none.
	Values context.Context

	// Dial opens the network connections of the client and of its probes. Only tests set it. Defaults to the network.
	Dial func(ctx context.Context, address string) (net.Conn, error)
}

// check returns the first error that can be detected without connecting.
func (s Settings) check() error {
	hasPassword := s.Password != "" || s.PasswordFile != ""

	switch {
	case len(s.Endpoints) == 0:
		// Unlike package etcdenv, the command has no default. An operator's localhost:2379 may be a port-forward to
		// production or the etcd of Kubernetes, and a forgotten --dev would then reset checkpoints or join a group there.
		return s.misuse("no etcd endpoints are given", `Add --dev to use the development etcd, which "tenure dev" runs. `+
			"For another etcd, set --endpoints, TENURE_ENDPOINTS or ETCDCTL_ENDPOINTS.")
	case (s.Cert == "") != (s.Key == ""):
		return s.misuse("--cert and --key go together", "Give both, or neither.")
	case s.User != "" && !hasPassword:
		return s.misuse(fmt.Sprintf("there is no password for --user %s", RedactUser(s.User)),
			"Give it in TENURE_PASSWORD, or in a file with --password-file.")
	case s.User == "" && hasPassword:
		return s.misuse("there is a password but no user", "Give the user with --user or TENURE_USER.")
	case !utf8.ValidString(s.User) || !utf8.ValidString(s.Password):
		return s.misuse("the user or its password is not UTF-8", "Convert it. etcd accepts no other encoding.")
	}

	// If "user:pass,word@host" is given, the list is split at the comma, and the error for the first part would quote
	// half of the password. So all endpoints are checked for credentials before any is quoted.
	hasCredentials := func(endpoint string) bool {
		return strings.Contains(endpoint, "@") && !strings.HasPrefix(endpoint, "unix")
	}

	if slices.ContainsFunc(s.Endpoints, hasCredentials) {
		return s.misuse("--endpoints contain a user or a password (not shown here)",
			"Write them as HOST:PORT. Give the user with --user, and its password in TENURE_PASSWORD or --password-file.")
	}

	for _, endpoint := range s.Endpoints {
		if wrong := endpointProblem(endpoint); wrong != "" {
			return s.misuse(fmt.Sprintf("--endpoints: %q %s", endpoint, wrong),
				"Write them as HOST:PORT, separated by commas.")
		}
	}

	if slices.ContainsFunc(s.Endpoints, func(endpoint string) bool { return isTLS(endpoint) != isTLS(s.Endpoints[0]) }) {
		return s.misuse("the endpoints mix http:// and https://", "Use TLS for all of them or for none.")
	}

	// etcd's client would ignore the TLS settings, and send the password in the clear.
	for _, endpoint := range s.Endpoints {
		if address, isPlain := strings.CutPrefix(strings.ToLower(endpoint), "http://"); isPlain && s.usesTLS() {
			return s.misuse(fmt.Sprintf("--endpoints: %q is not encrypted, although TLS is configured", endpoint),
				"Write it as https://"+address+", or omit --cacert, --cert, --key and --insecure-skip-tls-verify.")
		}
	}

	return nil
}

// endpointProblem describes what is malformed in an endpoint, or returns "". The client would otherwise keep dialing an
// invalid endpoint until the dial timeout.
func endpointProblem(endpoint string) string {
	if scheme, path, _ := strings.Cut(endpoint, ":"); scheme == "unix" || scheme == "unixs" {
		// "@" starts the name of an abstract socket, which has no file permissions.
		path = strings.TrimPrefix(path, "//")
		if path == "" || path[0] == '@' {
			return "names no file; every user of this machine could listen there and get the password"
		}

		return ""
	}

	hasScheme := strings.Contains(endpoint, "://")
	hasPath := strings.ContainsAny(endpoint, "/?#")

	switch {
	case trim.HasQuotes(endpoint):
		return "has quotation marks"
	case !hasScheme && hasPath:
		// etcd's client ignores the path of a URL, but would take this one for part of the port.
		return "has more than a host and a port, but no http:// or https://"
	case !hasScheme:
		endpoint = "http://" + endpoint
	}

	address, err := url.Parse(endpoint)
	isBareIPv6 := err == nil && strings.Count(address.Host, ":") > 1 && address.Host[0] != '['

	switch {
	case err != nil || isBareIPv6:
		return "is not an address; write IPv6 addresses in brackets, as in [::1]:2379"
	case address.Scheme != "http" && address.Scheme != "https":
		return "is neither http:// nor https://"
	case address.Hostname() == "":
		return "has no host"
	case address.Port() == "":
		return "has no port; etcd's is usually 2379"
	}

	if _, err := strconv.ParseUint(address.Port(), 10, 16); err != nil {
		return "has a port above 65535"
	}

	return ""
}

// RedactUser returns a user name that is safe to print. It hides any text after a colon, which may be a password.
func RedactUser(user string) string {
	if name, _, found := strings.Cut(user, ":"); found {
		return name + ":…"
	}

	return user
}

// Secrets returns the connection's secrets, or the paths of their files, as environment variables for package redact.
func (s Settings) Secrets() []string {
	return []string{"PASSWORD=" + s.Password, "PASSWORD_FILE=" + s.PasswordFile, "KEY_FILE=" + s.Key}
}

// isTLS reports whether an endpoint's scheme requires TLS.
func isTLS(endpoint string) bool {
	return strings.HasPrefix(strings.ToLower(endpoint), "https://") || strings.HasPrefix(endpoint, "unixs:")
}

// password returns the user's current password.
func (s Settings) password() (string, error) {
	if s.PasswordFile == "" {
		return s.Password, nil
	}

	text, err := textfile.Read(s.PasswordFile, textfile.MaxSecret)
	if err != nil {
		return "", s.unusable("--password-file cannot be read", err)
	}

	password := strings.Trim(text, "\r\n")
	if password == "" && s.User != "" {
		return "", s.misuse("--password-file "+s.PasswordFile+" is empty", "Write the password of --user into it.")
	}

	// gRPC cannot send such text, which would look as if etcd could not be reached.
	if !utf8.ValidString(password) {
		return "", s.misuse("--password-file "+s.PasswordFile+" is not UTF-8", "Save it as UTF-8.")
	}

	return password, nil
}

// usesTLS reports whether a TLS flag or an https endpoint is given, following etcdctl's rules.
func (s Settings) usesTLS() bool {
	hasTLSFlag := s.CACert != "" || s.Cert != "" || s.InsecureSkipVerify
	return hasTLSFlag || isTLS(s.Endpoints[0])
}

// tlsConfig reads the files that the flags name.
func (s Settings) tlsConfig() (*tls.Config, error) {
	config := &tls.Config{
		MinVersion:         tls.VersionTLS12,
		InsecureSkipVerify: s.InsecureSkipVerify, //nolint:gosec // The user requested it with a flag.
	}

	if s.CACert != "" {
		pem, err := readPEM(s.CACert)
		if err != nil {
			return nil, s.unusable("--cacert cannot be read", err)
		}

		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(pem) {
			return nil, s.unusable("--cacert "+s.CACert+" contains no PEM certificate", nil)
		}
	}

	if s.Cert != "" {
		cert, certErr := readPEM(s.Cert)
		key, keyErr := readPEM(s.Key)

		pair, pairErr := tls.X509KeyPair(cert, key)
		if err := cmp.Or(certErr, keyErr, pairErr); err != nil {
			return nil, s.unusable("--cert and --key cannot be used", err)
		}

		// Send the certificate even if etcd lists other CAs, so that etcd reports why it rejects the certificate.
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	}

	return config, nil
}

// readPEM reads certificates or a key.
func readPEM(name string) ([]byte, error) {
	text, err := textfile.Read(name, textfile.MaxPEM)

	// If a bundle was made with cat, each of its files may have a byte order mark. Package pem would skip those blocks.
	return []byte(strings.ReplaceAll(text, "\ufeff", "")), err
}

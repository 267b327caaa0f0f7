package connect

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"strings"
	"syscall"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/shell"
	"github.com/tenure-go/tenure/internal/trim"
)

// probeTimeout limits each check of an endpoint.
const probeTimeout = 2 * time.Second

// explain returns an [Error] with the reason that Open failed. If etcd did not respond, err is just a timeout, so
// explain probes the endpoints without gRPC to find the reason.
func (c *Connection) explain(ctx context.Context, err error) error {
	if known, ok := errors.AsType[*Error](err); ok {
		return known
	}

	reasons, rejected := c.diagnose(ctx, err)
	if rejected != nil {
		return rejected
	}

	return c.settings.problem(tenure.ErrUnreachable,
		fmt.Sprintf("etcd cannot be reached (tried for %v): %s", c.settings.DialTimeout, strings.Join(reasons, "; ")),
		"Check --endpoints, the network, the disks, and that etcd runs and has a leader: etcdctl endpoint status --cluster")
}

// diagnose returns a problem if etcd rejects this client, either in its response or because of the TLS settings.
// Otherwise it returns the state of each endpoint.
func (c *Connection) diagnose(ctx context.Context, err error) (reasons []string, rejected error) {
	if rejected := c.settings.Rejection(err); rejected != nil {
		return nil, rejected
	}

	for _, endpoint := range c.settings.Endpoints {
		reason, do := probe(ctx, endpoint, c.tls())
		if do != "" {
			return nil, c.settings.problem(tenure.ErrPermissionDenied, reason, do)
		}

		reasons = append(reasons, reason)
	}

	return reasons, nil
}

// Rejection returns a problem if err means that etcd rejects the user, password or permissions, and nil otherwise.
func (s Settings) Rejection(err error) error {
	denied := func(what, do string) error { return s.problem(tenure.ErrPermissionDenied, what, do) }
	switch {
	case errors.Is(err, rpctypes.ErrAuthFailed):
		what := fmt.Sprintf("etcd does not accept the password of user %q, or has no such user", RedactUser(s.User))
		if password, _ := s.password(); !trim.IsClean(password) {
			what += " (the password begins or ends with a space or a quotation mark)"
		}

		if s.PasswordFile != "" {
			return denied(what, "Check --user, and write the password into --password-file "+s.PasswordFile+".")
		}

		return denied(what,
			"Check --user and TENURE_PASSWORD (or --password-file). If one of these two is given, --user is only the name.")
	case errors.Is(err, rpctypes.ErrUserEmpty):
		return denied("this etcd requires a user",
			"Give a user with --user and its password in TENURE_PASSWORD or --password-file, or a client certificate "+
				"with --cert and --key.")
	case errors.Is(err, tenure.ErrPermissionDenied), errors.Is(err, rpctypes.ErrPermissionDenied):
		user := fmt.Sprintf("user %q", RedactUser(s.User))
		if s.User == "" {
			user = "the user of the client certificate"
		}

		// etcd's own error names neither the user nor the keys.
		return denied(fmt.Sprintf("etcd denies %s permission to read and write %s/", user, s.Prefix),
			"Read access is enough for a monitor, and for read-only users. Otherwise, as root:\n    "+
				"etcdctl role grant-permission ROLE readwrite --prefix=true "+shell.Quote(s.Prefix+"/"))
	}

	return nil
}

// probe connects to an unresponsive endpoint without gRPC. It returns the reason and, if there is a clear one, the fix.
func probe(ctx context.Context, endpoint string, config *tls.Config) (reason, do string) {
	if strings.HasPrefix(endpoint, "unix") {
		return endpoint + " does not respond", ""
	}

	address := endpoint
	if parsed, err := url.Parse(endpoint); err == nil && parsed.Host != "" {
		address = parsed.Host
	}

	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	// The probe uses TLS even if the client does not, to find out whether the server requires it.
	isPlain := config == nil
	if isPlain {
		config = &tls.Config{InsecureSkipVerify: true} //nolint:gosec // This only checks whether the server speaks TLS.
	}

	// etcd completes the handshake only with gRPC's protocol.
	config = config.Clone()
	config.NextProtos = []string{"h2"}

	connection, err := (&tls.Dialer{Config: config}).DialContext(ctx, "tcp", address)
	if err == nil {
		defer connection.Close() //nolint:errcheck // It was opened only to probe the server.

		// With TLS 1.3, the handshake succeeds on our side even if the server then rejects our certificate. Its alert
		// arrives with the first read.
		if !isPlain {
			// If the deadline cannot be set, the connection is closed, and Read fails too.
			_ = connection.SetReadDeadline(time.Now().Add(probeTimeout))

			_, err = connection.Read(make([]byte, 1))
			if operationOf(err) != operationAlert {
				return address + acceptsSilently, ""
			}
		}
	}

	return explainHandshake(address, isPlain, err)
}

// acceptsSilently follows the address of an endpoint whose probe has found nothing wrong.
const acceptsSilently = " accepts connections but does not respond"

// explainHandshake returns the result of [probe] for the outcome of its TLS handshake. isPlain means that the client
// itself does not use TLS.
func explainHandshake(address string, isPlain bool, err error) (reason, do string) {
	operation := operationOf(err)
	speaksTLS := err == nil || operation == operationAlert

	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return "nothing listens at " + address, ""
	case operation == "dial":
		return fmt.Sprintf("%s: %v", address, err), ""
	case isPlain && speaksTLS:
		return address + " requires TLS",
			"Write the endpoint as https://" + address + ", and pass its CA certificate with --cacert."
	case isPlain:
		return address + acceptsSilently, ""
	case errors.As(err, new(tls.RecordHeaderError)), errors.Is(err, io.EOF), errors.Is(err, syscall.ECONNRESET):
		// An etcd without TLS closes the connection, because it does not recognize the protocol.
		return address + " does not speak TLS",
			"Write the endpoint as http://" + address + " and omit --cacert, --cert and --key, or configure TLS in etcd."
	case errors.As(err, new(x509.CertificateInvalidError)):
		return fmt.Sprintf("the certificate of %s is not valid: %v", address, err),
			"Renew it, and check this machine's clock."
	case errors.As(err, new(x509.HostnameError)):
		return fmt.Sprintf("the certificate of %s is for another name: %v", address, err),
			"Write the endpoint with a name in the certificate."
	case errors.As(err, new(*tls.CertificateVerificationError)):
		return fmt.Sprintf("the certificate of %s cannot be verified: %v", address, err),
			"Pass its CA certificate with --cacert."
	case operation == operationAlert:
		return fmt.Sprintf("%s rejects this client's certificate, or requires one: %v", address, err),
			"Give one that etcd trusts with --cert and --key."
	}

	return fmt.Sprintf("%s: %v", address, err), ""
}

// operationAlert is the operation in the error for a TLS alert from the server.
const operationAlert = "remote error"

func operationOf(err error) string {
	if failed, ok := errors.AsType[*net.OpError](err); ok {
		return failed.Op
	}

	return ""
}

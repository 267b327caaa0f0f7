package connect

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
)

// probeTimeout limits each check of an endpoint.
const probeTimeout = 2 * time.Second

// These follow the address of an endpoint that has sent nothing.
const (
	acceptsSilently = " accepts connections but does not respond"
	closesSilently  = " closes connections without a response, as a proxy does while etcd is down"
)

// probe finds out why an endpoint has not served the client. It returns a fix only with proof that the TLS settings are
// wrong, because that ends a new process, and fails the liveness of a running one.
func (c *Connection) probe(ctx context.Context, endpoint string) (reason, do string) {
	if reason, ok := c.tooSmall.Load(endpoint); ok {
		return fmt.Sprint(reason), ""
	}

	if strings.HasPrefix(endpoint, "unix") {
		return endpoint + " does not respond", ""
	}

	address := addressOf(endpoint)
	config := c.tls()
	err := c.handshake(ctx, address, config)
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return "nothing listens at " + address, ""
	case operationOf(err) == "dial":
		return fmt.Sprintf("%s: %v", address, err), ""
	case errors.Is(err, context.DeadlineExceeded) && c.failure.Load() == nil:
		// Nothing has responded so far, so further probes would only time out too.
		return address + acceptsSilently, ""
	case config == nil:
		reason, do = c.judgePlainClient(ctx, address, err)
	default:
		reason, do = c.judgeTLSClient(ctx, address, err)
	}

	// A connection with the client's own settings overrules that, because a proxy may accept both protocols on one port.
	// It comes last, in case etcd has returned meanwhile.
	own := c.ask(ctx, address, config)
	if own.from == noConnection {
		return reason, do
	}

	return c.describe(address, own), ""
}

// describe returns the state of an endpoint that has not refused the client's own TLS settings.
func (c *Connection) describe(address string, r reply) string {
	switch failure := c.failure.Load(); {
	case r.from == fromOther:
		received := status.Convert(r.err)
		return fmt.Sprintf("%s responds, but not as etcd does (is it a proxy?): %v: %s",
			address, received.Code(), received.Message())
	case r.from == noResponse:
		return address + acceptsSilently
	case failure != nil:
		// A proxy may forward some kinds of requests, and refuse others.
		return fmt.Sprintf("%s leads to etcd, but a request has failed: %v", address, *failure)
	default:
		return address + " leads to etcd, which does not respond to the client's request"
	}
}

// judgePlainClient explains why a client without TLS gets no connection. err is the result of the handshake.
func (c *Connection) judgePlainClient(ctx context.Context, address string, err error) (reason, do string) {
	if err != nil && !isRefusal(err) {
		return address + " does not accept gRPC connections: it is not etcd, or is a proxy whose etcd is down", ""
	}

	return c.unlessProxy(ctx, address, address+" requires TLS",
		"Write the endpoint as https://"+address+", and pass its CA certificate with --cacert.")
}

// judgeTLSClient explains why a client with TLS gets no connection. err is the result of the handshake.
func (c *Connection) judgeTLSClient(ctx context.Context, address string, err error) (reason, do string) {
	// An etcd without TLS closes the connection, because it does not recognize the protocol. But so does a TCP proxy that
	// cannot reach etcd.
	isClosed := errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
	if isClosed && c.ask(ctx, address, nil).from != fromEtcd {
		return address + closesSilently, ""
	}

	switch {
	case err == nil:
		return address + acceptsSilently, ""
	case isClosed, errors.As(err, new(tls.RecordHeaderError)):
		return address + " does not speak TLS",
			"Write the endpoint as http://" + address + " and omit --cacert, --cert and --key, or configure TLS in etcd."
	case isRefusal(err):
		return fmt.Sprintf("%s rejects this client's certificate, or requires one: %v", address, err),
			"Give one that etcd trusts with --cert and --key."
	case errors.As(err, new(*tls.CertificateVerificationError)):
		reason, do = explainCertificate(address, err)
		return c.unlessProxy(ctx, address, reason, do)
	}

	return fmt.Sprintf("%s: %v", address, err), ""
}

// explainCertificate describes why a server's certificate has failed the verification.
func explainCertificate(address string, err error) (reason, do string) {
	switch {
	case errors.As(err, new(x509.CertificateInvalidError)):
		return fmt.Sprintf("the certificate of %s is not valid: %v", address, err),
			"Renew it, and check this machine's clock."
	case errors.As(err, new(x509.HostnameError)):
		return fmt.Sprintf("the certificate of %s is for another name: %v", address, err),
			"Write the endpoint with a name in the certificate."
	default:
		return fmt.Sprintf("the certificate of %s cannot be verified: %v", address, err),
			"Pass its CA certificate with --cacert."
	}
}

// unlessProxy returns a finding about a TLS server, but without its fix if that server is not etcd. While a proxy has
// no route to etcd, it may end TLS itself, with a default certificate.
func (c *Connection) unlessProxy(ctx context.Context, address, finding, fix string) (reason, do string) {
	r := c.ask(ctx, address, unverified())

	// gRPC has these codes for HTTP's 404 and 5xx. Other responses, such as nginx's 400, may come from a healthy proxy
	// that demands the client certificate which this probe lacks.
	hasNoRoute := slices.Contains([]codes.Code{codes.Unimplemented, codes.Unavailable, codes.Unknown}, status.Code(r.err))
	if r.from == fromOther && hasNoRoute {
		return fmt.Sprintf("%s, but it does not respond as etcd does (is it a proxy?): %v", finding, r.err), ""
	}

	return finding, fix
}

// unverified returns a configuration that accepts any server, and presents no certificate.
func unverified() *tls.Config {
	return &tls.Config{InsecureSkipVerify: true} //nolint:gosec // Probes send no credentials.
}

// handshake makes a TLS connection without gRPC, which would reduce its error to text. It does so even for a client
// without TLS, whose config is nil, to find out whether the server requires it.
func (c *Connection) handshake(ctx context.Context, address string, config *tls.Config) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	plain, err := c.dial(ctx, address)
	if err != nil {
		return err
	}

	// etcd completes the handshake only with gRPC's protocol. The address has a port, or it could not have been dialed.
	offer := cmp.Or(config, unverified()).Clone()
	offer.NextProtos = []string{"h2"}
	offer.ServerName, _, _ = net.SplitHostPort(address)

	connection := tls.Client(plain, offer)
	defer connection.Close() //nolint:errcheck // It was opened only to probe the server.

	if err := connection.HandshakeContext(ctx); err != nil {
		return err //nolint:wrapcheck // The caller adds the address.
	}

	if config == nil {
		return nil
	}

	// With TLS 1.3, the handshake succeeds on our side even if the server then rejects our certificate. Its alert arrives
	// with the first read. If the deadline cannot be set, the connection is closed, and Read fails too.
	_ = connection.SetReadDeadline(time.Now().Add(probeTimeout))

	if _, err := connection.Read(make([]byte, 1)); operationOf(err) == operationAlert {
		return err //nolint:wrapcheck // The caller adds the address.
	}

	return nil
}

// dial opens a network connection without gRPC.
func (c *Connection) dial(ctx context.Context, address string) (net.Conn, error) {
	if c.settings.Dial != nil {
		return c.settings.Dial(ctx, address)
	}

	return new(net.Dialer).DialContext(ctx, "tcp", address) //nolint:wrapcheck // The caller adds the address.
}

// isRefusal reports whether err is a TLS alert that blames the client. The two exceptions are what a proxy sends before
// it has loaded its certificates or routes. Package tls does not export the type of these errors.
func isRefusal(err error) bool {
	if operationOf(err) != operationAlert {
		return false
	}

	return !strings.HasSuffix(err.Error(), "internal error") && !strings.HasSuffix(err.Error(), "unrecognized name")
}

// operationAlert is the operation in the error for a TLS alert from the server.
const operationAlert = "remote error"

func operationOf(err error) string {
	if failed, ok := errors.AsType[*net.OpError](err); ok {
		return failed.Op
	}

	return ""
}

// reply is the result of [Connection.ask].
type reply struct {
	from responder
	err  error
}

// responder is what has responded to a request.
type responder int

const (
	noConnection responder = iota // the attempt to connect has failed
	noResponse                    // a timeout, which proves nothing
	fromEtcd                      // with its status, or with one of its errors
	fromOther
)

// ask requests etcd's status once, on a new connection and without a password. config is nil for a connection without
// TLS. etcd's client would retry, and then report its timeout instead of what it has received.
func (c *Connection) ask(ctx context.Context, address string, config *tls.Config) reply {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	transport := insecure.NewCredentials()
	if config != nil {
		transport = credentials.NewTLS(config)
	}

	conn, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(transport), c.route())
	if err != nil {
		return reply{from: noConnection, err: err}
	}
	defer conn.Close() //nolint:errcheck // It was opened only to probe the server.

	var server peer.Peer
	_, err = pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{}, grpc.Peer(&server))

	switch {
	case err == nil, etcdrpc.IsFromEtcd(err):
		return reply{from: fromEtcd, err: err}
	case status.Code(err) == codes.DeadlineExceeded:
		return reply{from: noResponse, err: err}
	case server.Addr == nil:
		return reply{from: noConnection, err: err}
	default:
		return reply{from: fromOther, err: err}
	}
}

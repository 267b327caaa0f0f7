package connect

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"google.golang.org/grpc/credentials"
)

// This file keeps the client's token, password and requests from other users of its machine.
//
// By default, etcd advertises localhost:2379. To a client on another machine, that is its own, where any user can
// listen. That user would get the token with the monitor's first probe, and the password once the client uses the
// address.

// exposesCredentials reports whether the client has a password or a certificate, but cannot verify who answers. An
// impostor does not learn a certificate's key, but it gets the requests of a fleet that etcd would hide from it.
func (s Settings) exposesCredentials() bool {
	hasCredentials := s.User != "" || s.Cert != ""
	return hasCredentials && (!s.usesTLS() || s.InsecureSkipVerify)
}

// meansOwnMachine reports whether an advertised URL leads to whichever machine dials it.
func meansOwnMachine(advertised string) bool {
	parsed, err := url.Parse(advertised)
	if err != nil || strings.HasPrefix(parsed.Scheme, "unix") {
		return true
	}

	host := strings.TrimSuffix(strings.ToLower(parsed.Hostname()), ".")
	if address, err := netip.ParseAddr(host); err == nil {
		return address.IsLoopback() || address.Unmap().IsUnspecified()
	}

	return host == "" || host == "localhost" || strings.HasSuffix(host, ".localhost")
}

// remoteCredentials refuse a connection to this machine's loopback interface, unless it is for a configured endpoint.
// Any name can resolve to that interface, so [meansOwnMachine] does not recognize them all.
type remoteCredentials struct {
	credentials.TransportCredentials

	configured []string
}

// ClientHandshake implements [credentials.TransportCredentials]. gRPC has sent nothing yet.
func (c remoteCredentials) ClientHandshake(
	ctx context.Context, authority string, conn net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	server, isTCP := conn.RemoteAddr().(*net.TCPAddr)
	isConfigured := slices.ContainsFunc(c.configured, func(endpoint string) bool {
		return addressOf(endpoint) == authority
	})

	if isTCP && server.IP.IsLoopback() && !isConfigured {
		return nil, nil, fmt.Errorf("%s leads to this machine, and is not used unless TLS verifies it", authority)
	}

	return c.TransportCredentials.ClientHandshake(ctx, authority, conn) //nolint:wrapcheck // It is for gRPC.
}

// Clone implements [credentials.TransportCredentials].
func (c remoteCredentials) Clone() credentials.TransportCredentials { return c }

// addressOf returns the host and port of an endpoint, which may be a URL.
func addressOf(endpoint string) string {
	if parsed, err := url.Parse(endpoint); err == nil && parsed.Host != "" {
		return parsed.Host
	}

	return endpoint
}

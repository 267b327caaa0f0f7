package leaserpc

import (
	"context"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
)

var (
	// ErrKine is returned if the response to a grant has no cluster ID.
	ErrKine = fmt.Errorf("%w: it is kine (k3s) and not etcd, and lacks the transactions and leases that Tenure needs",
		tenure.ErrUnsupported)

	errProxyWithUsers = fmt.Errorf("%w: it is etcd's gRPC proxy, which renews leases without the user's token, and this "+
		"etcd has authentication enabled; connect to etcd directly, or through an etcd gateway", tenure.ErrUnsupported)
)

// minProxyTTL is the shortest TTL that can be kept alive through etcd's gRPC proxy. The proxy takes up to half a second
// for a renewal, and etcd reports the remaining TTL in whole seconds.
const minProxyTTL = 5 * time.Second

// The oldest etcd release that Tenure is tested with. Older ones are no longer maintained.
const (
	oldestMajor = 3
	oldestMinor = 5
)

// CheckVersion returns an error if the server is too old. It returns nil if it cannot determine the version.
//
// connect.CheckVersion does not replace it: a program's own client never passes that check, which also rejects a
// version that it cannot parse.
func CheckVersion(ctx context.Context, client *clientv3.Client) error {
	ctx, cancel := context.WithTimeout(etcdrpc.WithoutMetadata(ctx), MinAttemptTimeout)
	defer cancel()

	status, err := pb.NewMaintenanceClient(client.ActiveConnection()).Status(ctx, &pb.StatusRequest{})

	var major, minor int
	_, parseErr := fmt.Sscanf(status.GetVersion(), "%d.%d", &major, &minor)
	if err != nil || parseErr != nil {
		return nil
	}

	isTooOld := major < oldestMajor || (major == oldestMajor && minor < oldestMinor)
	if isTooOld {
		return fmt.Errorf("%w: it runs etcd %s, and Tenure needs %d.%d or newer",
			tenure.ErrUnsupported, status.GetVersion(), oldestMajor, oldestMinor)
	}

	return nil
}

// CheckRenewable returns an error if a lease with this TTL cannot be kept alive through the client's endpoints. It
// returns nil if it cannot determine that.
func (c *Client) CheckRenewable(ctx context.Context, ttl time.Duration) error {
	client := c.shared.client
	if ttl >= minProxyTTL && client.Username == "" {
		// Such a lease can be kept alive through a proxy, too.
		return nil
	}

	ctx, cancel := context.WithTimeout(etcdrpc.WithoutMetadata(ctx), MinAttemptTimeout)
	defer cancel()

	response, err := client.MemberList(ctx)
	if err != nil || !slices.ContainsFunc(response.Members, isProxy) {
		// The first renewal shows whether it works.
		return nil
	}

	if ttl < minProxyTTL {
		return fmt.Errorf("%w: it is etcd's gRPC proxy, where leases need a TTL of at least %v, and this one is %v",
			tenure.ErrUnsupported, minProxyTTL, ttl)
	}

	if client.Username == "" {
		// Without a user, the proxy's renewals need no token either.
		return nil
	}

	// The proxy does not forward the user's token with a renewal. That matters only if etcd has authentication enabled,
	// and a client may have a user although it is not. Authenticate fails in that case.
	if _, err := client.Authenticate(ctx, client.Username, client.Password); err != nil {
		// A client with a password would renew without a keepalive stream, and the proxy does not respond to that.
		c.shared.viaProxy.Store(true)
		return nil
	}

	return errProxyWithUsers
}

// isProxy reports whether an entry of etcd's member list is a gRPC proxy, which lists itself instead of the etcd nodes.
func isProxy(m *pb.Member) bool { return m.GetID() == 0 }

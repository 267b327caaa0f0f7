package leaserpc

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// probeTTL is the shortest TTL that a request can state. etcd raises it to its own minimum.
const probeTTL = time.Second

// ShortestTTL probes etcd's minimum TTL by granting and revoking a lease. That costs two Raft entries, and each call of
// lease.WithLock has its own keeper, so the result is cached until the client is closed.
func (c *Client) ShortestTTL(ctx context.Context) (time.Duration, error) {
	// If many locks start concurrently, one of them probes, and the others find its result.
	if err := c.shared.probing.Acquire(ctx, 1); err != nil {
		return 0, c.failure(ctx, err)
	}

	defer c.shared.probing.Release(1)

	if shortest := knownShortestTTL(c.shared.client); shortest > 0 {
		return shortest, nil
	}

	granted, err := c.grantOnce(ctx, probeTTL)
	if err != nil {
		return 0, err
	}

	// If the revocation fails, the lease expires. It has no keys.
	_ = c.Revoke(ctx, clientv3.LeaseID(granted.GetID()))

	shortest := time.Duration(granted.GetTTL()) * time.Second
	rememberShortestTTL(c.shared.client, shortest)
	return shortest, nil
}

// knownShortestTTL returns the highest minimum that an etcd node has applied to a grant of this client, or 0.
func knownShortestTTL(client *clientv3.Client) time.Duration {
	clients.Lock()
	defer clients.Unlock()

	return clients.shortestTTLs[client]
}

func rememberShortestTTL(client *clientv3.Client, shortest time.Duration) {
	clients.Lock()
	defer clients.Unlock()

	previous, isKnown := clients.shortestTTLs[client]
	clients.shortestTTLs[client] = max(previous, shortest)
	if isKnown {
		return
	}

	context.AfterFunc(client.Ctx(), func() {
		clients.Lock()
		defer clients.Unlock()

		delete(clients.shortestTTLs, client)
	})
}

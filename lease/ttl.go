package lease

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/defaults"
)

// chooseTTL sets the default TTL if the keeper has none yet, so only the first grant changes it.
func (k *Keeper) chooseTTL(ctx context.Context) error {
	if k.ttl != 0 {
		return nil
	}

	shortest, err := k.etcd.shortestTTL(ctx)
	if err != nil {
		return err
	}

	k.ttl = defaults.LeaseTTL(shortest)
	k.log.Info("using the default lease TTL", zap.Duration("ttl", k.ttl), zap.Duration("shortest_ttl", shortest))
	return nil
}

// shortestTTL probes etcd's minimum TTL by granting and revoking a lease. That costs two Raft entries, and each call of
// [WithLock] has its own keeper, so the result is cached until the client is closed.
func (r *requests) shortestTTL(ctx context.Context) (time.Duration, error) {
	// If many locks start concurrently, one of them probes, and the others find its result.
	if err := r.shared.probing.Acquire(ctx, 1); err != nil {
		return 0, r.failure(ctx, err)
	}

	defer r.shared.probing.Release(1)

	if shortest := knownShortestTTL(r.shared.client); shortest > 0 {
		return shortest, nil
	}

	granted, err := r.grantOnce(ctx, minTTL)
	if err != nil {
		return 0, err
	}

	// If the revocation fails, the lease expires. It has no keys.
	_ = r.revoke(ctx, clientv3.LeaseID(granted.GetID()))

	shortest := time.Duration(granted.GetTTL()) * time.Second
	rememberShortestTTL(r.shared.client, shortest)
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

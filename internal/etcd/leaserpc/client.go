// Package leaserpc sends the requests that keep a lease. It copies those that are late, repeats those that fail, shares
// keepalive streams among the keepers of a client, and detects proxies. It knows nothing about trust: package lease
// decides when to renew, and what a response proves.
package leaserpc

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
)

// Client sends the requests of one keeper, and classifies their errors. For leases it uses the connection of etcd's
// client directly. That client's own methods retry while etcd is unavailable (KeepAliveOnce without a backoff) and then
// return the caller's deadline instead of the cause.
type Client struct {
	shared *Shared
	leases pb.LeaseClient
	keys   clientv3.KV

	hasPassword bool // if so, the client would authenticate for each gRPC stream

	hedging hedging
}

// New returns a client for one keeper, which must close it.
func New(client *clientv3.Client) *Client {
	shared := Share(client)

	return &Client{
		shared:      shared,
		leases:      pb.NewLeaseClient(shared.conn),
		keys:        shared.KV(),
		hasPassword: etcdrpc.HasPassword(client),
	}
}

// Grant returns a lease whose TTL holds on every etcd node.
//
// Each node raises a short TTL to its own minimum, which depends on its election timeout. The grant reports the figure
// of the node that was asked, but renewals and the expiry use the leader's. If we asked for 10 s and trusted a grant of
// 15 s, the leader could delete the lease 5 s early. So a TTL counts only if we have asked for it.
func (c *Client) Grant(ctx context.Context, ttl time.Duration) (*pb.LeaseGrantResponse, error) {
	for {
		asked := max(ttl, knownShortestTTL(c.shared.client))
		granted, err := c.grantOnce(ctx, asked)

		raised := time.Duration(granted.GetTTL()) * time.Second
		if err != nil || raised <= asked {
			return granted, err
		}

		// If the revocation fails, the lease expires. It has no keys.
		_ = c.Revoke(ctx, clientv3.LeaseID(granted.GetID()))

		rememberShortestTTL(c.shared.client, raised)
		ttl = raised
	}
}

func (c *Client) grantOnce(ctx context.Context, ttl time.Duration) (*pb.LeaseGrantResponse, error) {
	sent := time.Now()
	granted, err := c.leases.LeaseGrant(
		etcdrpc.RequireLeader(ctx), &pb.LeaseGrantRequest{TTL: int64(ttl / time.Second)})
	if err == nil {
		c.hedging.observeGrant(time.Since(sent))
	}

	return granted, c.failure(ctx, err)
}

// Read performs linearizable reads at one revision, and returns how long the successful copy took. A late request is
// copied, but not before slack has passed.
//
// It uses the client's KV, which may add a prefix to each key. The user may not have access to any other key.
func (c *Client) Read(
	ctx context.Context, reads []clientv3.Op, slack time.Duration,
) (*clientv3.TxnResponse, time.Duration, error) {
	send := func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return c.keys.Txn(etcdrpc.RequireLeader(ctx)).Then(reads...).Commit()
	}

	if c.hedging.isReading.Swap(true) {
		sent := time.Now()
		response, err := send(ctx)
		return response, time.Since(sent), c.failure(ctx, err)
	}

	defer c.hedging.isReading.Store(false)

	awaitCopies := func(ctx context.Context) error { return c.hedging.awaitCopies(ctx, slack) }
	response, took, err := etcdrpc.Hedge(ctx, awaitCopies, send)
	if err == nil {
		c.hedging.observeRead(took)
	}

	return response, took, c.failure(ctx, err)
}

// TimeToLive returns the lease's remaining TTL, as one etcd node reports it.
func (c *Client) TimeToLive(ctx context.Context, id clientv3.LeaseID) (*pb.LeaseTimeToLiveResponse, error) {
	response, err := c.leases.LeaseTimeToLive(
		etcdrpc.RequireLeader(ctx), &pb.LeaseTimeToLiveRequest{ID: int64(id)})
	return response, c.failure(ctx, err)
}

// Revoke revokes a lease, without copies.
func (c *Client) Revoke(ctx context.Context, id clientv3.LeaseID) error {
	_, err := c.leases.LeaseRevoke(etcdrpc.RequireLeader(ctx), &pb.LeaseRevokeRequest{ID: int64(id)})
	return c.failure(ctx, err)
}

// RevokeWithCopies sends its copies halfway through the shortest attempt, or later if etcd is slow.
func (c *Client) RevokeWithCopies(ctx context.Context, id clientv3.LeaseID) error {
	awaitCopies := func(ctx context.Context) error { return c.hedging.awaitCopies(ctx, MinAttemptTimeout/2) }
	_, _, err := etcdrpc.Hedge(ctx, awaitCopies, func(ctx context.Context) (*pb.LeaseRevokeResponse, error) {
		return c.leases.LeaseRevoke(etcdrpc.RequireLeader(ctx), &pb.LeaseRevokeRequest{ID: int64(id)})
	})

	return c.failure(ctx, err)
}

// GrantWithCopies grants a lease, and copies a late request. The leases of the other copies expire.
func (c *Client) GrantWithCopies(ctx context.Context, ttl time.Duration) (clientv3.LeaseID, error) {
	granted, _, err := etcdrpc.Hedge(ctx, c.hedging.copiesOfWrite(ttl),
		func(ctx context.Context) (*pb.LeaseGrantResponse, error) {
			return c.leases.LeaseGrant(etcdrpc.RequireLeader(ctx), &pb.LeaseGrantRequest{TTL: int64(ttl / time.Second)})
		})

	return clientv3.LeaseID(granted.GetID()), c.failure(ctx, err)
}

// WriteWithCopies applies operations in one transaction, and copies a request that is late for a lease of this TTL.
func (c *Client) WriteWithCopies(ctx context.Context, ops []clientv3.Op, ttl time.Duration) error {
	_, _, err := etcdrpc.Hedge(ctx, c.hedging.copiesOfWrite(ttl),
		func(ctx context.Context) (*clientv3.TxnResponse, error) {
			return c.keys.Txn(etcdrpc.RequireLeader(ctx)).Then(ops...).Commit()
		})

	return c.failure(ctx, err)
}

// failure classifies err. It also resets gRPC's connection backoff, which grows to two minutes regardless of the
// lease's TTL. The keeper has its own backoff.
func (c *Client) failure(ctx context.Context, err error) error {
	err = etcdrpc.Classify(clientv3.ContextError(ctx, err))
	if errors.Is(err, tenure.ErrUnreachable) && ctx.Err() == nil {
		c.shared.client.ActiveConnection().ResetConnectBackoff()
	}

	return err
}

// Close releases the state that is shared with other keepers. Call it once, after the last renewal.
func (c *Client) Close() { c.shared.Release() }

package lease

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// etcd sends the keeper's requests and classifies their errors. It is a [leaserpc.Client], except in tests of the
// time logic, which use a fake.
type etcd interface {
	Grant(ctx context.Context, ttl time.Duration) (*pb.LeaseGrantResponse, error)

	// ShortestTTL returns the shortest TTL that etcd grants.
	ShortestTTL(ctx context.Context) (time.Duration, error)

	// KeepAlive sends one renewal and waits for the response. A TTL of zero or less means that the lease does not exist.
	// If viaProxy is true, the response may come from a proxy and refer to an earlier renewal.
	//
	// A late request is copied, but not before slack has passed.
	KeepAlive(
		ctx context.Context, id clientv3.LeaseID, slack time.Duration,
	) (response *pb.LeaseKeepAliveResponse, viaProxy bool, err error)

	// TimeToLive returns the lease's remaining TTL. It is negative if the lease is overdue, or if the etcd node does not
	// know it. In that case, the granted TTL is 0.
	TimeToLive(ctx context.Context, id clientv3.LeaseID) (*pb.LeaseTimeToLiveResponse, error)

	// Read performs linearizable reads at one revision. slack is as for KeepAlive. took is how long the copy that has
	// succeeded took, so it does not include a wait for a hung node.
	Read(
		ctx context.Context, reads []clientv3.Op, slack time.Duration,
	) (response *clientv3.TxnResponse, took time.Duration, err error)

	Revoke(ctx context.Context, id clientv3.LeaseID) error

	// RevokeWithCopies is Revoke, but copies a late request.
	RevokeWithCopies(ctx context.Context, id clientv3.LeaseID) error

	// GrantWithCopies is Grant, but copies a late request. The leases of the other copies expire.
	GrantWithCopies(ctx context.Context, ttl time.Duration) (clientv3.LeaseID, error)

	// WriteWithCopies applies operations in one transaction, and copies a request that is late for a lease of this TTL.
	WriteWithCopies(ctx context.Context, ops []clientv3.Op, ttl time.Duration) error

	// Close is called once, after the last renewal.
	Close()
}

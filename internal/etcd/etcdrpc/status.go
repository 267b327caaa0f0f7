package etcdrpc

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure/internal/retry"
)

// RestoreJump is how far the revision can advance between two responses without a restore. etcd's documentation
// recommends --bump-revision 1000000000, and writes would take hours to get half as far.
//
// Without this rule, a member would not notice a restore that keeps the cluster's ID and the member's lease, and ends
// within the TTL. After a false alarm, members only claim their partitions again.
const RestoreJump = 500_000_000

// probeCopiesAfter is how long a probe waits for one node before it asks others. A member waits only twice as long for
// the alarms.
const probeCopiesAfter = 250 * time.Millisecond

// Probe is [Hedge] for a rare request that examines the cluster and changes nothing. Without copies, one hung node
// would use up its time.
func Probe[T any](ctx context.Context, send func(context.Context) (T, error)) (T, error) {
	response, _, err := Hedge(ctx, func(ctx context.Context) error { return retry.Sleep(ctx, probeCopiesAfter) }, send)
	return response, err
}

// Status returns the status of any node that the client is connected to, which includes the cluster's alarms. The
// client's own method needs an endpoint, whose node may be down or long gone, and opens a new connection.
func Status(ctx context.Context, client *clientv3.Client) (*clientv3.StatusResponse, error) {
	nodes := pb.NewMaintenanceClient(ConnectionOf(client))
	status, err := Probe(WithoutMetadata(ctx), func(ctx context.Context) (*pb.StatusResponse, error) {
		status, err := nodes.Status(ctx, &pb.StatusRequest{}, grpc.WaitForReady(true))

		// A node that is cut off from the others responds quickly, but has missed their alarms. Wait for a copy.
		if err == nil && status.GetLeader() == 0 {
			<-ctx.Done()
			return nil, ctx.Err()
		}

		return status, err //nolint:wrapcheck // The callers only need to know that there is no status.
	})

	return (*clientv3.StatusResponse)(status), err
}

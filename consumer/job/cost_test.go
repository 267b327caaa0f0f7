package job

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit"
)

// A read of the group's controls makes etcd scan all finished parts. Such reads must follow the (virtual) time, not the
// number of parts.
func TestRun_DoesNotScanFinishedPartsForEachPart(t *testing.T) {
	const parts = 200
	run(t, parts, func(t *testing.T, f *fleet) {
		var scans atomic.Int64
		count := func(
			ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, call grpc.UnaryInvoker,
			options ...grpc.CallOption,
		) error {
			finished := f.key("control/finished/0")
			request, _ := req.(*pb.RangeRequest)
			if string(request.GetKey()) <= finished && finished < string(request.GetRangeEnd()) {
				scans.Add(1)
			}
			return call(ctx, method, req, reply, conn, options...)
		}
		client, _ := f.sim.Client(func(c *clientv3.Config) {
			c.DialOptions = append(c.DialOptions, grpc.WithChainUnaryInterceptor(count))
		})

		var calls tally
		began := time.Now()
		require.NoError(t, f.startWith(client, "a", balancer.Fixed(f.ids...), calls.handler()).result())
		require.Equal(t, once(f.ids...), calls.all())

		const atStartAndEnd = 10
		require.Positive(t, scans.Load())
		require.LessOrEqual(t, scans.Load(), atStartAndEnd+2*int64(time.Since(began)/time.Second))
	})
}

// If each finished part had a request of its own, the three requests in flight would limit a process, whatever its
// capacity is.
func TestRun_FinishedPartsShareRequests(t *testing.T) {
	const parts = 300
	run(t, parts, func(t *testing.T, f *fleet) {
		var calls tally
		p := f.start("a", calls.handler(), parallelism(parts))
		require.NoError(t, p.result())

		requests := testkit.ReadMetrics(t, p.Metrics())[`tenure_checkpoint_batch_partitions{group="`+f.group.String()+`"}`]
		require.Positive(t, requests)
		require.Less(t, requests, parts/4)
	})
}

package lost

import (
	"bytes"
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// requests counts the calls of a fleet, and their reads of ranges of checkpoints or pauses.
type requests struct{ calls, listings atomic.Int64 }

func countRequests(s *site) *requests {
	r := new(requests)
	s.configure = append(s.configure, func(config *clientv3.Config) {
		config.DialOptions = append(config.DialOptions, grpc.WithChainUnaryInterceptor(r.invoke))
	})

	return r
}

func (r *requests) invoke(
	ctx context.Context, method string, request, response any, conn *grpc.ClientConn, send grpc.UnaryInvoker,
	options ...grpc.CallOption,
) error {
	r.calls.Add(1)

	switch request := request.(type) {
	case *pb.RangeRequest:
		r.countRead(request)
	case *pb.TxnRequest:
		for _, op := range request.GetSuccess() {
			r.countRead(op.GetRequestRange())
		}
	}

	return send(ctx, method, request, response, conn, options...)
}

func (r *requests) countRead(read *pb.RangeRequest) {
	if key := read.GetKey(); bytes.HasSuffix(key, []byte("/checkpoint/")) || bytes.HasSuffix(key, []byte("/pause/")) {
		r.listings.Add(1)
	}
}

// during returns the counts of a period.
func (r *requests) during(d time.Duration) (calls, listings int) {
	r.calls.Store(0)
	r.listings.Store(0)
	elapse(d)

	return int(r.calls.Load()), int(r.listings.Load())
}

func TestLeave_DoesNotWaitForReadOfPauses(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		// For some minutes, etcd does not respond to the reads with which members remember the pauses.
		until := time.Now().Add(5 * time.Minute)
		hang := func(
			ctx context.Context, method string, request, response any, conn *grpc.ClientConn, send grpc.UnaryInvoker,
			options ...grpc.CallOption,
		) error {
			if read, _ := request.(*pb.RangeRequest); bytes.HasSuffix(read.GetKey(), []byte("/pause/")) {
				sleep(ctx, time.Until(until))
			}

			return send(ctx, method, request, response, conn, options...)
		}
		s.configure = append(s.configure, func(config *clientv3.Config) {
			config.DialOptions = append(config.DialOptions, grpc.WithChainUnaryInterceptor(hang))
		})

		f := newTenants(s, 6, always)
		f.pause("3", time.Time{})
		elapse(10 * time.Second)

		began := time.Now()
		f.processes["b"].stop()
		require.Less(t, time.Since(began), time.Second)
	})
}

// The limits below are the counts of a fleet that remembers nothing for a loss, and jitter is how much those vary. One
// further request for each renewal or round would add more than 100.
const jitter = 15

func TestRequests_OfHealthyMembersDoNotRise(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		counted := countRequests(s)
		f := newTenants(s, 6, always)
		f.pause("3", time.Time{})
		elapse(settle)

		calls, listings := counted.during(2 * time.Minute)
		require.LessOrEqual(t, calls, 331+jitter)
		require.Zero(t, listings)
	})
}

func TestRequests_OfHealthyProcessorsDoNotRise(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		counted := countRequests(s)
		f := newProcessors(s)

		// How many checkpoints share a request depends on timing.
		f.stopProducing()
		elapse(eventEvery)

		calls, listings := counted.during(2 * time.Minute)
		require.LessOrEqual(t, calls, 456+jitter)
		require.Zero(t, listings)
	})
}

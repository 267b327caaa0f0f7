package leaserpc

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
)

// Without a proxy, renewals reuse one keepalive stream, and cost etcd one message each.
func TestRenewal_SharesStream(t *testing.T) {
	t.Parallel()

	var traffic streamTraffic
	etcd := New(etcdtest.Start(t).Client(t, traffic.count))
	defer etcd.Close()

	granted, err := etcd.Grant(t.Context(), 10*time.Second)
	require.NoError(t, err)

	const renewals = 5
	for range renewals {
		response, viaProxy, err := etcd.KeepAlive(t.Context(), clientv3.LeaseID(granted.GetID()), 0)
		require.NoError(t, err)
		require.Equal(t, granted.GetTTL(), response.GetTTL())
		require.False(t, viaProxy)
	}

	// The additional message is the probe for a proxy, which each new keepalive stream sends.
	require.EqualValues(t, 1, traffic.streams.Load())
	require.EqualValues(t, renewals+1, traffic.messages.Load())
}

// An overloaded etcd renews the lease, and then fails the probe for a proxy. The renewal still counts.
func TestRenewal_SucceedsOnBusyEtcd(t *testing.T) {
	t.Parallel()

	etcd := &Client{shared: &Shared{}, leases: &busyEtcd{}}
	defer etcd.shared.closeIdle()

	response, viaProxy, err := etcd.KeepAlive(t.Context(), 7, 0)
	require.NoError(t, err)
	require.EqualValues(t, 10, response.GetTTL())
	require.False(t, viaProxy)
}

// An etcd that shuts down waits for open gRPC streams, and confirms no renewal meanwhile. A client with DialOptions
// closes its gRPC streams, and reopens them after the restart.
func TestStreams_DoNotDelayEtcdRestart(t *testing.T) {
	t.Parallel()

	servers := make(chan *grpc.Server, 2) // before and after the restart
	cluster := etcdtest.Start(t, func(cfg *embed.Config) { cfg.ServiceRegister = func(s *grpc.Server) { servers <- s } })
	client := cluster.Client(t, func(cfg *clientv3.Config) { cfg.DialOptions = etcdrpc.DialOptions() })
	etcd := New(client)
	defer etcd.Close()

	// The client has a keepalive stream and a watch stream open.
	granted, err := etcd.Grant(testContext(t), time.Hour)
	require.NoError(t, err)

	id := clientv3.LeaseID(granted.GetID())
	_, _, err = etcd.KeepAlive(testContext(t), id, 0)
	require.NoError(t, err)

	watch := client.Watch(t.Context(), testKey, clientv3.WithRev(1))
	requireWatchSeesPut(t, client, watch, "before")

	// The first step of etcd's shutdown finishes without being forced.
	server := <-servers
	force := time.AfterFunc(testTimeout, server.Stop)
	server.GracefulStop()
	require.True(t, force.Stop(), "a gRPC stream has stayed open")

	// After the restart, the watch resumes, and the lease is renewed.
	cluster.Node(0).Restart()
	requireWatchSeesPut(t, client, watch, "after")

	_, _, err = etcd.KeepAlive(testContext(t), id, 0)
	require.NoError(t, err)
}

// requireWatchSeesPut puts testKey, and requires that to be the watch's next event.
func requireWatchSeesPut(t *testing.T, client *clientv3.Client, watch clientv3.WatchChan, value string) {
	t.Helper()

	_, err := client.Put(testContext(t), testKey, value)
	require.NoError(t, err)

	select {
	case response := <-watch:
		require.Len(t, response.Events, 1, response.Err())
		require.Equal(t, value, string(response.Events[0].Kv.Value))
	case <-time.After(testTimeout):
		t.Fatalf("the watch had no event within %v", testTimeout)
	}
}

// streamTraffic counts the gRPC streams that a client opens, and the messages that it sends on them.
type streamTraffic struct{ streams, messages atomic.Int64 }

func (s *streamTraffic) count(cfg *clientv3.Config) {
	cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainStreamInterceptor(func(
		ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
		options ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		s.streams.Add(1)
		stream, err := open(ctx, desc, conn, method, options...)
		return &countedStream{ClientStream: stream, messages: &s.messages}, err
	}))
}

type countedStream struct {
	grpc.ClientStream

	messages *atomic.Int64
}

func (s *countedStream) SendMsg(message any) error {
	s.messages.Add(1)
	return s.ClientStream.SendMsg(message)
}

// busyEtcd is behind with applying what it has committed. It renews the leases that it knows, and closes a keepalive
// stream that asks for another one.
type busyEtcd struct {
	pb.LeaseClient
	pb.Lease_LeaseKeepAliveClient

	pending []int64 // lease IDs
}

//nolint:ireturn // etcd's interface
func (b *busyEtcd) LeaseKeepAlive(context.Context, ...grpc.CallOption) (pb.Lease_LeaseKeepAliveClient, error) {
	return b, nil
}

func (b *busyEtcd) Send(request *pb.LeaseKeepAliveRequest) error {
	b.pending = append(b.pending, request.GetID())
	return nil
}

func (b *busyEtcd) Recv() (*pb.LeaseKeepAliveResponse, error) {
	id := b.pending[0]
	b.pending = b.pending[1:]

	if id == int64(clientv3.NoLease) {
		return nil, rpctypes.ErrGRPCTimeoutWaitAppliedIndex
	}

	return &pb.LeaseKeepAliveResponse{ID: id, TTL: 10}, nil
}

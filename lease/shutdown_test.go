package lease

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// An etcd that shuts down waits for open gRPC streams. The client closes them, and resumes its watches afterwards.
func TestStreams_DoNotDelayEtcdRestart(t *testing.T) {
	t.Parallel()
	servers := make(chan *grpc.Server, 2) // before and after the restart
	cluster := etcdtest.Start(t, func(cfg *embed.Config) { cfg.ServiceRegister = func(s *grpc.Server) { servers <- s } })
	client := cluster.Client(t, func(cfg *clientv3.Config) { cfg.DialOptions = DialOptions() })
	r := newRequests(client)
	defer r.close()
	granted, err := r.grant(soon(t), time.Hour)
	require.NoError(t, err)
	id := clientv3.LeaseID(granted.GetID())
	_, _, err = r.keepAlive(soon(t), id) // Its stream stays open.
	require.NoError(t, err)
	events := client.Watch(t.Context(), "key", clientv3.WithRev(1))
	requireEvent := func(value string) {
		t.Helper()
		_, err := client.Put(soon(t), "key", value)
		require.NoError(t, err)
		select {
		case got := <-events:
			require.Len(t, got.Events, 1, got.Err())
			require.Equal(t, value, string(got.Events[0].Kv.Value))
		case <-soon(t).Done():
			t.Fatal("the watch has no event")
		}
	}
	requireEvent("before")

	// This is the first step of etcd's shutdown, without its timeout.
	server := <-servers
	timeout := time.AfterFunc(testTimeout, server.Stop)
	server.GracefulStop()
	require.True(t, timeout.Stop(), "a stream has stayed open")
	cluster.Node(0).Restart()
	requireEvent("after")
	_, _, err = r.keepAlive(soon(t), id)
	require.NoError(t, err)
}

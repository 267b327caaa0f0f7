package etcdsim

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// If the response does not arrive, the call fails when the client detects the dead connection, although etcd has
// processed the request.
func TestConnection_CallFailsWhenDead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, link := New(t, 1).Client()
		_, err := client.Get(t.Context(), "a")
		require.NoError(t, err)
		link.Cut(ToClient)
		began := time.Now()
		_, err = client.Put(t.Context(), "a", "1")
		require.Equal(t, codes.Unavailable, status.Code(err), "%v", err)
		require.InDelta(t, (pingInterval + pingTimeout).Seconds(), time.Since(began).Seconds(), 0.01)
		link.Heal()
		got, err := client.Get(t.Context(), "a")
		require.NoError(t, err)
		require.Len(t, got.Kvs, 1)
	})
}

// While the client cannot connect, calls with WaitForReady, which etcd's client sets, wait. Other calls fail.
func TestConnection_OnlyWaitForReadyCallsWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, link := New(t, 1).Client()
		link.Refuse()
		_, err := pb.NewKVClient(client.ActiveConnection()).Range(t.Context(), &pb.RangeRequest{Key: []byte("a")})
		require.Equal(t, codes.Unavailable, status.Code(err), "%v", err)
		time.AfterFunc(time.Minute, link.Heal)
		began := time.Now()
		_, err = client.Put(t.Context(), "a", "1")
		require.NoError(t, err)
		require.InDelta(t, 60.5, time.Since(began).Seconds(), 0.6, "the backoff is at most a second")
	})
}

// When a connection is reset, the messages before some moment arrive, and the later ones do not.
func TestConnection_ResetDropsLaterMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, link := New(t, 1).Client()
		_, err := client.Get(t.Context(), "a")
		require.NoError(t, err)
		link.Delay(time.Second)
		const keys = 20
		failed := make(chan error)
		for i := range keys {
			go func() {
				_, err := client.Put(t.Context(), string(rune('a'+i)), "1")
				failed <- err
			}()
			<-time.After(time.Second / keys)
		}
		link.Reset()
		for range keys {
			require.Equal(t, codes.Unavailable, status.Code(<-failed))
		}
		link.Heal()
		<-time.After(time.Minute)
		for i, arrived := 0, true; i < keys; i++ {
			got, err := client.Get(t.Context(), string(rune('a'+i)))
			require.NoError(t, err)
			require.False(t, !arrived && len(got.Kvs) > 0, "%d arrived, but an earlier one did not", i)
			arrived = len(got.Kvs) > 0
		}
	})
}

package etcdsim

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/pkg/v3/traceutil"
	"go.etcd.io/etcd/server/v3/lease"
)

// etcd's store reads a watcher's missed events during a write transaction. The watcher receives each event once, and
// only after its transaction has finished.
func TestWatch_CatchesUpDuringWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := New(t, 1)
		write := func(value string) (end func()) {
			txn := e.kv.Write(traceutil.TODO())
			txn.Put([]byte("a"), []byte(value), lease.NoLease)
			return txn.End
		}
		write("1")()
		write("2")()
		stream := e.kv.NewWatchStream()
		defer stream.Close()
		_, err := stream.Watch(t.Context(), 0, []byte("a"), nil, 1)
		require.NoError(t, err)

		end := write("3")
		<-time.After(time.Second) // The store checks every 100 ms for watchers that have missed events.
		select {
		case received := <-stream.Chan():
			require.Len(t, received.Events, 2)
		default:
			require.Fail(t, "the watcher has not caught up")
		}
		end()
		received := <-stream.Chan()
		require.Len(t, received.Events, 1)
		require.Equal(t, "3", string(received.Events[0].GetKv().GetValue()))
	})
}

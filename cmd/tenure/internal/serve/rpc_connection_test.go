package serve

import (
	"bufio"
	"context"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// A client hangs with many calls in progress. The session ends after one timeout, and not after one for each response.
func TestSession_HungClientTimesOutOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		client, conn := net.Pipe()
		var reason error
		s := &rpcConnection{conn: conn, timeout: time.Minute, stopReading: func(err error) { reason = err }}
		began := time.Now()
		for range maxCalls {
			s.write(response{Result: "listed"})
		}
		require.Equal(t, time.Minute, time.Since(began))
		require.ErrorIs(t, reason, os.ErrDeadlineExceeded)
		require.NoError(t, client.Close())
	})
}

// A checkpoint times out while it waits for an earlier one. The one after it has to wait for that too.
func TestUpdate_KeepsOrderAfterTimeout(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		client, conn := net.Pipe()
		s, first := &rpcConnection{conn: conn, timeout: time.Minute}, make(chan struct{})
		second := &update{previous: first, done: make(chan struct{})}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		go s.updateInOrder(ctx, second)
		line, err := bufio.NewReader(client).ReadString('\n')
		require.NoError(t, err)
		require.Contains(t, line, "an earlier checkpoint of the partition is still being written")
		synctest.Wait()
		select {
		case <-second.done:
			t.Error("the third checkpoint may be written before the first")
		default:
		}
		close(first)
		<-second.done
		require.NoError(t, client.Close())
	})
}

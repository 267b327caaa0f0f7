//go:build integration

package exactlyonce_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// commitBreaker is a proxy in front of Postgres that breaks some connections at a COMMIT. The client then does not know
// whether the COMMIT was applied. On request, it also leaves connections half-open.
type commitBreaker struct {
	target      atomic.Pointer[string] // of new connections
	connections sync.WaitGroup

	// abandonAt holds a channel for each moment at which the next connection is to be left half-open. It is closed when
	// Postgres has ended that connection.
	abandonAt [moments]atomic.Pointer[chan struct{}]

	commits, lostResponses, lostCommits, lateCommits atomic.Int64
	halfOpen                                         [moments]atomic.Int64
}

// moment is a point in a transaction at which its backend holds locks and waits for the client.
type moment int

const (
	beforeCommit moment = iota
	inCopy
	inTakeover // before its COMMIT, or that of a transaction that adds a row to the record
	moments
)

func (m moment) String() string {
	return [moments]string{"before a COMMIT", "in a COPY", "in a takeover"}[m]
}

// maxDelay is longer than the 5 s after which the next epoch terminates a transaction, so only some late COMMITs
// succeed.
const maxDelay = 9 * time.Second

// leaveHalfOpen breaks a connection at each moment, for the client only, and waits until their backends are terminated.
// Nothing else must end them meanwhile, such as a restart of Postgres.
func (b *commitBreaker) leaveHalfOpen() error {
	var ended [moments]chan struct{}
	for m := range moments {
		ended[m] = make(chan struct{})
		b.abandonAt[m].Store(&ended[m])
	}

	for m := range moments {
		// Only pgx uses COPY, and its processes may own no partition for minutes.
		patience := waitTimeout
		if m == inCopy {
			patience = 5 * time.Second
		}
		if isClosedWithin(ended[m], patience) {
			continue
		}

		wasReached := b.abandonAt[m].Swap(nil) == nil
		switch {
		case !wasReached && m != inCopy:
			return fmt.Errorf("no connection was %v within %v", m, patience)
		case wasReached && !isClosedWithin(ended[m], waitTimeout):
			return fmt.Errorf("a backend that was left %v was not terminated within %v", m, waitTimeout)
		}
	}

	return nil
}

func isClosedWithin(c <-chan struct{}, limit time.Duration) bool {
	select {
	case <-c:
		return true
	case <-time.After(limit):
		return false
	}
}

// conversation follows the requests of one connection.
type conversation struct {
	isTakeover bool
	isForeign  bool // the transaction is not on a record: a starting process checks for a pooler
}

// momentOf returns the moment at which a request is sent, if it is one of them.
func (c *conversation) momentOf(request []byte) (_ moment, is bool) {
	const copyData = 'd'

	switch {
	case bytes.Contains(request, []byte("\x00\x00\x00\x021s")): // a takeover's lock_timeout, as a parameter
		c.isTakeover = true
	case bytes.Contains(request, []byte("begin\x00")):
		c.isForeign = true
	case bytes.Contains(request, []byte("rollback\x00")):
		*c = conversation{}
	case request[0] == copyData:
		return inCopy, true
	case isCommit(request):
		was := *c
		*c = conversation{}
		if was.isTakeover {
			return inTakeover, true
		}
		return beforeCommit, !was.isForeign
	}

	return 0, false
}

func isCommit(request []byte) bool {
	const simpleQuery = 'Q'
	return request[0] == simpleQuery && bytes.HasSuffix(request, []byte("commit\x00"))
}

func breakCommits(t *testing.T) (b *commitBreaker, address string) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	b = &commitBreaker{}
	b.connections.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			b.connections.Go(func() { b.forward(t.Context(), client) })
		}
	})
	t.Cleanup(func() { // The consumers have ended, and with them all connections.
		_ = listener.Close()
		b.connections.Wait()
	})
	return b, listener.Addr().String()
}

func (b *commitBreaker) forward(ctx context.Context, client net.Conn) {
	defer func() { _ = client.Close() }()
	to, err := net.ResolveTCPAddr("tcp", *b.target.Load())
	if err != nil {
		return
	}
	server, err := net.DialTCP("tcp", nil, to)
	if err != nil {
		return // Postgres has crashed.
	}
	answered := make(chan struct{})
	defer func() {
		_ = server.CloseWrite() // Postgres still executes what it has received.
		<-answered
		_ = server.Close()
	}()
	b.connections.Go(func() {
		defer close(answered)
		_, _ = io.Copy(client, server)
		_ = client.Close()
		_, _ = io.Copy(io.Discard, server)
	})

	var seen conversation
	for request := make([]byte, 64<<10); ; {
		n, err := client.Read(request)
		if err != nil {
			return
		}

		if m, is := seen.momentOf(request[:n]); is {
			if ended := b.abandonAt[m].Swap(nil); ended != nil {
				b.halfOpen[m].Add(1)
				_ = client.Close()
				select {
				case <-answered: // Postgres has closed the connection.
					close(*ended)
				case <-ctx.Done():
				}
				return
			}
		}

		if isCommit(request[:n]) {
			b.commits.Add(1)
			switch dice := rand.IntN(1000); {
			case dice < 20: // The answer is lost.
				b.lostResponses.Add(1)
				_ = client.Close()
				_, _ = server.Write(request[:n])
				return
			case dice < 25: // The COMMIT is lost.
				b.lostCommits.Add(1)
				return
			case dice < 28: // The COMMIT arrives long after the client has given up.
				b.lateCommits.Add(1)
				_ = client.Close()
				<-time.After(rand.N(maxDelay))
				_, _ = server.Write(request[:n])
				return
			}
		}
		if _, err := server.Write(request[:n]); err != nil {
			return
		}
	}
}

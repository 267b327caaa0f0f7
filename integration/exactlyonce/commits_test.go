//go:build integration

package exactlyonce_test

import (
	"bytes"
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
// whether the COMMIT was applied.
type commitBreaker struct {
	target      atomic.Pointer[string] // of new connections
	connections sync.WaitGroup

	commits, lostAnswers, lostCommits, lateCommits atomic.Int64
}

// maxDelay is longer than the 5 s after which the next run aborts an idle transaction, so only some late COMMITs
// succeed.
const maxDelay = 9 * time.Second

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
			b.connections.Go(func() { b.forward(client) })
		}
	})
	t.Cleanup(func() { // The consumers have ended, and with them all connections.
		_ = listener.Close()
		b.connections.Wait()
	})
	return b, listener.Addr().String()
}

func (b *commitBreaker) forward(client net.Conn) {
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
	for request := make([]byte, 64<<10); ; {
		n, err := client.Read(request)
		if err != nil {
			return
		}
		if bytes.Contains(request[:n], []byte("commit\x00")) {
			b.commits.Add(1)
			switch dice := rand.IntN(1000); {
			case dice < 20: // The answer is lost.
				b.lostAnswers.Add(1)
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

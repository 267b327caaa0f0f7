package lease

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/tenure-go/tenure/internal/retry"
)

const (
	// A request is copied if it has taken copyFactor times as long as expected, and at least minCopyDelay.
	minCopyDelay = 250 * time.Millisecond
	copyFactor   = 8

	// hedgeCopies is the number of copies. One of them reaches a healthy node even if two of five hang.
	hedgeCopies = 3
)

// latency is how long etcd took for the latest read or grant. Both wait behind the writes of all clients, so it tells a
// hung node from a slow cluster. In the first case, one request takes far longer than the previous one, and a copy gets
// a quick response. In the second, all are slow, and copies would only add to the load (decision 113).
type latency struct{ nanoseconds atomic.Int64 }

func (l *latency) observe(took time.Duration) { l.nanoseconds.Store(int64(took)) }

// copyDelay returns how long to wait for a response before sending copies.
func (l *latency) copyDelay() time.Duration {
	return max(minCopyDelay, copyFactor*time.Duration(l.nanoseconds.Load()))
}

// hedge sends a request, and copies of it if there is no response within delay. It returns the request's result, or
// that of a copy that succeeds first, and how long that one took. It cancels the others, and waits for them.
//
// The copies are sent together, because the client uses its connections round-robin for all requests of the process.
// Suppose that one of three nodes hangs, and the process writes two checkpoints between one copy and the next. Every
// copy would then go to that node. Consecutive requests go to different ones.
func hedge[T any](
	ctx context.Context, delay time.Duration, send func(ctx context.Context, isCopy bool) (T, error),
) (response T, took time.Duration, err error) {
	var sending sync.WaitGroup
	defer sending.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	var first sync.Once
	try := func(isCopy bool) {
		sent := time.Now()
		received, failure := send(ctx, isCopy)

		// A copy may reach a node that has no leader, while the request is merely slow, and will succeed.
		if isCopy && failure != nil {
			return
		}

		first.Do(func() {
			response = received
			took = time.Since(sent)
			err = failure
			cancel()
		})
	}

	sending.Go(func() {
		if retry.Sleep(ctx, delay) != nil {
			return
		}

		for range hedgeCopies {
			sending.Go(func() { try(true) })
		}
	})

	try(false)

	return response, took, err
}

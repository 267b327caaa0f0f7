package balancer

import (
	"context"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// maxLagCalls is the number of concurrent calls of Lag, not counting overdue ones.
	maxLagCalls = 8

	// A call is overdue after a third of the lag interval, and twice as long as the slowest one that has succeeded.
	overdueLagFraction = 3
	overdueLagFactor   = 2
)

// lagCall is how a run's latest call of Lag has ended. Only the current round uses it.
type lagCall struct {
	took     time.Duration // zero unless it succeeded
	failedAt time.Time     // zero unless it failed
}

// lagRound calls Lag once for each run.
//
// If one of several brokers does not answer, the calls for its partitions end up with all slots, and hide the lag of
// the others. So an overdue call gives up its slot. But a source that is slow or down as a whole must not get more
// calls, because handlers may need its connections. So that takes proof that the source answers others much faster.
type lagRound struct {
	interval time.Duration
	slots    chan struct{}

	mu           sync.Mutex
	slowest      time.Duration // of the successful calls in this round and the last
	hasSucceeded bool          // in this round
}

// callLags calls Lag for each run, and passes the result of each call to report.
func (e *env) callLags(ctx context.Context, runs []*handlerRun, report func(error)) error {
	round := &lagRound{interval: e.timing.lag, slots: make(chan struct{}, maxLagCalls)}
	for _, r := range runs {
		round.slowest = max(round.slowest, r.lagCall.took)
	}

	// A round ends early if its calls keep failing. So those that have failed come last, and take turns.
	runs = slices.SortedStableFunc(slices.Values(runs), func(a, b *handlerRun) int {
		return a.lagCall.failedAt.Compare(b.lagCall.failedAt)
	})

	var calls errgroup.Group
	for _, r := range runs {
		release := round.acquire()
		calls.Go(func() error {
			defer release()

			err := round.call(ctx, r)
			report(err)

			return err
		})
	}

	return calls.Wait() //nolint:wrapcheck // The caller only logs the error.
}

// acquire waits for a slot, which is free again after release, or when the call is overdue.
func (l *lagRound) acquire() (release func()) {
	l.slots <- struct{}{}
	free := sync.OnceFunc(func() { <-l.slots })

	l.mu.Lock()
	defer l.mu.Unlock()

	acquired := time.Now()
	overdue := time.AfterFunc(l.overdueAfter(), func() {
		l.mu.Lock()
		defer l.mu.Unlock()

		// A slower call may have succeeded meanwhile.
		if l.hasSucceeded && time.Since(acquired) >= l.overdueAfter() {
			free()
		}
	})

	return func() {
		overdue.Stop()
		free()
	}
}

// overdueAfter returns how long a call keeps its slot. The caller must hold the mutex.
func (l *lagRound) overdueAfter() time.Duration {
	return max(l.interval/overdueLagFraction, overdueLagFactor*l.slowest)
}

func (l *lagRound) call(ctx context.Context, r *handlerRun) error {
	// If Lag ignores its context, each remaining call would wait for its own timeout, and the last figures would stay
	// published until all of them have.
	if ctx.Err() != nil {
		r.lag.Store(unknownLag)
		return context.Cause(ctx)
	}

	began := time.Now()
	if err := r.updateLag(ctx); err != nil {
		r.lagCall = lagCall{failedAt: time.Now()}
		return err
	}

	r.lagCall = lagCall{took: time.Since(began)}

	l.mu.Lock()
	defer l.mu.Unlock()

	l.slowest = max(l.slowest, r.lagCall.took)
	l.hasSucceeded = true

	return nil
}

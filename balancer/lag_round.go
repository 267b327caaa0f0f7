package balancer

import (
	"cmp"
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

// lagCall is how a partition's latest call of Lag has ended.
type lagCall struct {
	took     time.Duration // zero unless it succeeded
	failedAt time.Time     // zero unless it failed
}

// lagCalls holds the latest call by partition. It outlasts the runs, because a dead broker also restarts its handlers.
type lagCalls map[string]*lagCall

// of returns the entries for exactly these runs.
func (before lagCalls) of(runs []*handlerRun) lagCalls {
	after := make(lagCalls, len(runs))
	for _, r := range runs {
		after[r.ID()] = cmp.Or(before[r.ID()], new(lagCall))
	}

	return after
}

// lagRound calls Lag once for each run.
//
// If one of several brokers does not answer, the calls for its partitions end up with all slots, and hide the lag of
// the others. So an overdue call gives up its slot. But a source that is slow or down as a whole must not get more
// calls, because handlers may need its connections. So that takes proof that the source answers others much faster.
// If only some partitions become slow, each looks dead once, so the source gets one burst of more than maxLagCalls.
type lagRound struct {
	interval time.Duration
	slots    chan struct{}

	mu           sync.Mutex
	slowest      time.Duration // of the successful calls in this round and the last
	hasSucceeded bool          // in this round
}

// callLags calls Lag for each run, and passes the result of each call to report.
func (e *env) callLags(ctx context.Context, runs []*handlerRun, latest lagCalls, report func(error)) error {
	round := &lagRound{interval: e.timing.lag, slots: make(chan struct{}, maxLagCalls)}
	for _, call := range latest {
		round.slowest = max(round.slowest, call.took)
	}

	// A round ends early if its calls keep failing. So those that have failed come last, and take turns.
	runs = slices.SortedStableFunc(slices.Values(runs), func(a, b *handlerRun) int {
		return latest[a.ID()].failedAt.Compare(latest[b.ID()].failedAt)
	})

	var calls errgroup.Group
	for _, r := range runs {
		last := latest[r.ID()]
		release := round.acquire(last)
		calls.Go(func() error {
			defer release()

			err := round.call(ctx, r, last)
			report(err)

			return err
		})
	}

	return calls.Wait() //nolint:wrapcheck // The caller only logs the error.
}

// acquire waits for a slot, which is free again after release, or when the call is overdue.
func (l *lagRound) acquire(last *lagCall) (release func()) {
	l.slots <- struct{}{}
	free := sync.OnceFunc(func() { <-l.slots })

	// Only others that have failed wait behind this call. If they time out because the source is overloaded, more calls
	// would keep it so.
	if !last.failedAt.IsZero() {
		return free
	}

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
//
// If healthy calls take over half the interval, none is overdue within its round. That round then finds no more dead
// partitions than it has slots.
func (l *lagRound) overdueAfter() time.Duration {
	return max(l.interval/overdueLagFraction, overdueLagFactor*l.slowest)
}

func (l *lagRound) call(ctx context.Context, r *handlerRun, last *lagCall) error {
	// If Lag ignores its context, each remaining call would wait for its own timeout, and the last figures would stay
	// published until all of them have.
	if ctx.Err() != nil {
		r.lag.Store(unknownLag)
		return context.Cause(ctx)
	}

	began := time.Now()
	if err := r.updateLag(ctx); err != nil {
		*last = lagCall{failedAt: time.Now()}
		return err
	}

	*last = lagCall{took: time.Since(began)}

	l.mu.Lock()
	defer l.mu.Unlock()

	l.slowest = max(l.slowest, last.took)
	l.hasSucceeded = true

	return nil
}

package balancer

import (
	"context"
	"fmt"
	"time"

	"github.com/tenure-go/tenure/lease"
)

// trust is a period in which the lease can be trusted for long enough to handle events. Its context is canceled one
// stop timeout before the lease term stops being trusted, so a handler that respects its context has returned by then.
// If the lease is renewed in between, a new period starts.
type trust struct {
	term        *lease.Term
	remaining   func() time.Duration // how long the term can be trusted
	stopTimeout time.Duration        // how long a handler has to return

	ctx context.Context // canceled with ErrTrustEnded
	end context.CancelCauseFunc

	termCtx context.Context // canceled when the term is over
}

// The stop timeout is TTL/stopTimeoutPart, but at least the time that a process needs to react.
const (
	stopTimeoutPart    = 10
	minimumStopTimeout = 200 * time.Millisecond
)

func stopTimeout(ttl time.Duration) time.Duration {
	return max(ttl/stopTimeoutPart, minimumStopTimeout)
}

// lapsed reports whether the period is over. It checks the clock, because timers fire late after a suspend.
func (t *trust) lapsed() bool { return t.remaining() <= t.stopTimeout }

// err returns [ErrTrustEnded] if the trust has lapsed.
func (t *trust) err() error {
	if t.lapsed() {
		return ErrTrustEnded
	}

	return nil
}

// followTrust calls begun and ended for each period of trust, until ctx is canceled or the keeper is closed. It returns
// the reason.
func followTrust(ctx context.Context, keeper *lease.Keeper, begun, ended func(*trust)) error {
	for {
		term, err := keeper.Term(ctx)
		if err != nil {
			return fmt.Errorf("waiting for a lease: %w", err)
		}

		followTerm(ctx, term, begun, ended)
	}
}

func followTerm(ctx context.Context, term *lease.Term, begun, ended func(*trust)) {
	termCtx, endTerm := context.WithCancelCause(ctx)
	defer endTerm(ErrTrustEnded)

	timeout := stopTimeout(term.TTL())
	for {
		// Require twice the stop timeout, so that handlers are not started for a period that ends immediately.
		wait := func() time.Duration { return min(2*timeout-term.Remaining(), timeout/4) }
		if !sleepInTerm(ctx, term, wait) {
			return
		}

		t := &trust{term: term, remaining: term.Remaining, stopTimeout: timeout, termCtx: termCtx}
		t.ctx, t.end = context.WithCancelCause(termCtx) //nolint:fatcontext // The contexts are not nested.
		begun(t)
		lasts := sleepInTerm(ctx, term, func() time.Duration { return term.Remaining() - timeout })
		t.end(ErrTrustEnded)
		ended(t)
		if !lasts {
			return
		}
	}
}

// sleepInTerm sleeps until wait returns 0 or less. It returns false if the term is over or ctx is canceled first.
func sleepInTerm(ctx context.Context, term *lease.Term, wait func() time.Duration) bool {
	for term.Err() == nil {
		left := wait()
		if left <= 0 {
			return true
		}

		select {
		case <-time.After(left):
		case <-term.Done():
		case <-ctx.Done():
			return false
		}
	}

	return false
}

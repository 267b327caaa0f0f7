package balancer

import (
	"context"
	"fmt"
	"time"

	"github.com/tenure-go/tenure/lease"
)

// trust is a period in which the lease can be trusted for long enough to handle events. Its context ends a stop timeout
// before the trust in the lease term does, so that a handler that respects its context has returned by then. If the
// lease is renewed after that but before the term ends, another period begins.
type trust struct {
	term      *lease.Term
	remaining func() time.Duration // how long the term can be trusted
	grace     time.Duration        // the stop timeout: how long a handler has to return

	ctx context.Context // ends with ErrTrustEnded
	end context.CancelCauseFunc

	termCtx context.Context // ends with the term
}

// The stop timeout is TTL/stopTimeoutPart, but at least the time that a process needs to react.
const (
	stopTimeoutPart    = 10
	minimumStopTimeout = 200 * time.Millisecond
)

func stopTimeout(ttl time.Duration) time.Duration {
	return max(ttl/stopTimeoutPart, minimumStopTimeout)
}

// lapsed checks the clock, because timers fire late after the process was suspended.
func (t *trust) lapsed() bool { return t.remaining() <= t.grace }

// err returns [ErrTrustEnded] if the trust has lapsed.
func (t *trust) err() error {
	if t.lapsed() {
		return ErrTrustEnded
	}
	return nil
}

// followTrust calls begun and ended for each period of trust, until ctx ends or the keeper closes. It returns the
// reason.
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
	grace := stopTimeout(term.TTL())
	for {
		// Require twice the grace, so that handlers are not started for a period that ends at once.
		wait := func() time.Duration { return min(2*grace-term.Remaining(), grace/4) }
		if !pass(ctx, term, wait) {
			return
		}
		t := &trust{term: term, remaining: term.Remaining, grace: grace, termCtx: termCtx}
		t.ctx, t.end = context.WithCancelCause(termCtx) //nolint:fatcontext // The contexts are not nested.
		begun(t)
		lasts := pass(ctx, term, func() time.Duration { return term.Remaining() - grace })
		t.end(ErrTrustEnded)
		ended(t)
		if !lasts {
			return
		}
	}
}

// pass waits until wait returns 0 or less. It returns false if the term or ctx ends first.
func pass(ctx context.Context, term *lease.Term, wait func() time.Duration) bool {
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

package balancer

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/internal/defaults"
	"github.com/tenure-go/tenure/lease"
)

// trust is a period in which the lease can be trusted for long enough to handle events. Its context is canceled one
// stop timeout before the lease term stops being trusted, so a handler that respects its context has returned by then.
// If the lease is renewed in between, a new period starts.
type trust struct {
	term        *lease.Term
	remaining   func() time.Duration // how long the term can be trusted
	stopTimeout time.Duration        // how long a handler has to return

	// ctx is the parent of the handlers' contexts. It is canceled with ErrTrustEnded when the period is over.
	ctx context.Context
	end context.CancelCauseFunc

	// termCtx is the parent of ctx, and the context of the member's requests. It is canceled only when the term is over,
	// so a claim or a last checkpoint that is in flight survives a late renewal.
	termCtx context.Context
}

func stopTimeout(ttl time.Duration) time.Duration { return defaults.StopTimeout(ttl) }

// isExpired reports whether the period is over. It checks the clock, because timers fire late after a suspend.
func (t *trust) isExpired() bool { return t.remaining() <= t.stopTimeout }

// err returns [ErrTrustEnded] if the period is over.
func (t *trust) err() error {
	if t.isExpired() {
		return ErrTrustEnded
	}

	return nil
}

// followTrust tells the loop when each period of trust begins and ends, until ctx is canceled or the keeper is closed.
// It returns the reason.
func followTrust(ctx context.Context, e *env, to *loop) error {
	// If closing the keeper has timed out, a term may outlast ctx, and Term would return it again.
	for ctx.Err() == nil {
		term, err := e.records.Session.Keeper.Term(ctx)
		if err != nil {
			return fmt.Errorf("waiting for a lease: %w", err)
		}

		// Other members must wait for our handlers, even if a former leader of etcd revokes this lease.
		term.UseHoldover(func(second clientv3.LeaseID) []clientv3.Op {
			return e.records.PutHoldover(e.group, e.options.OwnerID, term.ID(), second)
		})

		followTerm(ctx, term, to)
	}

	return context.Cause(ctx)
}

// followTerm reports the periods of trust within one term.
func followTerm(ctx context.Context, term *lease.Term, to *loop) {
	termCtx, endTerm := context.WithCancelCause(ctx)
	defer endTerm(ErrTrustEnded)

	timeout := stopTimeout(term.TTL())
	for {
		// With little more than a stop timeout left, handlers would be canceled right after their start. So wait for
		// twice that. A renewal sends no signal, so poll.
		wait := func() time.Duration { return min(2*timeout-term.Remaining(), timeout/4) }
		if !sleepInTerm(ctx, term, wait) {
			return
		}

		t := &trust{term: term, remaining: term.Remaining, stopTimeout: timeout, termCtx: termCtx}
		t.ctx, t.end = context.WithCancelCause(termCtx) //nolint:fatcontext // The contexts are not nested.
		to.Post(trustBeganMsg{trust: t})

		// The handlers are canceled here and not in the loop, which may be busy or stuck.
		termLasts := sleepInTerm(ctx, term, func() time.Duration { return term.Remaining() - timeout })
		t.end(ErrTrustEnded)
		to.Post(trustEndedMsg{trust: t})

		if !termLasts {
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

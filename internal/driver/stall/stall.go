// Package stall applies Options.StallLimit to calls of user code, and notices calls that ignore their context.
//
// Go cannot stop a goroutine, so there are three steps, each of which costs more than the one before:
//
//  1. At the limit, the call's context is canceled. That ends only this call.
//  2. If it is still running [Grace] later, its partition is restarted or given to another member.
//  3. If it is still running a minute after that, the liveness probe asks for a restart of the process.
package stall

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/tenure-go/tenure/internal/retry"
)

// ErrStalled is exported as balancer.ErrStalled.
var ErrStalled = errors.New("the handler made no progress within the stall limit")

// Grace is how long a call may outlast its deadline before its run is aborted.
const Grace = 5 * time.Second

// LedgerLimit returns the limit for a ledger's own work, given that for user code. 0 means none. A takeover waits 5 s
// for a dead owner's transaction before it terminates that, so with a shorter limit it would never get there.
func LedgerLimit(limit time.Duration) time.Duration {
	if limit == 0 {
		return 0
	}

	return max(limit, time.Minute)
}

// Call calls f with a deadline, unless limit is 0. If f returns after its deadline, the result is that of [Late]. If it
// has not returned [Grace] later, overdue is called in another goroutine, and Call waits for that too.
func Call(ctx context.Context, limit time.Duration, overdue func(), f func(ctx context.Context) error) error {
	if limit == 0 {
		return f(ctx)
	}

	limited, cancel := context.WithTimeoutCause(ctx, limit, ErrStalled)
	defer cancel()

	// A call that ctx has canceled is not to blame, however long it takes.
	isLate := func() bool { return errors.Is(context.Cause(limited), ErrStalled) }

	// The grace has a timer of its own. If the process is suspended for longer than both, f still gets all of it. [After]
	// would do the same, but doubles the cost of each call.
	returned := make(chan struct{})
	watchdog := time.AfterFunc(limit, func() {
		select {
		case <-returned:
		case <-time.After(Grace):
			if isLate() {
				overdue()
			}

			<-returned
		}
	})

	defer func() {
		if !watchdog.Stop() {
			returned <- struct{}{}
		}
	}()

	err := f(Checked(limited, ctx))
	if isLate() {
		return Late(err)
	}

	return err
}

// Late returns the error of a call that has returned err after its deadline. It wraps [ErrStalled], and has the class
// of err. Even nil is a failure, because a function whose context is canceled may return it with its work half done.
func Late(err error) error {
	switch {
	case err == nil:
		return ErrStalled
	case errors.Is(err, ErrStalled):
		return err
	}

	return retry.WithClassOf(fmt.Errorf("%w: %w", ErrStalled, err), err)
}

// Checked returns a context like derived, whose Err also asks parent. The Err of a run's context reads the trust clock,
// so it reports a lost ownership right after a pause, before any timer has fired (G2). A derived context's would not.
// derived must be a descendant of parent.
func Checked(derived, parent context.Context) context.Context {
	return checkedContext{Context: derived, parent: parent}
}

type checkedContext struct {
	context.Context

	parent context.Context
}

func (c checkedContext) Err() error {
	// If parent finds that trust has ended, it cancels itself, and with that the derived context.
	//
	// Another goroutine may be in the middle of that, and have reached only a sibling. If we returned nil then, a Loop
	// would take its closed receiver for a drain, and save a snapshot after an event whose skip was refused.
	if c.parent.Err() != nil {
		<-c.Done()
	}

	return c.Context.Err()
}

// After calls f once ctx has been canceled for the given time, unless stop is called first. stop waits for f.
func After(ctx context.Context, delay time.Duration, f func()) (stop func()) {
	stopped := make(chan struct{})
	done := make(chan struct{})

	unregister := context.AfterFunc(ctx, func() {
		defer close(done)

		select {
		case <-time.After(delay):
			f()
		case <-stopped:
		}
	})

	return func() {
		// If unregister succeeds, ctx was not canceled, and no goroutine has started.
		if !unregister() {
			close(stopped)
			<-done
		}
	}
}

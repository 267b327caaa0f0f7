package job

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/driver/stall"
)

var errGoexit = errors.New("the handler called runtime.Goexit")

// call calls the handler once. If ownership ends meanwhile, it returns the cause, whatever the handler returned. The
// stall limit is left to step, because it differs between handlers.
func (r *partRun) call(step stepFunc, part Part) (to tenure.Position, done bool, err error) {
	owned := r.run.Owned

	// The call gets the ownership's context, which a drain does not cancel. Its Err also checks the clock, so no call
	// starts after a pause in which the lease has expired.
	if owned.Err() != nil {
		return to, false, context.Cause(owned)
	}

	began := time.Now()
	err = r.watch(goCall(func() (err error) {
		to, done, err = step(owned, part, r.position())
		return err
	}))

	// A loop that stops because its context is canceled may well return nil. If that counted, the part would be done
	// with half of its work missing.
	if owned.Err() != nil {
		return tenure.Position{}, false, context.Cause(owned)
	}

	r.job.calls.Observe(time.Since(began).Seconds())
	return to, done, err
}

// stepWithDeadline is the [stepFunc] of [Whole] and [Steps].
func (r *partRun) stepWithDeadline(
	ctx context.Context, part Part, from tenure.Position,
) (to tenure.Position, done bool, err error) {
	err = stall.Call(ctx, r.job.options.StallLimit, r.abortStalled, func(ctx context.Context) (err error) {
		to, done, err = r.job.handler.step(ctx, part, from)
		return err
	})

	return to, done, err
}

// abortStalled ends the run because a call ignores that the stall limit has canceled it.
func (r *partRun) abortStalled() { r.run.Abort(stall.ErrStalled) }

// goCall runs user code in a goroutine, and sends its error on the returned channel. A panic is converted to an error.
func goCall(f func() error) <-chan error {
	result := make(chan error, 1)
	go func() {
		// If f calls runtime.Goexit, as t.Fatal does, it neither returns nor panics, and err keeps this value.
		err := errGoexit
		defer func() {
			if panicked := recover(); panicked != nil {
				err = fmt.Errorf("the handler panicked: %v\n%s", panicked, debug.Stack())
			}

			result <- err
		}()

		err = f()
	}()

	return result
}

// watch waits for the result of a call, while the member times it. That restarts whenever the call marks a new position
// or stores a checkpoint.
func (r *partRun) watch(result <-chan error) error {
	end := r.run.Time(driver.Timed{Began: time.Now()})

	for {
		select {
		case err := <-result:
			end()
			return err
		case <-r.progressed:
			end()
			end = r.run.Time(driver.Timed{Began: time.Now()})
		}
	}
}

// report updates the member's view of the part's failures.
func (r *partRun) report(next driver.FailureReport) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if isFailing(r.lastReport) || isFailing(next) {
		r.run.Report(next)
	}

	r.lastReport = next
}

// isFailing reports whether a report differs from that of a healthy part.
func isFailing(report driver.FailureReport) bool {
	return report.Failures > 0 || !report.RetryAt.IsZero()
}

// reported returns the latest report.
func (r *partRun) reported() driver.FailureReport {
	r.mu.Lock()
	defer r.mu.Unlock()

	return r.lastReport
}

// position returns the part's latest position, whether or not it is stored yet.
func (r *partRun) position() tenure.Position {
	r.mu.Lock()
	defer r.mu.Unlock()

	return r.at
}

// progress returns the content of the part's next checkpoint.
func (r *partRun) progress() driver.Progress { return r.job.progressAt(r.position()) }

// hasLeftStart reports whether the part has made progress during this ownership.
func (r *partRun) hasLeftStart() bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	return r.leftStart
}

// succeeded records that the part has made progress, which gives it fresh attempts.
func (r *partRun) succeeded(at tenure.Position) {
	r.mu.Lock()
	r.at = at
	r.leftStart = true
	r.hasProgressed = true
	r.failures = 0

	// The lock is still held. Otherwise two concurrent calls could leave one position in r.at, and the other with the
	// member.
	r.run.Mark(func() driver.Progress { return r.job.progressAt(at) })
	r.run.Succeeded()
	r.mu.Unlock()

	r.report(driver.FailureReport{})
}

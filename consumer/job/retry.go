package job

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/redact"
	"github.com/tenure-go/tenure/internal/retry"
	"github.com/tenure-go/tenure/internal/shell"
)

// What happens to a part next depends only on its record in etcd (groups.Attempts). So the same rules apply whether the
// last call failed in this run, stalled in an earlier one, or died with another process.

// isolateAfter is the number of crashes after which a part runs in isolation.
const isolateAfter = 2

// parkFrom is the shortest requested delay during which another part takes the waiting one's place. With short ones,
// a rate limit would make the process take all parts, and retry each of them.
const parkFrom = 10 * time.Second

// setAsideFrom is the failure in a row from which another part takes the failing one's place. Parts stay with their
// process. If the first failure were enough, an error of a few seconds would make it hoard five parts for each slot.
const setAsideFrom = 4

func (r *partRun) knownAttempts() groups.Attempts {
	r.mu.Lock()
	defer r.mu.Unlock()

	return r.attempts
}

func (r *partRun) setAttempts(attempts groups.Attempts) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.attempts = attempts
}

// attemptsAfter returns the record for an attempt that has ended with err, which is nil after a drain.
func (r *partRun) attemptsAfter(before groups.Attempts, err error) groups.Attempts {
	r.mu.Lock()

	// Progress gives the part fresh attempts, so only what has happened since then counts.
	if r.hasProgressed {
		before = groups.Attempts{}
		r.delays.Reset()
	}

	r.hasProgressed = false
	earlierFailures := r.failures
	r.mu.Unlock()

	before.WaitsFor = ""

	// A call that was canceled by the drain timeout or by the loss of the partition has not failed.
	isCanceled := r.run.Owned.Err() != nil && !errors.Is(err, balancer.ErrStalled)
	if err == nil || isCanceled {
		return before
	}

	class, delay := retry.ClassOf(err)
	after := groups.Attempts{
		Count:     before.Count,
		Crashes:   before.Crashes,
		Error:     errorText(err),
		Permanent: class == retry.Permanent,
	}

	if class != retry.Transient {
		after.Count++
	}

	if delay > 0 {
		after.RetryAt = time.Now().Add(delay).UTC()
	}

	// The run counts transient failures too, and the record those of earlier runs.
	keepsFailing := max(earlierFailures+1, after.Count) >= setAsideFrom

	switch {
	case delay >= parkFrom:
		after.WaitsFor = groups.WaitDelay
	case delay == 0 && keepsFailing && !r.isExhausted(after):
		after.WaitsFor = groups.WaitBackoff
	}

	return after
}

// failed logs and reports a failed attempt, and waits for the backoff.
func (r *partRun) failed(ctx context.Context, err error) {
	r.mu.Lock()
	r.failures++
	failures := r.failures
	attempts := r.attempts
	r.mu.Unlock()

	// A requested delay must not block a rollout. The excuse lasts through the retry: otherwise parts with short delays
	// might never all have one at the same time.
	class, delay := retry.ClassOf(err)
	r.run.SetExcused(delay > 0)

	// A transient error is retried without limit. "failures: 7, max_attempts: 3" would suggest otherwise.
	log := r.log.With(zap.Int("failures", failures), zap.Error(err))
	if class != retry.Transient {
		log = log.With(zap.Int("attempts", attempts.Count), zap.Int("max_attempts", r.job.options.MaxAttempts))
	}

	switch {
	case ctx.Err() != nil:
		log.Error("part failed while draining")
		return
	case r.isExhausted(attempts):
		log.Error("part failed")
		r.report(driver.FailureReport{Failures: failures, Err: err})
		return
	}

	// A delay that the handler has requested replaces the backoff. It is in the record, so awaitAttempt waits for it.
	var pause time.Duration
	if delay == 0 {
		pause = r.delays.Next()
	}

	log.Error("part failed", zap.Duration("retry_in", max(delay, pause)))
	r.job.outcomes.WithLabelValues(partRetried).Inc()

	r.report(driver.FailureReport{Failures: failures, Err: err, RetryAt: attempts.RetryAt})
	_ = retry.Sleep(ctx, pause) // awaitAttempt notices a drain.
}

// awaitAttempt waits until the part's next attempt is due. It returns false if ctx is canceled first.
func (r *partRun) awaitAttempt(ctx context.Context) bool {
	// If the request that ends the previous attempt is still pending, perhaps from an earlier ownership, the record says
	// that the attempt is running. Beginning the next one now would count it as a crash.
	if !r.job.endings.await(ctx, r.part.ID) || ctx.Err() != nil {
		return false
	}

	attempts := r.knownAttempts()
	if r.isExhausted(attempts) {
		r.failPermanently(ctx, lastError(attempts))

		// An operator may have retried the part, which deletes the record. So the next attempt expects none. If the record is
		// still there, that attempt only reads it, and the part ends up here again.
		r.setAttempts(groups.Attempts{})
		return ctx.Err() == nil
	}

	r.awaitDelay(ctx, attempts.RetryAt)
	return ctx.Err() == nil
}

// awaitDelay waits until the time that the handler has requested, or until ctx is canceled.
func (r *partRun) awaitDelay(ctx context.Context, retryAt time.Time) {
	wait := time.Until(retryAt)
	if wait <= 0 {
		return
	}

	// If an earlier run was asked for the delay, an operator would otherwise see a part that runs for hours, and the
	// process would not be ready for as long.
	if r.reported().Failures == 0 {
		r.run.SetExcused(true)
		r.log.Info("part waits for a delay from an earlier attempt", zap.Duration("retry_in", wait))
		r.report(driver.FailureReport{RetryAt: retryAt})
		defer r.report(driver.FailureReport{})
	}

	_ = retry.Sleep(ctx, wait)
}

func (r *partRun) isExhausted(attempts groups.Attempts) bool {
	return attempts.Permanent || attempts.Count >= r.job.options.MaxAttempts
}

// needsIsolation reports whether the part's next call must be the only one in this process.
//
// A crash counts against all parts that were running in the process. In isolation they complete, and only the real
// cause crashes again. So no part may lose its last attempt to the second crash of another.
func (r *partRun) needsIsolation(attempts groups.Attempts) bool {
	isLast := attempts.Count+1 == r.job.options.MaxAttempts
	isLastAfterCrash := isLast && attempts.Crashes > 0

	return attempts.Crashes >= isolateAfter || isLastAfterCrash
}

// lastError describes how a part's attempts have failed.
func lastError(attempts groups.Attempts) string {
	crashes := fmt.Sprintf("the process died in %d of %d attempts", attempts.Crashes, attempts.Count)

	switch {
	case attempts.Crashes == 0:
		return attempts.Error
	case attempts.Error == "":
		return crashes
	}

	return crashes + ", and the last error was: " + attempts.Error
}

// errorText returns the text of an error for a record.
func errorText(err error) string { return shell.DropTruncated(redact.Short(err.Error(), maxErrorText)) }

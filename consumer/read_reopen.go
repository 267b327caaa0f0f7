package consumer

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/retry"
)

const (
	// reportedReadFailures is the number of consecutive failures of a stream from which on they are reported.
	reportedReadFailures = 5

	// steadyAfter is how long an attempt must last to end a series of failures.
	steadyAfter = time.Minute
)

// readRetries spaces and reports the attempts to use a stream that fails. It is not safe for concurrent use.
type readRetries struct {
	partition *Partition
	report    func(driver.FailureReport)

	backoff  *retry.Backoff
	failures int       // since the last success
	began    time.Time // of the latest attempt, or zero

	isThrottled atomic.Bool // it is waiting as the stream has asked; any goroutine may read this
}

func newReadRetries(p *Partition, report func(driver.FailureReport)) *readRetries {
	return &readRetries{partition: p, report: report, backoff: retry.NewBackoff(100*time.Millisecond, 10*time.Second)}
}

// endsRun reports whether an error of the stream is one that another reader cannot fix.
func endsRun(p *Partition, err error) bool {
	class, _ := retry.ClassOf(err)
	isFinal := class == retry.Permanent || errors.Is(err, errPanic) || errors.Is(err, ErrTakenOver)

	return isFinal || pauseReason(p, err) != ""
}

// await counts a failure, and waits until the next attempt is due. It returns an error if there must be none.
func (r *readRetries) await(ctx context.Context, err error) error {
	if ctx.Err() != nil || endsRun(r.partition, err) {
		return err
	}

	// A proxy may close the connection of an idle partition every few minutes. Five of those are no outage.
	wasSteady := !r.began.IsZero() && time.Since(r.began) > steadyAfter
	if wasSteady && !errors.Is(err, errBlocked) {
		r.succeeded()
	}

	// A stream that requests a delay is being throttled, which is no failure.
	_, delay := retry.ClassOf(err)
	r.isThrottled.Store(delay > 0)
	defer r.isThrottled.Store(false)

	if delay == 0 {
		r.failures++
		delay = r.backoff.Next()

		if r.isReported() {
			r.report(driver.FailureReport{Failures: r.failures, Err: readError(err)})
		}
	}

	r.began = time.Now().Add(delay)
	r.partition.log.Warn("reading failed (will retry)", zap.Duration("retry_in", delay), zap.Error(err))
	return retry.Sleep(ctx, delay)
}

// whileThrottled makes a request, and repeats it for as long as the stream asks for a delay.
//
// A page takes up to four requests: the bounds, Open, Read, and the bounds again. If a delay started them over, an API
// that allows two requests a second would never deliver an event.
func (r *readRetries) whileThrottled(ctx context.Context, request func() error) error {
	for {
		err := request()
		if _, delay := retry.ClassOf(err); delay == 0 {
			return err
		}

		if err := r.await(ctx, err); err != nil {
			return err
		}
	}
}

func (r *readRetries) isReported() bool { return r.failures >= reportedReadFailures }

// succeeded ends a series of failures.
func (r *readRetries) succeeded() {
	if r.isReported() {
		r.report(driver.FailureReport{})
	}

	r.failures = 0
	r.backoff.Reset()
}

// beginAttempt withdraws the report unless end is called within a minute. After an outage, the reader of an idle
// partition may not return for hours, and the partition would be shown as failing all that time. If the stream has
// bounds, [filler.watchBounds] does that instead, because it can tell an idle reader from a blocked one.
func (r *readRetries) beginAttempt(hasBounds bool) (end func()) {
	r.began = time.Now()
	if !r.isReported() || hasBounds {
		return func() {}
	}

	timer := time.AfterFunc(steadyAfter, func() { r.report(driver.FailureReport{}) })
	return func() { timer.Stop() }
}

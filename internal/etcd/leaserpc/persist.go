package leaserpc

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
	"github.com/tenure-go/tenure/internal/retry"
)

// Timeouts of one attempt to grant or revoke. The timeout doubles with each attempt: early attempts fail over quickly
// from an unresponsive etcd node, and later ones give a slow node time to respond.
const (
	MinAttemptTimeout = time.Second
	MaxAttemptTimeout = 8 * time.Second
	latencyFactor     = 4
)

// Persist calls attempt until it succeeds, it fails with an error that is not retriable, or ctx is canceled. The
// timeout doubles with each attempt.
func Persist(
	ctx context.Context, wait *retry.Backoff, attempt func(context.Context) error, retriable func(error) bool,
) error {
	return PersistWithLatency(ctx, 0, wait, attempt, retriable)
}

// PersistWithLatency is Persist for a caller that has just measured etcd's latency. A busy etcd applies a write even if
// it has timed out, so an attempt whose timeout is too short only adds to the load.
func PersistWithLatency(
	ctx context.Context, latency time.Duration, wait *retry.Backoff, attempt func(context.Context) error,
	retriable func(error) bool,
) error {
	last := tenure.ErrUnreachable
	timeout := min(max(MinAttemptTimeout, latencyFactor*latency), MaxAttemptTimeout)

	for {
		bounded, cancel := context.WithTimeout(ctx, timeout)
		err := attempt(bounded)
		cancel()
		if err == nil {
			return nil
		}

		// An attempt that ctx has cut short only reports the cancellation. The previous error says more about etcd.
		if ctx.Err() == nil {
			last = err
			if !retriable(err) {
				return err
			}
		}

		if wait.Wait(ctx) != nil {
			return WithReason(ctx, last)
		}

		timeout = min(2*timeout, MaxAttemptTimeout)
	}
}

// RetriableAtStart reports whether to retry a request during startup. At that point, a rejected password is a
// configuration error. Later, it probably means that the password is being rotated.
func RetriableAtStart(err error) bool {
	return etcdrpc.IsTransient(err) && !etcdrpc.PasswordRefused(err)
}

// WithReason returns ctx's error, combined with the error that kept the operation from completing, if there is one.
func WithReason(ctx context.Context, reason error) error {
	if reason == nil {
		return ctx.Err()
	}

	reason = etcdrpc.Classify(reason)
	if errors.Is(reason, ctx.Err()) {
		return reason
	}

	return fmt.Errorf("%w: %w", ctx.Err(), reason)
}

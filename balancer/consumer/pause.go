package consumer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/retry"
)

// pauseCheckInterval is how often an owner that has paused its partition checks whether an operator has resumed it.
const pauseCheckInterval = 5 * time.Second

// errResetAcrossGenerations is the result of [filler.checkReset].
var errResetAcrossGenerations = errors.New("the checkpoint was reset to events that another generation's record has")

// pauseReason returns the reason for pausing the partition after an error, or "" if the error needs no operator. The
// reason is public, so it does not quote the error.
func (o *ownership[T]) pauseReason(err error) string {
	if truncated, ok := errors.AsType[*TruncatedError](err); ok {
		return fmt.Sprintf("the stream has gone back to sequence number %d or earlier, and reuses the later numbers. "+
			"With N as the last event that has survived, run: tenure checkpoint truncate '%s' '%s' --after N, and then resume",
			truncated.Last, o.group, o.partition.ID)
	}

	if errors.Is(err, errResetAcrossGenerations) {
		return fmt.Sprintf("the checkpoint was reset across a change of the stream's generation, so events may be applied "+
			"twice. Reset it to a later event, or accept that with: tenure checkpoint reset '%s' '%s' --to POSITION "+
			"--reapply, and then resume", o.group, o.partition.ID)
	}

	return ""
}

// pause pauses the partition. Failing would not do: a truncated stream soon grows past the checkpoint again, and the
// next attempt would find nothing wrong.
func (o *ownership[T]) pause(reason string, cause error) {
	// A drain does not cancel the request, because the next owner might not see what this one has seen. It fails only if
	// the ownership is lost, or if etcd refuses it. Then cause fails the partition like any other error.
	if err := o.run.Records().PauseOwned(o.owned, o.run.Ownership(), groups.Control{Reason: reason}); err != nil {
		loglimit.Off(o.log).Error("pausing the partition failed", zap.String("reason", reason), zap.Error(err))
		return
	}

	o.paused.Store(&cause)
	loglimit.Off(o.log).Error("partition paused, it needs an operator", zap.String("reason", reason), zap.Error(cause))
}

// awaitDrain waits until the planner takes a paused partition away, so that the pause does not count as a failure.
func (o *ownership[T]) awaitDrain(cause error) error {
	// If an operator resumes the partition before the planner has seen the pause, there will be no drain.
	for retry.Sleep(o.stopping, pauseCheckInterval) == nil {
		if o.isResumed(o.stopping) {
			return cause
		}
	}
	return nil
}

func (o *ownership[T]) isResumed(ctx context.Context) bool {
	isPaused, err := o.run.Records().IsPaused(ctx, o.group, o.partition.ID)
	return err == nil && !isPaused
}

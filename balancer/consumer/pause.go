package consumer

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/retry"
)

// pauseCheckInterval is how often an owner that has paused its partition checks whether an operator has resumed it.
const pauseCheckInterval = 5 * time.Second

// pauseReason returns the reason for pausing the partition after an error, or "" if the error needs no operator. The
// reason is public, so it does not quote the error.
func (o *ownership[T]) pauseReason(err error) string {
	if truncated, ok := errors.AsType[*TruncatedError](err); ok {
		return fmt.Sprintf("the stream has gone back to sequence number %d or earlier, and reuses the later numbers. "+
			"With N as the last event that has survived, or -1 if none has, run: "+
			"tenure checkpoint truncate '%s' '%s' --after N. "+
			"If a reset has put the checkpoint past the end, reset it again instead",
			truncated.Last, o.consumer.group, o.partition.ID)
	}

	overlap, ok := errors.AsType[*overlapError](err)
	if !ok {
		return ""
	}

	reset := fmt.Sprintf("tenure checkpoint reset '%s' '%s'", o.consumer.group, o.partition.ID)
	if overlap.isRecreated {
		return "the checkpoint was reset in an earlier generation of the stream. If the stream was recreated, and all its " +
			"events are new, run: " + reset + " --to earliest --reapply"
	}

	// With concurrent calls, a crash can leave event 5 unapplied although event 6 is applied. A reset to the last applied
	// event would lose event 5, so we must not suggest it.
	if overlap.hasHoles {
		return fmt.Sprintf("only some events up to sequence number %d were applied, under another generation of the "+
			"stream. To apply the others, run the previous version of the program until it has passed that number. "+
			"To apply all again: %s --to POSITION --reapply", overlap.last, reset)
	}

	return fmt.Sprintf("events up to sequence number %d were applied under another generation of the stream. If they are "+
		"the same events, run: %s --to sequence:%[1]d. To apply them again, reset with --reapply",
		overlap.last, reset)
}

// pause pauses the partition. Failing would not do: a truncated stream soon grows past the checkpoint again, and the
// next attempt would find nothing wrong.
func (o *ownership[T]) pause(reason string, cause error) {
	o.pausing <- struct{}{}
	defer func() { <-o.pausing }()

	control := groups.Control{Reason: reason, Failed: true}
	if truncated, ok := errors.AsType[*TruncatedError](cause); ok {
		control.Survived = strconv.FormatInt(truncated.Last, 10)
	}

	// A drain does not cancel the request, because the next owner might not see what this one has seen. It fails only if
	// the ownership is lost, or if etcd rejects it. Then cause fails the partition like any other error.
	if err := o.run.Records().PauseOwned(o.owned, o.run.Ownership(), control); err != nil {
		loglimit.Off(o.log).Error("pausing the partition failed", zap.String("reason", reason), zap.Error(err))
		return
	}

	o.pausedFor = cause
	loglimit.Off(o.log).Error("partition paused, it needs an operator", zap.String("reason", reason), zap.Error(cause))
}

// awaitPause returns the result of a run whose delivery has ended with err. If the partition is paused, it first waits
// until the planner takes the partition away, so that the pause does not count as a failure.
func (o *ownership[T]) awaitPause(err error) error {
	// The filler may be writing a pause, which is fenced by the ownership. If we returned now and the member released
	// the partition, etcd would reject the pause. So we wait for the filler's mutex.
	o.pausing <- struct{}{}
	cause := o.pausedFor
	<-o.pausing

	if cause == nil {
		return err
	}

	// If an operator resumes the partition before the planner has seen the pause, there will be no drain, and we would
	// wait forever. So we check for that, and then fail the run, which restarts the partition.
	for retry.Sleep(o.stopping, pauseCheckInterval) == nil {
		if o.isResumed(o.stopping) {
			return cause
		}
	}

	return nil
}

// isResumed reports whether the pause is known to be gone.
func (o *ownership[T]) isResumed(ctx context.Context) bool {
	isPaused, err := o.run.Records().IsPaused(ctx, o.consumer.group, o.partition.ID)
	return err == nil && !isPaused
}

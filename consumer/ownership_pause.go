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
	"github.com/tenure-go/tenure/internal/shell"
)

// pauseCheckInterval is how often an owner that has paused its partition checks whether an operator has resumed it.
const pauseCheckInterval = 5 * time.Second

// pauseReason returns the reason for pausing a partition after an error, or "" if the error needs no operator. The
// reason is public, so it quotes no error of the stream.
func pauseReason(p *Partition, err error) string {
	if truncated, ok := errors.AsType[*TruncatedError](err); ok {
		return fmt.Sprintf("the stream has gone back to sequence number %d or earlier, and reuses the later numbers. "+
			"With N as the last event that has survived, or -1 if none has, run: %s. "+
			"If a reset or a skip has gone past the end, undo that and resume with --force instead",
			truncated.Last, shell.Command("tenure checkpoint truncate", p.Group.String(), p.ID).With("--after", "N"))
	}

	if broken, ok := errors.AsType[*disorderError](err); ok {
		return fmt.Sprintf("%v. Nothing of that page was handled. Fix the stream, and resume. If the event is late, not "+
			"repeated, and the checkpoint has passed it, first run: %s. An exactly-once handler then "+
			"needs --reapply, which repeats the later events",
			broken, resetCommand(p, fmt.Sprint("sequence:", broken.resetTo)))
	}

	if stale, ok := errors.AsType[*staleResetError](err); ok {
		// An offset may be confidential, such as a signed URL.
		to := "offset:OFFSET"
		if stale.to.HasSequenceNumber() {
			to = fmt.Sprint("sequence:", stale.to.SequenceNumber())
		}

		return fmt.Sprintf("the checkpoint was reset in another generation of the stream. If the position is meant for "+
			"this one, as after a move to a mirror, run: %s. If all its events are new, run: %s. "+
			"Repeat --reapply if the reset had it",
			resetCommand(p, to).With("--generation", stale.generation), resetCommand(p, "earliest"))
	}

	return ""
}

// pauseFor returns the record of that pause.
func pauseFor(p *Partition, cause error) groups.Control {
	control := groups.Control{Reason: pauseReason(p, cause), Failed: true}
	if truncated, ok := errors.AsType[*TruncatedError](cause); ok {
		control.Survived = strconv.FormatInt(truncated.Last, 10)
	}

	return control
}

// resetCommand returns the command with which an operator resets a partition's checkpoint.
func resetCommand(p *Partition, to string) shell.Line {
	return shell.Command("tenure checkpoint reset", p.Group.String(), p.ID).With("--to", to)
}

// pauseIfNeeded pauses the partition if the error needs an operator, and reports whether it does. Failing would not do:
// a truncated stream soon grows past the checkpoint again, a late event is behind the next reader, and the next attempt
// would find nothing wrong.
//
// Nor can the consumer repair a truncation itself. If it moved the checkpoint back to the end of the stream, it would
// miss the events that have arrived since. If it began a new generation, the events that have survived would be applied
// twice.
func (o *ownership[T]) pauseIfNeeded(cause error) bool {
	reason := pauseReason(o.partition, cause)
	if reason == "" {
		return false
	}

	o.pausing <- struct{}{}
	defer func() { <-o.pausing }()

	// The reader and the watch of the bounds may both have found it.
	if o.pausedFor != nil {
		return true
	}

	// A drain does not cancel the request, because the next owner might not see what this one has seen. It fails only if
	// the ownership is lost, or if etcd rejects it. Then cause fails the partition like any other error.
	if err := o.run.Records.PauseOwned(o.owned, o.run.Ownership, pauseFor(o.partition, cause)); err != nil {
		loglimit.Off(o.log).Error("pausing the partition failed", zap.String("reason", reason), zap.Error(err))
		return true
	}

	o.pausedFor = cause
	loglimit.Off(o.log).Error("partition paused, it needs an operator", zap.String("reason", reason), zap.Error(cause))
	return true
}

// awaitPause returns the result of a run whose delivery has ended with err. If the partition is paused, it first waits
// until the planner takes the partition away, so that the pause does not count as a failure.
func (o *ownership[T]) awaitPause(stopping context.Context, err error) error {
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
	for retry.Sleep(stopping, pauseCheckInterval) == nil {
		if o.isResumed(stopping) {
			return cause
		}
	}

	return nil
}

// isResumed reports whether the pause is known to be gone.
func (o *ownership[T]) isResumed(ctx context.Context) bool {
	pausedAt, err := o.run.Records.PausedAt(ctx, o.partition.Group, o.partition.ID)
	return err == nil && pausedAt == 0
}

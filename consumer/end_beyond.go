package consumer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/retry"
	"github.com/tenure-go/tenure/internal/timelimit"
)

// This file deals with checkpoints beyond their partition's last event, which [Consumer.RunToEnd] would otherwise take
// for caught up. Either the stream was truncated, or an operator has reset them too far.

// errBeyondEnd is that error for a stream that is never truncated.
var errBeyondEnd = errors.New("the checkpoint is beyond the partition's end")

func isBeyondEnd(err error) bool {
	_, isTruncated := errors.AsType[*TruncatedError](err)
	return isTruncated || errors.Is(err, errBeyondEnd)
}

// staleBoundsWait is how far the bounds of a stream that is never truncated may lag behind its events.
const staleBoundsWait = 5 * time.Second

func isPausedAsTruncated(stored *groups.Snapshot, id string) bool {
	return stored.Controls.Paused[id].Survived != ""
}

// onlyTruncated returns a [TruncatedError] if there are partitions, and all are paused because of one.
func onlyTruncated(stored *groups.Snapshot, ids []string) error {
	if len(ids) == 0 || slices.ContainsFunc(ids, func(id string) bool { return !isPausedAsTruncated(stored, id) }) {
		return nil
	}

	last, _ := strconv.ParseInt(stored.Controls.Paused[ids[0]].Survived, 10, 64)
	return fmt.Errorf(`partition %.128q is paused, and needs "tenure checkpoint truncate" before it is resumed: %w`,
		ids[0], &TruncatedError{Last: last})
}

// boundsCovering returns a partition's bounds, or an error if its checkpoint is beyond them. stored must have been read
// before the call.
func (e *streamEnd) boundsCovering(ctx context.Context, stored *groups.Snapshot, id string) (Bounds, error) {
	at := progressOf(stored, id)

	bounds, err := e.source.boundsOf(ctx, id)
	if err != nil || bounds.isRecreatedSince(at.Position) {
		return bounds, err
	}

	// Event Hubs has been reported to return a stale end (kedacore/keda#5125), which a reader may have passed.
	isBeyond := func() bool { return bounds.NeverTruncated && at.SequenceNumber() > bounds.Latest.SequenceNumber() }
	if isBeyond() && retry.Sleep(ctx, staleBoundsWait) == nil {
		if later, err := e.source.boundsOf(ctx, id); err == nil {
			bounds = later
		}
	}

	if isBeyond() {
		last := bounds.Latest.SequenceNumber()
		reset := resetCommand(&Partition{Group: e.source.Group, ID: id}, "POSITION")
		return bounds, fmt.Errorf("%w, at sequence number %d of %d. Run: %s",
			errBeyondEnd, at.SequenceNumber(), last, reset)
	}

	return bounds, bounds.checkEnd(highestNumber(at))
}

// checkAll calls check for each partition, pauses those that it finds truncated, and returns one of its errors.
func (e *streamEnd) checkAll(
	ctx context.Context, stored *groups.Snapshot, check func(context.Context, *partitionEnd) error,
) error {
	beyond := make([]error, len(e.partitions))
	calls, checking := errgroup.WithContext(ctx)
	calls.SetLimit(maxBoundsCalls)

	for i := range e.partitions {
		calls.Go(func() error {
			p := &e.partitions[i]

			err := check(checking, p)
			if err != nil {
				err = fmt.Errorf("partition %.128q: %w", p.id, err)
			}

			if !isBeyondEnd(err) {
				return err
			}

			// This does not cancel the other calls. A restore truncates many partitions, and each needs its pause.
			_, pausing := e.pauseIfTruncated(ctx, stored, p.id, err)
			beyond[i] = errors.Join(err, pausing)

			return nil
		})
	}

	err := calls.Wait()
	return errors.Join(cmp.Or(beyond...), err)
}

// pauseIfTruncated pauses a partition as its owner would, and reports whether it has written a pause. If we left that
// to the owner, the stream could grow back before that has opened it, and no later run would notice anything.
func (e *streamEnd) pauseIfTruncated(
	ctx context.Context, stored *groups.Snapshot, id string, cause error,
) (isNew bool, _ error) {
	truncated, isTruncated := errors.AsType[*TruncatedError](cause)
	if !isTruncated {
		return false, nil
	}

	ctx, cancel := timelimit.ForCleanup(ctx)
	defer cancel()

	generation := progressOf(stored, id).Generation()
	isBeyond := func(c tenure.Checkpoint) bool {
		at := driver.Progress{Position: c.Position, State: c.State}
		return !areOtherGenerations(at.Generation(), generation) && highestNumber(at) > truncated.Last
	}

	control := pauseFor(&Partition{Group: e.source.Group, ID: id}, cause)
	reason, err := e.records.PauseTruncated(ctx, e.source.Group, id, control, isBeyond)
	if err != nil {
		return false, fmt.Errorf("pause the partition: %w", err)
	}

	if reason != "" {
		loglimit.Off(e.log).Error("partition paused, it needs an operator",
			zap.String("partition", id), zap.String("reason", reason), zap.Error(cause))
	}

	return reason != "", nil
}

// confirm checks the checkpoints that have passed the end. They are usually at later events, but an operator may have
// reset one too far during the run. If the stream does not answer within 30 s, they count.
func (e *streamEnd) confirm(ctx context.Context) error {
	ctx, release := timelimit.ForCleanup(ctx)
	defer release()

	ctx, cancel := context.WithTimeout(ctx, boundsInterval)
	defer cancel()

	return e.checkAll(ctx, e.latest, func(ctx context.Context, p *partitionEnd) error {
		if ctx.Err() != nil || e.isKnownToExist(p, progressOf(e.latest, p.id).Position) {
			return nil //nolint:nilerr // A stop after the end is no failure.
		}

		err := e.ask(ctx, func() error {
			_, err := e.boundsCovering(ctx, e.latest, p.id)
			return err
		})
		if isBeyondEnd(err) {
			return err
		}

		return nil
	})
}

// isKnownToExist reports whether a checkpoint is within its partition, without a request.
func (e *streamEnd) isKnownToExist(p *partitionEnd, at tenure.Position) bool {
	if at.SequenceNumber() <= p.bounds.Latest.SequenceNumber() {
		return true
	}

	// Producers keep writing, so most checkpoints pass the end. If we have read event 120 and asked anyway, a busy hub
	// would delay each run, and a stale end of 110 would fail it.
	found, _ := e.lastRead.Load(p.id)
	last, hasRead := found.(tenure.Position)
	isCovered := hasRead && last.Generation() == at.Generation() && at.SequenceNumber() <= last.SequenceNumber()

	return isCovered && p.bounds.NeverTruncated
}

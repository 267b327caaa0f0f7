package consumer

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/driver/stall"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/retry"
	"github.com/tenure-go/tenure/internal/validate"
)

const (
	// RunToEnd reads the checkpoints and owners at this interval, and less often in a group with over 500 partitions.
	endInterval             = time.Second
	endIntervalPerPartition = 2 * time.Millisecond

	// lastReadTimeout limits the read that follows a stop.
	lastReadTimeout = 2 * time.Second

	// unownedAfter is how long a partition may be without an owner before RunToEnd warns. A move takes less.
	unownedAfter = 10 * time.Second

	// maxBoundsCalls is the number of concurrent calls with which RunToEnd finds the ends.
	maxBoundsCalls = 32
)

// RunToEnd is like [Consumer.Run], but also returns once the group has handled or skipped all events that the stream
// had at the call. Use it for a nightly export, a replay or a test. Any number of processes can share the work, and
// each returns when the whole group is done. The end is no cutoff: later events may be handled too.
//
// It returns nil if the stored checkpoints of all partitions are at the end, and only then. It waits for a partition
// that is failing or paused, so give ctx a deadline. If it stops before the end, its error names the partitions that
// are behind, and wraps ctx's cause. The errors of a failing partition are only in the log.
//
// If all checkpoints are already at the end, it returns without joining the group. So it does for a stream without
// partitions.
//
// A consumer runs once: a second call of RunToEnd or Run fails.
//
// Between its runs, the group looks like a dead fleet to the monitor. Give it a limit with "tenure group stuck-after".
//
// # Errors
//
// Before the end, it returns the errors of Run. At the end it only logs them, except that of [Partition.FailConsumer].
// Its own are:
//
//   - [tenure.ErrInvalidArgument] for a stream without [Source].Bounds, a handler from package exactlyonce, and a
//     partition without a checkpoint that starts at a time in the future. For an invalid partition ID, it is returned
//     after the other partitions have reached their ends.
//   - The stream's error if it cannot list the partitions or their bounds at the call. It is retried if it is
//     [tenure.Transient] or a [tenure.RetryAfter], as those of an event hub are during an outage.
//   - A [TruncatedError] if a checkpoint is beyond its partition's last event. It pauses that partition, and returns
//     without reading the others. Later runs read the others, and then return the same error, until an operator has run
//     "tenure checkpoint truncate" and "tenure partition resume". With [Bounds].NeverTruncated, it returns another
//     error, and pauses nothing. An earlier pause is replaced, and quoted in the reason.
//   - An error if a partition is recreated before the group has reached its end.
//
// # What can keep it waiting
//
//   - A [Loop] must also flush on a timer, because the last checkpoint waits for its next flush.
//   - With Options.Capacity, the processes together must have room for all partitions, because they also take and keep
//     those that are at their ends.
//   - If [Bounds].Latest is not an event that the stream delivers, the reader must report it in [Page].End, or the
//     checkpoint never gets there. With [StartInOpen], an idle partition must report its start in the same way.
//   - It may wait for ctx if a partition loses its end during the run: if it is deleted, if it is recreated while it is
//     failing or paused, or if all its events expire while its reader waits.
//
// # Limits
//
// At the end, a call or a flush with later events gets Options.DrainTimeout. If it takes longer, it is canceled, and
// the next run repeats it. One that ignores its context may still be running when RunToEnd returns.
//
// After it has left the group, it checks the bounds of the partitions that have passed their end. If the stream does
// not answer, that delays its return by up to 30 s. With [Bounds].NeverTruncated, as for an event hub, it omits the
// partitions that this process has read up to their checkpoints.
//
// Events that expire before they are read are reported as usual, and do not make it fail. Partitions that are added
// later are not awaited. If a Loop starts after a snapshot, the checkpoint still decides, so a replay needs a reset
// too.
func (c *Consumer) RunToEnd(ctx context.Context) error {
	if c.wasRun.Swap(true) {
		return errAlreadyRun
	}

	if c.source.Bounds == nil {
		return &tenure.ArgumentError{Field: "stream.Source.Bounds", Value: "nil", Want: "a function, to find the end"}
	}

	// If the database was restored from a backup, the checkpoints stay at the end until each owner has opened its ledger.
	// We would report success before the lost events are applied again.
	if c.hasLedger {
		return &tenure.ArgumentError{
			Field: "handler", Value: "from exactlyonce",
			Want: "one from Each, Batch or Loop, because checkpoints cannot prove that a database still has their events",
		}
	}

	prefix := c.options.Prefix
	if store := c.options.Store; store != nil {
		prefix = store.Session().Keys.Prefix
	}

	records, err := groups.Open(c.etcd, prefix, c.options.Logger)
	if err != nil {
		return err
	}
	defer records.Close()

	end := &streamEnd{
		source:      &c.source,
		records:     records,
		lastRead:    &c.lastRead,
		log:         records.Session.Log.With(zap.Stringer("group", c.source.Group)),
		onRemaining: c.options.Driver.OnRemaining,
	}
	if err := end.find(ctx); err != nil {
		return fmt.Errorf("find the end of the stream: %w", err)
	}

	if end.isReached() || end.truncated != nil {
		return end.withInvalid(end.truncated)
	}

	return end.withInvalid(c.runUntil(ctx, end))
}

// runUntil runs the consumer, and stops it when the end is reached or can no longer be.
func (c *Consumer) runUntil(ctx context.Context, end *streamEnd) error {
	running, stop := context.WithCancel(ctx)
	awaited := make(chan error, 1)
	go func() {
		defer stop()

		awaited <- end.await(running)
	}()

	err := c.run(stall.Checked(running, ctx))
	stop()
	err = errors.Join(err, <-awaited)

	// The drain has stored further checkpoints. If they cannot be read, the earlier ones decide.
	if !end.isReached() {
		bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastReadTimeout)
		defer cancel()

		if stored, err := end.read(bounded); err == nil {
			end.compare(stored)
		}
	}

	if !end.isReached() {
		err = errors.Join(context.Cause(ctx), err, end.unownedError())
		return fmt.Errorf("stopped before the end, %s: %w", end.describeBehind(), err)
	}

	if c.failed.Err() != nil {
		return err
	}

	// Producers keep writing, so a slow call with later events outlasts the drain every night. The work is done anyway.
	if err != nil {
		end.log.Warn("reached the end, but did not stop cleanly", zap.Error(err))
	}

	return end.confirm(ctx)
}

// streamEnd is where a stream ended when [Consumer.RunToEnd] was called, and how far the group is from there.
type streamEnd struct {
	source      *Source
	records     *groups.Store
	lastRead    *sync.Map // the consumer's
	log         *zap.Logger
	onRemaining func(partitions int, events int64) // may be nil

	partitions []partitionEnd
	latest     *groups.Snapshot
	behind     []string // at the latest read
	example    string   // where the first of those is
	unowned    []string // those of them that have had no owner for unownedAfter
	truncated  error    // a [TruncatedError] if all of them are paused because of one
	invalid    error    // for the first ID that was skipped
}

// withInvalid adds the error for an invalid ID to the result of a run, because that partition was not read.
func (e *streamEnd) withInvalid(result error) error {
	if e.invalid == nil {
		return result
	}

	return errors.Join(result, fmt.Errorf("a partition was not read: %w", e.invalid))
}

// partitionEnd is the same for one partition.
type partitionEnd struct {
	id     string
	bounds Bounds

	// earlierGeneration is that of the checkpoint at the call.
	earlierGeneration string

	// wasCurrent means that a read has shown no checkpoint of an earlier generation.
	wasCurrent bool

	isBehind bool // at the latest read

	// unownedSince is since when each read has shown it behind and without an owner, or zero.
	unownedSince time.Time
}

func (e *streamEnd) isReached() bool { return len(e.behind) == 0 }

// find asks the stream for its end.
func (e *streamEnd) find(ctx context.Context) error {
	var ids []string
	err := e.ask(ctx, func() (err error) {
		ids, err = e.source.Partitions(ctx)
		return err
	})
	if err != nil {
		return fmt.Errorf("list the partitions: %w", err)
	}

	// No member runs a partition with an invalid ID, so we would wait for it forever.
	ids, e.invalid = validate.IDs(ids)

	// The checkpoint of a truncated partition is beyond its end, and would count as caught up. It is read before the
	// bounds, because another member may pass those at any time.
	stored, err := e.read(ctx)
	if err != nil {
		return err
	}

	e.partitions = make([]partitionEnd, len(ids))
	for i, id := range ids {
		at := progressOf(stored, id)
		if at.IsZero() && e.source.startOf(id) == StartInFuture {
			return &tenure.ArgumentError{Field: "the start", Value: "a time in the future", Want: "one before the end"}
		}

		e.partitions[i] = partitionEnd{id: id, earlierGeneration: at.Generation()}
	}

	err = e.checkAll(ctx, stored, func(ctx context.Context, p *partitionEnd) error {
		return e.ask(ctx, func() (err error) {
			p.bounds, err = e.boundsCovering(ctx, stored, p.id)

			// An earlier run has paused it. It counts as behind, and must not keep us from reading the others, unless the
			// stream has gone back again since.
			if isBeyondEnd(err) && isPausedAsTruncated(stored, p.id) {
				if isNew, pausing := e.pauseIfTruncated(ctx, stored, p.id, err); !isNew {
					return pausing
				}
			}

			return err
		})
	})
	if err != nil {
		return err
	}

	e.compare(stored)
	return nil
}

// ask repeats a request while the stream marks its error as transient. If our own concurrent calls exceed its rate
// limit and we gave up, each run would fail in the same way. And a broker's restart would cost a whole night.
func (e *streamEnd) ask(ctx context.Context, request func() error) error {
	backoff := retry.NewBackoff(time.Second, 10*time.Second)

	for {
		err := protect(request)
		class, delay := retry.ClassOf(err)
		if class != retry.Transient {
			return err
		}

		if delay == 0 && ctx.Err() == nil {
			delay = backoff.Next()
			e.log.Warn("finding the end failed (will retry)", zap.Error(err))
		}

		if ctx.Err() != nil || retry.Sleep(ctx, delay) != nil {
			return errors.Join(context.Cause(ctx), err)
		}
	}
}

// read returns the checkpoints and owners at one revision. A corrupt checkpoint proves nothing, and is omitted.
func (e *streamEnd) read(ctx context.Context) (*groups.Snapshot, error) {
	stored, err := e.records.ReadProgress(ctx, e.source.Group)
	if err == nil {
		// This version could never tell that such a partition has reached its end.
		err = stored.FindLaterFormat()
	}

	if err != nil {
		return nil, fmt.Errorf("read the checkpoints: %w", err)
	}

	return stored, nil
}

func progressOf(stored *groups.Snapshot, partition string) driver.Progress {
	c := stored.Checkpoints.Get(partition)
	return driver.Progress{Position: c.Position, State: c.State}
}

// await returns when the end is reached or ctx is canceled, or with an error if a partition has lost its end.
func (e *streamEnd) await(ctx context.Context) error {
	interval := max(endInterval, time.Duration(len(e.partitions))*endIntervalPerPartition)

	for !e.isReached() && retry.Sleep(ctx, interval) == nil {
		stored, err := e.read(ctx)
		switch {
		case errors.Is(err, tenure.ErrLaterFormat):
			return err
		case err != nil:
			// The member reports problems with etcd.
			continue
		}

		e.compare(stored)
		if e.truncated != nil {
			return e.truncated
		}

		e.noteUnowned(stored)

		for _, p := range e.partitions {
			if err := p.checkGeneration(ctx, e.source, progressOf(stored, p.id).Generation()); err != nil {
				return err
			}
		}
	}

	return nil
}

// noteUnowned warns when the run begins to wait for partitions that no process reads.
func (e *streamEnd) noteUnowned(stored *groups.Snapshot) {
	hasWarned := len(e.unowned) > 0
	e.unowned = nil

	for i := range e.partitions {
		switch p := &e.partitions[i]; {
		case !p.isBehind, stored.Ownerships.Get(p.id).OwnerID != "", isPausedAsTruncated(stored, p.id):
			// The remedy below would make a truncated partition miss events.
			p.unownedSince = time.Time{}
		case p.unownedSince.IsZero():
			p.unownedSince = time.Now()
		case time.Since(p.unownedSince) >= unownedAfter:
			e.unowned = append(e.unowned, p.id)
		}
	}

	if len(e.unowned) > 0 && !hasWarned {
		e.log.Warn("waiting for partitions that have no owner",
			zap.Int("partitions", len(e.unowned)), zap.String("first", e.unowned[0]),
			zap.String("remedy", "resume them if they are paused; otherwise raise the capacity, or start more processes"))
	}
}

// unownedError returns an error if the run was waiting for such partitions before it began to stop.
func (e *streamEnd) unownedError() error {
	if len(e.unowned) == 0 {
		return nil
	}

	return fmt.Errorf("%w: %d, such as %.128q", driver.ErrUnowned, len(e.unowned), e.unowned[0])
}

// checkGeneration returns an error if a checkpoint's generation has replaced the one whose end we wait for.
func (p *partitionEnd) checkGeneration(ctx context.Context, source *Source, generation string) error {
	if !areOtherGenerations(generation, p.bounds.Generation) || generation == p.earlierGeneration {
		return nil
	}

	// Generations have no order, so only the stream can tell. If it fails, the next read asks again.
	return protect(func() error {
		now, _ := source.boundsOf(ctx, p.id)
		if !areOtherGenerations(now.Generation, p.bounds.Generation) {
			return nil
		}

		return fmt.Errorf("partition %.128q was recreated, and its earlier events are gone", p.id)
	})
}

// compare finds the partitions that are behind. All must be at their ends in the same read, because an operator may
// reset one.
func (e *streamEnd) compare(stored *groups.Snapshot) {
	var events int64
	e.latest = stored
	e.behind = nil

	for i := range e.partitions {
		p := &e.partitions[i]
		at := progressOf(stored, p.id).Position

		// If a truncated partition has grown back to its checkpoint, only its pause shows that its events are new.
		isTruncated := isPausedAsTruncated(stored, p.id)

		left, isReached := p.compare(at)
		p.isBehind = !isReached || isTruncated

		switch {
		case !p.isBehind:
			continue
		case len(e.behind) > 0:
		case isTruncated:
			e.example = fmt.Sprintf("%.128q is paused because it was truncated", p.id)
		default:
			e.example = p.describe(at)
		}

		events += max(left, 0)
		e.behind = append(e.behind, p.id)
	}

	e.truncated = onlyTruncated(stored, e.behind)

	if e.onRemaining != nil {
		e.onRemaining(len(e.behind), events)
	}
}

// compare returns how many sequence numbers are left after a checkpoint, and whether it is at the end.
func (p *partitionEnd) compare(at tenure.Position) (left int64, isReached bool) {
	earliest, latest := p.bounds.Earliest.SequenceNumber(), p.bounds.Latest.SequenceNumber()

	// A checkpoint without a generation that is beyond the end belongs to an earlier hub, unless it has got there since.
	p.wasCurrent = p.wasCurrent || !p.bounds.isRecreatedSince(at)

	switch {
	case p.isOtherGeneration(at):
		return latest - earliest, false

	case at.IsZero():
		// Even an empty partition needs a checkpoint. Without one, a group that starts at the latest event would resolve
		// that again in its next run, and lose the events in between.
		return latest - earliest, false

	case !at.HasSequenceNumber():
		return latest - earliest, earliest == latest || at.Offset() == p.bounds.Latest.Offset()
	}

	// If the remaining events have expired, an owner must still report that.
	return latest - max(earliest, at.SequenceNumber()), at.SequenceNumber() >= latest
}

// isOtherGeneration reports whether a checkpoint's sequence number cannot be compared with the end.
func (p *partitionEnd) isOtherGeneration(at tenure.Position) bool {
	return !p.wasCurrent || areOtherGenerations(at.Generation(), p.bounds.Generation)
}

// describe compares a checkpoint with the end. It omits offsets, which may be confidential.
func (p *partitionEnd) describe(at tenure.Position) string {
	if !at.HasSequenceNumber() {
		return fmt.Sprintf("%.128q has stored no sequence number", p.id)
	}

	if p.isOtherGeneration(at) {
		return fmt.Sprintf("%.128q has a checkpoint of another generation", p.id)
	}

	end := p.bounds.Latest.SequenceNumber()
	return fmt.Sprintf("%.128q is at sequence number %d of %d", p.id, at.SequenceNumber(), end)
}

// describeBehind names the first ten partitions that are behind.
func (e *streamEnd) describeBehind() string {
	const most = 10

	named := e.behind[:min(len(e.behind), most)]
	text := fmt.Sprintf("%d of %d partitions are behind: %.128q", len(e.behind), len(e.partitions), named)
	if len(e.behind) > most {
		text += " and others"
	}

	return fmt.Sprintf("%s (%s)", text, e.example)
}

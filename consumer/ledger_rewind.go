package consumer

import (
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/record/ledger"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// A rewind is a single checkpoint: the previous one minus the events that the ledger has lost. Its position is before
// the first lost event, and its list holds the other processed events. A rewind therefore has no intermediate state
// that a crash or another restore could interrupt.

// resume opens the ledger's record, compares it with the summary in the checkpoint, and stores a checkpoint that agrees
// with the record. It runs before the delivery begins, and may change d.start.
func (d *delivery[T]) resume() error {
	// This cannot fail, because the record was validated.
	request, _ := ledger.DecodeForget(d.start.State.Forget)
	if err := d.forget(request); err != nil {
		return err
	}

	stored, hasSummary := ledger.Decode(d.start.State.Ledger)
	mayBeOfAny := stored.Generation == ""
	if areOtherGenerations(stored.Generation, d.start.Generation()) || (mayBeOfAny && d.origin.isRecreated) {
		stored = stored.AfterRecreation()
	}

	found, applied, err := d.openRecord(!stored.Recreated)
	if err != nil {
		return err
	}

	// Without a position, there is nothing that the ledger could have lost, and nothing to store.
	d.summarizer.recreated = stored.Recreated
	if d.start.IsZero() {
		return nil
	}

	// The checkpoint lies in a gap, because a page ended after its last event. See [delivery.lastEvent].
	if stored.LastEvent != stored.At && stored.At == d.start.SequenceNumber() {
		d.buffer.lastEvent = tenure.At(stored.LastEvent)
	}

	// Find the summaries that this record must agree with. If its ID is unknown, there are none. The database may be
	// empty, and continuing would leave it without the earlier events. Or the effects may have been copied without the
	// record, and a rewind would apply them twice. Only an operator can tell, and does so with a reset.
	expected, former := stored.Expect(found.ID)
	isUnknown := hasSummary && len(expected) == 0
	passesEvents := d.progress.stored.SequenceNumber() >= 0 || isOffsetOnly(d.progress.stored.Position)

	switch {
	case isUnknown && stored.HasEvents() && !d.origin.isReset:
		// The partition fails. A pause would outlast the rollback of a release with a wrong URL.
		return d.unknownDatabaseError()
	case isUnknown && passesEvents:
		stored.Missing = time.Now()
		loglimit.Off(d.log).Warn("ledger's record is missing, continuing at the checkpoint", d.startFields()...)
	case !hasSummary && len(applied) == 0 && d.progress.stored.SequenceNumber() >= 0:
		d.log.Info("ledger's record is empty, starting at the checkpoint", d.startFields()...)
	case len(expected) > 1 && len(former) == 0:
		// The record that was missing is back, for example because the backup has now been restored.
		stored.Missing = time.Time{}
	}

	// Rewind if the record lacks events that it once had.
	repeated, err := d.toRepeat(expected, applied, request.After())
	if err != nil {
		return err
	}

	from := d.start
	if len(repeated) > 0 {
		from = d.rewind(repeated, seqset.Last(applied))
		stored.Rewound = time.Now()
		d.buffer.lastEvent = from.Position
	}

	// From now on, checkpoints summarize the record as it is.
	d.summarizer.rewound = stored.Rewound
	d.summarizer.missing = stored.Missing
	d.summarizer.former = former

	return d.storeStart(from)
}

// unknownDatabaseError returns the error for a database that has none of the records that the checkpoint knows. Only
// its first 500 bytes are stored. Each command ends a sentence, so that screens find it and add the operator's flags.
func (d *delivery[T]) unknownDatabaseError() error {
	checkpoint := "sequence:N"
	if d.start.HasSequenceNumber() {
		checkpoint = fmt.Sprint("sequence:", d.start.SequenceNumber())
	}

	return fmt.Errorf("the database has no record of the events before the checkpoint: use the right one, or restore it "+
		"with its tenure_ tables. To fill a new one, run: %s. If it already has their effects, run: %s",
		resetCommand(d.partition, "earliest").With("--force"), resetCommand(d.partition, checkpoint).With("--force"))
}

// forget carries out "tenure checkpoint truncate" and "tenure checkpoint reset --reapply". The request stays in the
// checkpoint until [delivery.storeStart], which comes before the first event is applied.
func (d *delivery[T]) forget(request ledger.Forget) error {
	after := request.After()
	if after == ledger.Never {
		return nil
	}

	err := d.ownership.invoke("make the ledger forget events", func() error {
		return d.ledger.Forget(d.stopping, request.ID, after)
	})
	if err != nil {
		return err
	}

	loglimit.Off(d.log).Info("ledger has forgotten events, as an operator asked", zap.Int64("after", after))
	return nil
}

// openRecord resumes the ledger, and returns its record. If the run has no generation, it takes that of the record.
func (d *delivery[T]) openRecord(adopt bool) (driver.Record, []seqset.Range, error) {
	generation := d.start.Generation()
	err := d.ownership.invoke("resume the ledger", func() error { return d.ledger.Resume(d.stopping, generation, adopt) })
	if err != nil {
		return driver.Record{}, nil, err
	}

	d.summarizer.attach(d.ledger.Record)
	found, applied, err := d.summarizer.read()
	if err != nil {
		return driver.Record{}, nil, err
	}

	if generation != "" && found.Generation != generation {
		return driver.Record{}, nil, fmt.Errorf("the ledger has resumed the record of generation %q, want %q",
			found.Generation, generation)
	}

	// A version with bounds may have renamed the record, and crashed before its first checkpoint. If the version before it
	// then began a record without a generation, that would lack the events since the last checkpoint.
	d.start.Position = d.start.WithGeneration(found.Generation)

	return found, applied, nil
}

// storeStart writes the checkpoint at which the delivery begins, with a summary of the record as it is.
func (d *delivery[T]) storeStart(from driver.Progress) (err error) {
	from.State.Forget = ""
	from.State.Ledger, err = d.summarizer.summarize(from.Position, d.buffer.lastEvent.SequenceNumber())
	if err != nil {
		return err
	}

	// This is written even without a rewind. If a partition stayed idle without a summary, a restore in that time would
	// go unnoticed.
	if from != d.progress.stored {
		if err := d.run.Store(func() driver.Progress { return from }); err != nil {
			return fmt.Errorf("resume after %v: %w", from.Position, err)
		}
	}

	d.start = from
	d.progress.stored = from
	return nil
}

// startFields returns log fields with the position where processing starts without a record, and how to start earlier.
func (d *delivery[T]) startFields() []zap.Field {
	reset := resetCommand(d.partition, "earliest").With("--force")

	return []zap.Field{
		zap.Stringer("position", d.start.Position),
		zap.String("remedy", "if the destination lacks the earlier events: "+reset.String()),
	}
}

// toRepeat returns the events that a rewind must deliver again, or none if the record has lost nothing. The ledger was
// told to forget the events after kept.
func (d *delivery[T]) toRepeat(summaries []ledger.Summary, applied []seqset.Range, kept int64) ([]seqset.Range, error) {
	lostExcept := func(skipped []seqset.Range) (all []seqset.Range) {
		for _, summary := range summaries {
			all = seqset.Union(all, summary.Lost(applied, skipped))
		}

		return seqset.UpTo(all, kept)
	}

	if len(lostExcept(nil)) == 0 {
		return nil, nil
	}

	// A summary only counts some of its holes. The skip records tell which absent events were never applied.
	skipped, err := d.ownership.listSkipped(d.start.Generation())
	if err != nil {
		return nil, err
	}

	lost := lostExcept(skipped)
	if len(lost) == 0 {
		return nil, nil
	}

	// If the stream is in the same database, it has gone back too, and may have grown again before we looked. The numbers
	// after the record's last one then belong to new events, which must not be passed because an old one was skipped. If
	// it is the same event after all, it has had no effect yet, and will be skipped again.
	upToLastApplied := []seqset.Range{{From: -1, To: seqset.Last(applied)}}

	return seqset.Union(lost, seqset.Subtract(skipped, upToLastApplied)), nil
}

// rewind returns the start progress with the given events counting as unhandled, and logs that. lastApplied is the last
// event that the record still has.
func (d *delivery[T]) rewind(repeated []seqset.Range, lastApplied int64) driver.Progress {
	log := loglimit.Off(d.log)

	// Find the sequence number up to which all events count as handled. A reset to an offset leaves none.
	position := d.start.SequenceNumber()
	if !d.start.HasSequenceNumber() {
		// No event has followed a reset to an offset, so it is unknown which events the reset passed.
		position = seqset.Last(repeated)
		log.Warn("rewind undoes a reset to an offset", zap.Stringer("position", d.start.Position),
			zap.Int64("last_event", position), zap.String("remedy", "reset again once the last lost event is applied"))
	}

	// The first range begins at -1 or before, so it survives even if event 0 is lost. Its end is the new position, and
	// the other ranges are the new list.
	upToPosition := seqset.Range{From: min(position, -1), To: position}
	rest := seqset.Subtract(append([]seqset.Range{upToPosition}, d.start.HandledAhead()...), repeated)

	// The old offset is valid only for the old position.
	from := d.start
	if rest[0].To != from.SequenceNumber() || !from.HasSequenceNumber() {
		from.Position = tenure.At(rest[0].To).WithGeneration(from.Generation())
	}

	// Events that do not fit in the list are delivered again, and the ledger deduplicates them.
	from.State.Ahead = d.fitList(seqset.Encode(rest[0].To, 0, rest[1:]))

	fields := []zap.Field{
		zap.Int64("checkpoint", d.start.SequenceNumber()), zap.Int64("rewound_to", from.SequenceNumber()),
		zap.Int64("events", seqset.Count(repeated, -1, seqset.Last(repeated))),
	}

	// A reset has moved past these numbers, or their skip records were deleted. They too may belong to new events now.
	if passed := seqset.Count(rest, lastApplied, seqset.Last(rest)); passed > 0 {
		reset := resetCommand(d.partition, fmt.Sprint("sequence:", min(lastApplied, from.SequenceNumber()))).With("--force")
		fields = append(fields, zap.Int64("passed", passed),
			zap.String("remedy", "if the stream was restored too, the passed numbers may be new events: "+reset.String()))
	}

	log.Warn("ledger has lost events, rewinding to apply them again", fields...)
	return from
}

// lastEvent returns the sequence number of the stream's last event up to a checkpoint's position. The next owner counts
// [Event].Gap from there, or each move would leave a hole in the record. The caller holds d.mu.
func (d *delivery[T]) lastEvent(at tenure.Position) int64 {
	last := d.buffer.lastEvent.SequenceNumber()
	if next, exists := d.schedule.Oldest(); exists {
		last = next.Position.SequenceNumber() - next.Gap - 1
	}

	return min(last, at.SequenceNumber())
}

package consumer

import (
	"fmt"
	"math"
	"slices"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/ledger"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/seqset"
)

// This file is what resets and changes of the generation mean for a ledger.

// forgetIfRequested carries out "tenure checkpoint truncate" and "tenure checkpoint reset --reapply". The request stays
// in the checkpoint until resume replaces it with a summary, which happens before the first event is applied.
func (d *delivery[T]) forgetIfRequested() error {
	request, isRequested := ledger.DecodeForget(d.start.Ledger)
	if !isRequested {
		return nil
	}

	err := d.ownership.invoke("make the ledger forget events", func() error {
		return d.ledger.Forget(d.stopping, request.ID, request.After)
	})

	if err != nil {
		return err
	}

	loglimit.Off(d.log).Info("ledger has forgotten events, as an operator asked", zap.Int64("after", request.After))
	return nil
}

// prepareOverlapCheck loads the records that [filler.checkOverlap] needs, if any. isReset means that the checkpoint was
// reset or deleted. The summaries keep saying so until the check has passed. Otherwise resume would store an ordinary
// summary, the check would pause the partition, and after "tenure partition resume" the next run would not check.
func (d *delivery[T]) prepareOverlapCheck(isReset bool) error {
	// After a reset, any record may overlap with what is read next. Otherwise only the current one can, and only if the
	// stream has stated no generation so far, and begins to state one now.
	record, _, err := d.summarizer.read()
	records := []Record{record}

	switch {
	case err != nil:
	case isReset:
		err = d.ownership.invoke("list the ledger's records", func() (err error) {
			records, err = d.ledger.Records(d.stopping)
			return err
		})
	case record.Generation != "" || d.start.Generation() != "":
		return nil
	}

	d.overlapRecords = slices.DeleteFunc(slices.Clone(records), func(r Record) bool { return len(r.Applied) == 0 })
	d.summarizer.isReset.Store(isReset && len(d.overlapRecords) > 0)
	return err
}

// overlapError is the result of [filler.checkOverlap].
type overlapError struct {
	recordedIn, generation string

	last        int64 // the last event that may be applied twice
	isRecreated bool  // the checkpoint is not of the stream's generation
	hasHoles    bool  // some events between the start and last are not applied, so a reset to last would skip them
}

func (e *overlapError) Error() string {
	return fmt.Sprintf("events up to %d are recorded in generation %q, but the stream's generation is %q",
		e.last, e.recordedIn, e.generation)
}

// checkOverlap is called with the position before the first event that will be read. It returns an error if events may
// follow that the ledger has applied under another generation.
//
// A ledger has a record for each generation, because generations share no events. But they do if the stream has only
// begun to state a generation. The new record lacks the older events, so they would be applied again after a reset, or
// if a crash has left the checkpoint before the end of the old record. Only the operator knows whether they
// are the same events.
func (f *filler[T]) checkOverlap(from tenure.Position) error {
	d := f.delivery
	records := d.overlapRecords
	if len(records) == 0 {
		return nil
	}

	generation := from.Generation()
	isRecreated := d.start.Generation() != "" && d.start.Generation() != generation

	// An event cannot be applied twice if it will not be delivered: it is before the start, or in the checkpoint's
	// list. That list says nothing about this generation if the checkpoint is of another one.
	undelivered := []seqset.Range{{From: -1, To: from.SequenceNumber()}}
	if !isRecreated {
		undelivered = append(undelivered, seqset.Subtract(handledAhead(d.start), undelivered)...)
	}

	// If this generation has its own record, the events from its first one on have been read in this generation before,
	// so reading them again adds no risk. But if the checkpoint is of another generation, the operator may have had
	// that one in mind, and has to confirm the reset in any case.
	var readBefore []seqset.Range
	own := slices.IndexFunc(records, func(r Record) bool { return r.Generation == generation })
	if own >= 0 && !isRecreated {
		readBefore = []seqset.Range{{From: records[own].Applied[0].From, To: math.MaxInt64 - 1}}
	}

	for _, record := range records {
		applied := rangesOf(record.Applied)
		suspect := seqset.Subtract(seqset.Subtract(applied, undelivered), readBefore)
		if record.Generation == generation || len(suspect) == 0 {
			continue
		}

		last := suspect[len(suspect)-1].To
		unapplied := seqset.Subtract([]seqset.Range{{From: from.SequenceNumber() + 1, To: last}}, applied)

		return &overlapError{
			recordedIn:  record.Generation,
			generation:  generation,
			last:        last,
			isRecreated: isRecreated,
			hasHoles:    len(unapplied) > 0,
		}
	}

	d.overlapRecords = nil

	// The check has passed, and a checkpoint must say so now. An idle partition would write none, and its next owner
	// would check again, perhaps long after the reset and in a later generation.
	if d.summarizer.isReset.Swap(false) {
		d.mu.Lock()
		defer d.mu.Unlock()

		d.progress.mustSave = true
		signal(d.changed)
	}

	return nil
}

func rangesOf(applied []Range) []seqset.Range {
	ranges := make([]seqset.Range, len(applied))
	for i, r := range applied {
		ranges[i] = seqset.Range(r)
	}

	return ranges
}

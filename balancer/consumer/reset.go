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
// in the checkpoint until resume replaces it with a mark, which happens before the first event is applied.
func (d *delivery[T]) forgetIfRequested() error {
	request, isRequested := ledger.DecodeForget(d.start.Ledger)
	if !isRequested {
		return nil
	}

	err := d.guard("make the ledger forget events", func() error {
		return d.ledger.Forget(d.stopping, request.ID, request.After)
	})

	if err != nil {
		return err
	}

	loglimit.Off(d.log).Info("ledger has forgotten events, as an operator asked", zap.Int64("after", request.After))
	return nil
}

// prepareOverlapCheck loads the records that [filler.checkOverlap] needs, if any. isReset means that the checkpoint was
// reset or deleted. The marks say so until the check has passed, so "tenure partition resume" does not get around it.
func (d *delivery[T]) prepareOverlapCheck(isReset bool) error {
	// Without a reset, only a record that has no generation matters, in case the stream has one now.
	record, _, err := d.marker.read()
	records := []Record{record}

	switch {
	case err != nil:
	case isReset:
		err = d.guard("list the ledger's records", func() (err error) {
			records, err = d.ledger.Records(d.stopping)
			return err
		})
	case record.Generation != "" || d.start.Generation() != "":
		return nil
	}

	d.records = slices.DeleteFunc(slices.Clone(records), func(r Record) bool { return len(r.Applied) == 0 })
	d.marker.isReset.Store(isReset && len(d.records) > 0)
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
// if a crash has left the checkpoint behind the old record. Only the operator knows whether they are the same events.
func (f *filler[T]) checkOverlap(from tenure.Position) error {
	if len(f.records) == 0 {
		return nil
	}

	generation := from.Generation()
	isRecreated := f.start.Generation() != "" && f.start.Generation() != generation

	// Events are safe if they will not be delivered, or if they come after the first event of the generation's own
	// record: those have been read in this generation. Neither holds if the operator had another generation in mind.
	safe := []seqset.Range{{From: -1, To: from.SequenceNumber()}}
	if !isRecreated && f.start.HasSequenceNumber() {
		// The record was validated.
		handled, _, _ := seqset.Decode(f.start.Ahead, new(f.start.SequenceNumber()))
		safe = append(safe, seqset.Subtract(handled, safe)...)
	}

	own := slices.IndexFunc(f.records, func(r Record) bool { return r.Generation == generation })

	for _, record := range f.records {
		suspect := seqset.Subtract(runsOf(record.Applied), safe)
		if own >= 0 && !isRecreated {
			suspect = seqset.Subtract(suspect, []seqset.Range{{From: f.records[own].Applied[0].From, To: math.MaxInt64 - 1}})
		}

		if record.Generation != generation && len(suspect) > 0 {
			last := suspect[len(suspect)-1].To
			unapplied := seqset.Subtract([]seqset.Range{{From: from.SequenceNumber() + 1, To: last}}, runsOf(record.Applied))

			return &overlapError{
				recordedIn: record.Generation, generation: generation,
				last: last, isRecreated: isRecreated, hasHoles: len(unapplied) > 0,
			}
		}
	}

	f.records = nil

	// Otherwise an idle partition would be checked again, perhaps long after the reset and in a later generation.
	if f.marker.isReset.Swap(false) {
		f.mu.Lock()
		defer f.mu.Unlock()

		f.mustSave = true
		signal(f.changed)
	}

	return nil
}

func runsOf(ranges []Range) []seqset.Range {
	runs := make([]seqset.Range, len(ranges))
	for i, r := range ranges {
		runs[i] = seqset.Range(r)
	}

	return runs
}

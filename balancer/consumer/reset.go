package consumer

import (
	"fmt"
	"math"
	"slices"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/ledger"
	"github.com/tenure-go/tenure/internal/loglimit"
)

// This file is what an operator's reset means for a ledger.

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

// expectResetCheck prepares [filler.checkReset] for a checkpoint that was reset or deleted. The marks say that the check
// is due until it has passed, so neither a restart nor "tenure partition resume" gets around it.
func (d *delivery[T]) expectResetCheck() error {
	return d.guard("list the ledger's records", func() error {
		records, err := d.ledger.Records(d.stopping)
		d.records = slices.DeleteFunc(slices.Clone(records), func(r Record) bool { return len(r.Applied) == 0 })
		d.marker.isReset.Store(len(d.records) > 0)
		return err
	})
}

// checkReset is called with the position before the first event that will be read. After a reset, it returns an error
// if events may follow that the ledger has applied under another generation.
//
// A ledger has a record for each generation, because generations share no events. But they do if the stream has only
// begun to state a generation, or has changed how it names them. Reading on is safe then. Going back is not: the new
// record lacks the older events. Only the operator knows whether they are the same events.
func (f *filler[T]) checkReset(from tenure.Position) error {
	if len(f.records) == 0 {
		return nil
	}

	// From the first event of the generation's own record on, the events have been read in this generation. That says
	// nothing if the operator chose the position in another one.
	generation := from.Generation()
	isAsChosen := f.start.Generation() == "" || f.start.Generation() == generation
	first := from.SequenceNumber() + 1
	last := int64(math.MaxInt64)
	for _, record := range f.records {
		if record.Generation == generation && isAsChosen {
			last = record.Applied[0].From - 1
		}
	}

	overlaps := func(r Range) bool { return max(r.From, first) <= min(r.To, last) }
	for _, record := range f.records {
		if record.Generation != generation && slices.ContainsFunc(record.Applied, overlaps) {
			return fmt.Errorf("%w: it is %q, and the stream's is %q", errResetAcrossGenerations, record.Generation, generation)
		}
	}

	f.records = nil
	f.marker.isReset.Store(false)

	// Otherwise an idle partition would be checked again, perhaps long after the reset and in a later generation.
	f.mu.Lock()
	defer f.mu.Unlock()

	f.mustSave = true
	signal(f.changed)
	return nil
}

package consumer

import (
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer/internal/schedule"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// A reset or a rewind can deliver a skipped event again. If it succeeds this time, its record has to go, or an operator
// who resubmits the skipped events would apply it twice.
//
// Only a success of the same event deletes a record. A checkpoint that merely passes it proves nothing, because a
// forward reset does that too. Each run lists the records. A flag in the checkpoint would save that read, but every
// tool that moves a checkpoint back would have to set it.
//
// The same event means the same sequence number and generation. Offsets are not compared, because "tenure event skip"
// records none. Plain handlers and workers have only checkpoints, so they never delete a record.

// maxDeletions keeps a checkpoint within etcd's limits for a transaction, however large the batch is.
const maxDeletions = 100

// loadSkipped reads the records of the partition's skipped events. If that fails, it halts the delivery.
func (d *delivery[T]) loadSkipped() {
	records, err := d.run.Records.ListSkippedOf(d.stopping, d.partition.Group, d.partition.ID)

	d.mu.Lock()
	defer d.mu.Unlock()

	switch {
	case d.stopping.Err() != nil:
		// No call has started, and none may without the records.
		d.enter(phaseHalted, nil)
		return
	case err != nil:
		d.enter(phaseHalted, fmt.Errorf("list the skipped events: %w", err))
		return
	}

	d.saved = savedAmong(records)

	// An event has two records if it was skipped both before and after its stream began to state a generation.
	d.skipped = make(map[int64][]groups.SkippedEvent)
	for _, event := range records {
		if isOfGeneration(event, d.start.Generation()) && event.SequenceNumber > d.start.SequenceNumber() {
			// This event may be delivered again. Its record is kept without the error, which may be 1 KiB.
			event.Error = ""
			d.skipped[event.SequenceNumber] = append(d.skipped[event.SequenceNumber], event)

			if d.ownership.receiver != nil {
				d.window.addSkipped(event.SequenceNumber)
			}
		}
	}
}

// isOfGeneration reports whether a skipped event has a generation. A recreated stream uses the same numbers for other
// events. A missing generation matches any, as in a checkpoint: the stream may not have stated one at the time.
func isOfGeneration(event groups.SkippedEvent, generation string) bool {
	return !areOtherGenerations(event.Stream, generation)
}

// listSkipped returns the skipped events of a generation.
func (o *ownership[T]) listSkipped(generation string) (skipped []seqset.Range, _ error) {
	all, err := o.run.Records.ListSkippedOf(o.stopping, o.partition.Group, o.partition.ID)
	if err != nil {
		return nil, fmt.Errorf("list the skipped events: %w", err)
	}

	for _, event := range all {
		if isOfGeneration(event, generation) && !seqset.Has(skipped, event.SequenceNumber) {
			skipped = seqset.Add(skipped, event.SequenceNumber)
		}
	}

	return skipped, nil
}

// listSkipsAfter returns the list for the position of a snapshot, with the skipped events that the stored checkpoint
// covers. If each run from that snapshot got them again, an operator's skip would have no effect, and the handler's own
// skips would add up to MaxConsecutiveSkips.
func (o *ownership[T]) listSkipsAfter(snapshot tenure.Position, stored driver.Progress) (string, error) {
	isBehind := snapshot.SequenceNumber() < highestNumber(stored)
	if !isBehind || areOtherGenerations(snapshot.Generation(), stored.Generation()) {
		return "", nil
	}

	skipped, err := o.listSkipped(snapshot.Generation())
	if err != nil {
		return "", err
	}

	covered := append([]seqset.Range{{From: -1, To: stored.SequenceNumber()}}, stored.HandledAhead()...)
	uncovered := seqset.Subtract(skipped, covered)

	return driver.ListAfter(snapshot, seqset.Subtract(skipped, uncovered)), nil
}

// skippedAmong returns the records of those events that were skipped before.
func (d *delivery[T]) skippedAmong(events []Event[T]) (records []groups.SkippedEvent) {
	if len(d.skipped) == 0 {
		return nil
	}

	for i := range events {
		records = append(records, d.skipped[events[i].Position.SequenceNumber()]...)
	}

	return records
}

// succeededAfterSkip is [delivery.succeeded] for a call with events that were skipped before. It writes the first
// checkpoint that covers them, and deletes their records in the same transaction.
//
// The deletion cannot wait for a later checkpoint. If the member stored a mark in between and then crashed, the next
// owner would start after the events, and their records would stay.
func (d *delivery[T]) succeededAfterSkip(call *schedule.Call[Event[T]], records []groups.SkippedEvent) error {
	if err := d.deleteSkipped(records, func() { d.countSuccess(call, time.Now()) }); err != nil {
		return err
	}

	signal(d.roomFreed)

	// The checkpoint has not told the member that work has succeeded.
	d.markSuccess()
	return nil
}

// deleteSkipped deletes records together with a checkpoint. prepare is as for [delivery.checkpoint].
func (d *delivery[T]) deleteSkipped(records []groups.SkippedEvent, prepare func()) error {
	deletions := make([]clientv3.Op, len(records))
	for i, record := range records {
		deletions[i] = d.run.Records.DeleteSkipped(record)
		d.dropSaved(record)
	}

	// If the deletions do not fit in one transaction, the first ones go with checkpoints that do not cover the call yet.
	// That is safe, because the events are durable: after a crash they are repeated, but need no record.
	for len(deletions) > maxDeletions {
		if err := d.checkpoint(func() {}, deletions[:maxDeletions]...); err != nil {
			return err
		}

		deletions = deletions[maxDeletions:]
	}

	return d.checkpoint(prepare, deletions...)
}

package consumer

import (
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/consumer/internal/schedule"
	"github.com/tenure-go/tenure/internal/groups"
)

// A reset or a rewind can deliver a skipped event again. If it succeeds this time, its record has to go, or an operator
// who resubmits the skipped events would apply it twice.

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

	d.skipped = make(map[int64]groups.SkippedEvent)
	for _, event := range records {
		if d.isOfRun(event) && event.SequenceNumber > d.start.SequenceNumber() {
			// This event may be delivered again. Its record is kept without the error, which may be 1 KiB.
			event.Error = ""
			d.skipped[event.SequenceNumber] = event
		}
	}
}

// isOfRun reports whether a skipped event has the run's generation. A recreated stream uses the same numbers for other
// events. A missing generation matches any, as in a checkpoint: the stream may not have stated one at the time.
func (d *delivery[T]) isOfRun(event groups.SkippedEvent) bool {
	return !areOtherGenerations(event.Stream, d.start.Generation())
}

// skippedAmong returns the records of those events that were skipped before.
func (d *delivery[T]) skippedAmong(events []Event[T]) (records []groups.SkippedEvent) {
	if len(d.skipped) == 0 {
		return nil
	}

	for i := range events {
		if record, exists := d.skipped[events[i].Position.SequenceNumber()]; exists {
			records = append(records, record)
		}
	}

	return records
}

// succeededAfterSkip is [delivery.succeeded] for a call with events that were skipped before. It writes the first
// checkpoint that covers them, and deletes their records in the same transaction.
//
// The deletion cannot wait for a later checkpoint. If the member stored a mark in between and then crashed, the next
// owner would start after the events, and their records would stay.
func (d *delivery[T]) succeededAfterSkip(call *schedule.Call[Event[T]], records []groups.SkippedEvent) error {
	if err := d.deleteSkipped(records, func() { d.countSuccess(call) }); err != nil {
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

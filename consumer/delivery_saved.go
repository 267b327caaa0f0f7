package consumer

import (
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/internal/groups"
)

// At ten bad events a second, the records of skips would fill etcd within days. So a partition keeps only the latest
// [groups.MaxSaved] of those whose events OnSkip has saved. Each record states that itself, because an operator's skip
// calls no OnSkip, and an earlier release of the program may have had none.

// savedEvent identifies a saved record of the partition.
type savedEvent struct {
	number     int64
	generation string
}

func savedEventOf(record groups.SkippedEvent) savedEvent {
	return savedEvent{number: record.SequenceNumber, generation: record.Stream}
}

// savedAmong returns the saved records, oldest first. It sorts its argument.
func savedAmong(records []groups.SkippedEvent) (saved []savedEvent) {
	// By their numbers, the records of a recreated stream would be deleted before those of its predecessor.
	slices.SortStableFunc(records, func(a, b groups.SkippedEvent) int { return a.Time.Compare(b.Time) })

	for _, record := range records {
		if record.Saved {
			saved = append(saved, savedEventOf(record))
		}
	}

	return saved
}

// needsRecords reports whether the program can go back before its checkpoint, as after the restore of a ledger, or from
// a snapshot. Without their records, the skipped events would then come again, possibly all in a row.
func (d *delivery[T]) needsRecords() bool {
	receiver := d.ownership.receiver
	return d.ledger != nil || (receiver != nil && receiver.hasSnapshot.Load())
}

// recordSkip returns the operations that store the record of a skip, and delete the saved one that it displaces.
func (d *delivery[T]) recordSkip(record groups.SkippedEvent) []clientv3.Op {
	record.Saved = d.ownership.handler.onSkip != nil && !d.needsRecords()

	put := d.run.Records.PutSkipped(record)
	if !record.Saved {
		return []clientv3.Op{put}
	}

	// After a reset, the event may have the oldest record. A transaction must not put and delete the same key.
	d.dropSaved(record)

	d.mu.Lock()
	defer d.mu.Unlock()

	d.saved = append(d.saved, savedEventOf(record))
	if len(d.saved) <= groups.MaxSaved {
		return []clientv3.Op{put}
	}

	oldest := d.saved[0]
	d.saved = d.saved[1:]

	return []clientv3.Op{put, d.run.Records.DeleteSkipped(groups.SkippedEvent{
		Group: record.Group, PartitionID: record.PartitionID, SequenceNumber: oldest.number, Stream: oldest.generation,
	})}
}

// dropSaved stops counting a record that is about to be replaced or deleted.
func (d *delivery[T]) dropSaved(record groups.SkippedEvent) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if i := slices.Index(d.saved, savedEventOf(record)); i >= 0 {
		d.saved = slices.Delete(d.saved, i, i+1)
	}
}

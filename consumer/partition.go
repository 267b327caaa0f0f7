package consumer

import (
	"errors"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver"
)

// Partition identifies an owned partition, and connects its stream or ledger to the consumer. Its methods are safe for
// concurrent use.
//
// A program can also create one, to open a stream or to test a handler without a consumer. Its methods then do nothing.
// A copy stays connected to the consumer, so to change a field, copy the partition instead of creating a new one.
type Partition struct {
	Group tenure.Group
	ID    string

	// FencingToken increases with every new ownership of the partition, for fencing other systems. Retries of a call have
	// the same token.
	FencingToken int64

	// These are nil unless a consumer has created the partition.
	consumer *Consumer
	run      *driver.Run
	log      *zap.Logger

	wantsBatches bool
}

// Logger returns the consumer's logger with the fields "group", "owner" and "partition". It is never nil. Repeated
// warnings and errors are limited as described for Options.Logger.
func (p *Partition) Logger() *zap.Logger {
	if p.log == nil {
		return zap.NewNop()
	}

	return p.log
}

// HasOutsideOwners reports whether the group currently has owners that are not members, such as the processors of an
// Event Hubs SDK during a migration. Those do not pass a fencing token to the broker, so a stream that does must leave
// them a way to take the partition over.
func (p *Partition) HasOutsideOwners() bool {
	return p.run != nil && p.run.HasNonMembers()
}

// WantsBatches reports whether the handler's calls are as large as the reader's pages make them: it is a [Loop], or a
// [Batch] of several events without a wait. A reader should then wait a moment for the events that are in flight. For
// other handlers, that would only delay the first event.
func (p *Partition) WantsBatches() bool { return p.wantsBatches }

// CountDuplicates adds to the metric tenure_events_duplicate_total. A ledger calls it with the number of events that
// it has omitted because they are already applied. A number below 1 is ignored.
//
// Not stable: this is for Tenure's own packages, and may change or be removed in any release.
func (p *Partition) CountDuplicates(events int) {
	if p.consumer != nil && events > 0 {
		p.consumer.meters.duplicates.Add(float64(events))
	}
}

// FailConsumer stops the whole consumer, for a problem that neither a retry nor another member can fix, such as a
// consumer group that the broker does not know. It returns immediately. The consumer drains all its partitions and
// leaves the group, as if its context were canceled, but [Consumer.Run] returns err. Only the first call counts.
//
// A handler that has not processed its events must still return an error. From now on, the errors of all handler calls
// are treated as [tenure.Transient]: they use up no attempt, and no further event is skipped.
func (p *Partition) FailConsumer(err error) {
	// This is a method, and not an error that a callback returns. The meaning of such an error would depend on the
	// callback, and on how it combines with tenure.Permanent and with the splitting of batches.
	if err == nil {
		err = errors.New("consumer: Partition.FailConsumer was called with a nil error")
	}

	if p.consumer != nil {
		p.consumer.fail(err)
	}
}

// checkTrust reads the trust clock, and cancels the contexts of the ownership if the lease can no longer be trusted.
// After a suspended machine resumes, their timers would do so up to 0.4 s too late.
func (p *Partition) checkTrust() {
	if p.run != nil {
		_ = p.run.Owned.Err()
	}
}

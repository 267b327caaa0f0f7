package consumer

import (
	"context"
	"fmt"

	"github.com/tenure-go/tenure"
)

// Bounds is what a partition holds at one moment. From them, the consumer decides where each reader starts:
//
//   - Without a checkpoint, where [Source].Start says.
//   - If the checkpoint is of another generation, the partition was recreated. It starts at Earliest, with a warning.
//   - If the checkpoint is before Earliest, events have expired. It starts at Earliest, and reports how many.
//   - If events after Latest were already read, the partition was truncated. It is paused, see [TruncatedError].
//   - Otherwise after the checkpoint.
//
// So [Stream].Open gets a position from Earliest to Latest, with the current generation. Only the offsets of a stream
// that accepts them are passed on even if they may have expired. A reader that finds its position out of range, or its
// partition recreated, only has to return an error.
type Bounds struct {
	// Generation changes when the partition is deleted and created again, and at no other time: a topic's ID, or a
	// table's creation time. It may be empty, but then a recreated partition is at best seen as a truncated one. The
	// consumer adds it to the positions of events, so a reader need not, and must not state another one.
	//
	// A stream may begin to state one at any time, which restarts the partition at its checkpoint. But never change its
	// format: that counts as a recreation, and even exactlyonce applies all events again.
	Generation string

	// Earliest is the position of the last event that the partition has dropped, or [tenure.Earliest] if there is none.
	// All numbers from the checkpoint up to it count as expired events. So unless the stream is Dense, do not derive it
	// from the first event that remains: the numbers before that may never have been used.
	//
	// Latest is the last position that the partition has ever used, even for a record that the stream does not deliver:
	// no page may end after it. The two have the same sequence number if the partition is empty. Both need a sequence
	// number, and may have an offset.
	Earliest, Latest tenure.Position

	// NeverTruncated states that the service never reuses a sequence number within a generation. Event Hubs does not,
	// except after a forced failover, which its reader reports.
	//
	// A checkpoint after Latest then pauses nothing. If it has no generation, it must belong to an earlier one. Set
	// Generation too, or a ledger takes the events of a recreated partition for those that it has applied.
	NeverTruncated bool
}

// TruncatedError means that a partition has lost its most recent events, and reuses their sequence numbers, as after a
// restore from a backup. Reading on would miss the new events that have those numbers.
//
// The consumer detects this if the stream has [Bounds] and has not yet grown back to its former length. A stream that
// can tell later, as Kafka can from leader epochs, returns this error from Open or Read. In both cases the consumer
// pauses the partition until an operator has run "tenure checkpoint truncate" and "tenure partition resume".
type TruncatedError struct {
	// Last is the highest sequence number that may have survived, or -1 if none has. It is shown to the operator as an
	// upper bound.
	Last int64
}

func (e *TruncatedError) Error() string {
	return fmt.Sprintf("the stream has gone back to sequence number %d or earlier", e.Last)
}

// Start is where a partition without a checkpoint starts.
type Start int

const (
	// StartAtEarliest is the default: the first event that the partition still has.
	StartAtEarliest Start = iota

	// StartAtLatest skips the events that the partition already has. It is meant for a new group. A partition that is
	// added later would lose the events that arrive before a member opens it, so the consumer gives it a checkpoint at
	// [tenure.Earliest].
	StartAtLatest

	// StartInOpen leaves the choice to Open, which gets the zero position, for example to start at a time.
	StartInOpen

	// StartInFuture is like StartInOpen, for a time that has not come yet. Open cannot report such a start, so
	// [Consumer.RunToEnd] rejects it instead of waiting.
	StartInFuture
)

// startOf returns where a partition without a checkpoint starts.
func (s *Source) startOf(partition string) Start {
	if s.Start == nil {
		return StartAtEarliest
	}

	return s.Start(partition)
}

// boundsOf returns the validated bounds of a partition.
func (s *Source) boundsOf(ctx context.Context, partition string) (Bounds, error) {
	ctx, cancel := context.WithTimeout(ctx, boundsInterval)
	defer cancel()

	b, err := s.Bounds(ctx, partition)
	if err != nil {
		return Bounds{}, fmt.Errorf("get the bounds: %w", err)
	}

	areNumbered := b.Earliest.HasSequenceNumber() && b.Latest.HasSequenceNumber()
	areInOrder := -1 <= b.Earliest.SequenceNumber() && b.Earliest.SequenceNumber() <= b.Latest.SequenceNumber()
	if !areNumbered || !areInOrder {
		return Bounds{}, tenure.Permanent(fmt.Errorf("the bounds have Earliest at %v and Latest at %v: "+
			"want sequence numbers of -1 or more, and Earliest not after Latest", b.Earliest, b.Latest))
	}

	return b, nil
}

// isRecreatedSince reports whether a position belongs to an earlier generation. A position without a generation, as
// operators and other clients write it, belongs to the current one unless that is impossible: it lies beyond
// the end of a partition that is never truncated.
func (b Bounds) isRecreatedSince(at tenure.Position) bool {
	if at.Generation() == "" {
		return b.NeverTruncated && at.SequenceNumber() > b.Latest.SequenceNumber()
	}

	return b.Generation != "" && at.Generation() != b.Generation
}

// checkEnd returns a [TruncatedError] if the partition ends before a sequence number that it has had.
func (b Bounds) checkEnd(highest int64) error {
	if last := b.Latest.SequenceNumber(); highest > last && !b.NeverTruncated {
		return &TruncatedError{Last: last}
	}

	return nil
}

// lag returns the default for Options.Lag, which may be nil.
func (s *Source) lag() func(context.Context, string, tenure.Position) (int64, error) {
	if s.Lag == nil && s.Bounds != nil {
		return s.lagFromBounds
	}

	return s.Lag
}

// lagFromBounds counts the numbers after a position. Expired events do not count.
func (s *Source) lagFromBounds(ctx context.Context, partition string, after tenure.Position) (int64, error) {
	b, err := s.boundsOf(ctx, partition)
	if err != nil {
		return 0, err
	}

	// An offset cannot be compared with the bounds. If we counted from Earliest instead, all retained events would be
	// reported as lag, even if the offset is that of the last one.
	if isOffsetOnly(after) && !b.isRecreatedSince(after) {
		return 0, fmt.Errorf("the checkpoint has only %v, but the lag needs a sequence number or Source.Lag", after)
	}

	from := b.Earliest.SequenceNumber()
	if !b.isRecreatedSince(after) {
		from = max(from, after.SequenceNumber())
	}

	return max(0, b.Latest.SequenceNumber()-from), nil
}

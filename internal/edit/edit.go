// Package edit computes the checkpoints that an operator's commands write: for a skip, a truncation, a reset and a
// retry. It does no I/O. The command and the simulation call the same functions, and pass the results to
// [groups.Store.RewriteCheckpoints].
package edit

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/ledger"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/seqset"
)

// ErrNoSequenceNumber means that an edit needs a position with a sequence number, and has none.
var ErrNoSequenceNumber = errors.New("the position has no sequence number")

// Skip returns a partition's checkpoint as if the event had been handled, and the record of the skip. by names the
// operator.
//
// Errors: [ErrNoSequenceNumber] for the stored checkpoint; another error if the event does not block the partition.
func Skip(
	since *groups.Snapshot, partition string, event int64, by string,
) (tenure.Checkpoint, groups.SkippedEvent, error) {
	c := since.Checkpoints[partition]
	if !c.Position.HasSequenceNumber() {
		return c, groups.SkippedEvent{}, ErrNoSequenceNumber
	}

	handled, _, _ := seqset.Decode(c.Ahead, record.NullableNumber(c.Position))
	at, after, isNew := seqset.Insert(c.Position.SequenceNumber(), handled, event)
	if !isNew {
		return c, groups.SkippedEvent{}, fmt.Errorf("event %d is already handled", event)
	}

	// A mistyped number would skip an event that the handler has never tried. So the event must directly follow the
	// checkpoint, precede an event that is already handled, or be the one that the owner has reported as failing.
	followsCheckpoint := at != c.Position.SequenceNumber()
	precedesHandled := len(handled) > 0 && event < handled[len(handled)-1].To
	failing := since.Failures[partition].SequenceNumber
	isFailing := failing != nil && *failing == event
	if !followsCheckpoint && !precedesHandled && !isFailing {
		return c, groups.SkippedEvent{}, fmt.Errorf("the partition is not blocked at event %d", event)
	}

	if followsCheckpoint {
		c = record.WithNullable(c, &at, nil)
	}

	c.Ahead = seqset.Encode(at, 0, after)
	c.OwnerID = by

	return c, groups.SkippedEvent{
		Group: since.Group, PartitionID: partition, SequenceNumber: event, Stream: c.Position.Generation(),
		OwnerID: by, Error: cmp.Or(since.Failures[partition].Error, "skipped by hand"), Time: time.Now(),
	}, nil
}

// Truncate returns a partition's checkpoint after its stream has lost the events after last. by names the operator.
//
// Errors: [ErrNoSequenceNumber] for the stored checkpoint; another error if the partition's pause shows that last is
// too high.
func Truncate(since *groups.Snapshot, partition string, last int64, by string) (tenure.Checkpoint, error) {
	old := since.Checkpoints[partition]
	if !old.Position.HasSequenceNumber() {
		return old, ErrNoSequenceNumber
	}

	limit, err := strconv.ParseInt(since.Controls.Paused[partition].Survived, 10, 64)
	if err == nil && last > limit {
		return old, fmt.Errorf("the stream had gone back to %d or earlier", limit)
	}

	// A checkpoint beyond the last surviving event moves back to it. If the group was lagging when the events were lost,
	// its position stays, because it must still handle those that have survived.
	next := tenure.Checkpoint{Group: since.Group, PartitionID: partition, OwnerID: by, Position: old.Position}
	if number := old.Position.SequenceNumber(); number > last {
		next.Position = tenure.At(last).WithGeneration(old.Position.Generation())
	} else {
		// New events will get the numbers of the lost ones. If those stayed listed as handled, the new ones would be
		// skipped. Decode cannot fail, because the record was validated.
		handled, _, _ := seqset.Decode(old.Ahead, &number)
		lost := []seqset.Range{{From: last + 1, To: math.MaxInt64 - 1}}
		next.Ahead = seqset.Encode(number, 0, seqset.Subtract(handled, lost))
	}

	request := ledger.NewForget(last)
	request.Truncated = true
	next.Ledger = request.Encode()

	return next, nil
}

// Reset completes the checkpoint that replaces the stored one in a reset. With reapply, it asks a ledger to forget the
// events after the new position.
//
// Errors: [ErrNoSequenceNumber] for the new position, if reapply is set.
func Reset(since *groups.Snapshot, wanted tenure.Checkpoint, reapply bool) (tenure.Checkpoint, error) {
	old := since.Checkpoints[wanted.PartitionID]

	// A position that does not name a generation of the stream refers to that of the checkpoint that it replaces.
	if wanted.Position.Generation() == "" {
		wanted.Position = wanted.Position.WithGeneration(old.Position.Generation())
	}

	// If a truncation is followed by a reset before any owner has seen it, its numbers still belong to new events. An
	// earlier request to reapply is replaced, so that the operator can take it back.
	pending, _ := ledger.DecodeForget(old.Ledger)
	if pending.Truncated {
		wanted.Ledger = old.Ledger
	}

	if !reapply {
		return wanted, nil
	}

	if !wanted.Position.HasSequenceNumber() {
		return wanted, ErrNoSequenceNumber
	}

	if after := max(wanted.Position.SequenceNumber(), -1); !pending.Truncated || after < pending.After {
		wanted.Ledger = ledger.NewForget(after).Encode()
	}

	return wanted, nil
}

// Retry returns a checkpoint whose failed events are due, and reports whether any of them had a delay.
func Retry(c tenure.Checkpoint) (_ tenure.Checkpoint, wasDelayed bool) {
	// This cannot fail, because the record was validated.
	failed, _ := record.DecodeRetries(c.Retries)

	for i := range failed {
		wasDelayed = wasDelayed || !failed[i].Due.IsZero()
		failed[i].Due = time.Time{}
	}

	c.Retries = record.EncodeRetries(failed)
	return c, wasDelayed
}

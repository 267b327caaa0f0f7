// Package edit computes the checkpoints that an operator's commands write: for a skip, a truncation, a reset and a
// retry. The command and the simulation call the same functions, and pass the results to
// [groups.Store.RewriteCheckpoints].
//
// The functions are pure. Each starts from the stored checkpoint, and changes only the fields that it names. So none of
// them touches the ledger's summary, without which the next owner would not notice a restore of its database.
package edit

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/record/ledger"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// ErrNoSequenceNumber means that an edit needs a position with a sequence number, and has none.
var ErrNoSequenceNumber = errors.New("the position has no sequence number")

// ErrNeedsReapply means that a reset names a generation, although the ledger's record has none. The next owner would
// take the record for that generation's, and omit its events if they have the numbers of applied ones.
var ErrNeedsReapply = errors.New("the exactly-once record has no generation")

// Request identifies one edit of one partition.
type Request struct {
	Partition string
	Operator  string
	Time      time.Time
	ID        string // unique, see [ledger.Forget]
}

// NewRequest returns a request with the current time and a random ID.
func NewRequest(partition, operator string) Request {
	return Request{Partition: partition, Operator: operator, Time: time.Now(), ID: rand.Text()}
}

// stored returns the partition's checkpoint, signed by the operator. Its position is zero if there is none.
func (r Request) stored(since *groups.Snapshot) tenure.Checkpoint {
	c := since.Checkpoints.Get(r.Partition)
	c.Group = since.Group
	c.PartitionID = r.Partition
	c.OwnerID = r.Operator

	return c
}

// forget returns a checkpoint's request to forget events, after a change. A ledger carries out each ID only once, so
// other numbers need another ID.
func (r Request) forget(pending string, change func(*ledger.Forget)) string {
	// This cannot fail, because the record was validated.
	request, _ := ledger.DecodeForget(pending)

	change(&request)
	if request.Encode() != pending {
		request.ID = r.ID
	}

	return request.Encode()
}

// Skip marks an event as handled, in the position or in the list, and the partition as no longer blocked. It also
// returns the record of the skip.
//
// Errors: [ErrNoSequenceNumber] for the stored checkpoint; another error if the event is already handled, or if the
// skip needs the list, and that is full or of no use to the group's program.
func Skip(since *groups.Snapshot, r Request, event int64) (tenure.Checkpoint, groups.SkippedEvent, error) {
	c := r.stored(since)
	if !c.Position.HasSequenceNumber() {
		return c, groups.SkippedEvent{}, ErrNoSequenceNumber
	}

	handled := handledAhead(c)
	at, after, isNew := seqset.Insert(c.Position.SequenceNumber(), handled, event)
	if !isNew {
		return c, groups.SkippedEvent{}, fmt.Errorf("event %d is already handled", event)
	}

	switch isRunning := len(since.Members)+len(since.Processors) > 0; {
	case at != c.Position.SequenceNumber():
		c = record.WithNullable(c, &at, nil)
	case isRunning && !hasConsumer(since, r.Partition):
		return c, groups.SkippedEvent{}, fmt.Errorf("the group's program can skip only the event that follows its "+
			"checkpoint, which is %d, not %d", at+1, event)
	}

	c.State.Ahead = seqset.Encode(at, 0, after)
	if len(c.State.Ahead) > seqset.MaxBytes {
		return c, groups.SkippedEvent{}, errors.New("the checkpoint can list no more events: skip the oldest one first")
	}

	// The partition's error may be that of another event.
	failure := since.Failures[r.Partition]
	if named := failure.SequenceNumber; named != nil && *named != event {
		failure.Error = ""
	}

	c.State.Blocked = false

	return c, groups.SkippedEvent{
		Group: since.Group, PartitionID: r.Partition, SequenceNumber: event, Stream: c.Position.Generation(),
		OwnerID: r.Operator, Error: cmp.Or(failure.Error, "skipped by hand"), Time: r.Time,
	}, nil
}

// Blocks reports whether an unhandled event is known to block its partition: it directly follows the checkpoint,
// precedes one that is handled, or is the one that the owner has named.
func Blocks(since *groups.Snapshot, partition string, event int64) bool {
	c := since.Checkpoints.Get(partition)
	named := since.Failures[partition].SequenceNumber

	followsCheckpoint := event == c.Position.SequenceNumber()+1
	precedesHandled := event < seqset.Last(handledAhead(c))

	return followsCheckpoint || precedesHandled || (named != nil && *named == event)
}

// Truncate cuts the position, the list and the retries to last, and asks a ledger to forget the later events. The
// stream has lost those, and gives their numbers to new ones.
//
// Errors: [ErrNoSequenceNumber] for the stored checkpoint; another error if the partition's pause shows that last is
// too high.
//
// A reset to last would not do: if the group is behind, it would skip the events in between. Unlike a reset, a
// truncation cannot take the partition from a running owner. That owner could still apply the lost events in its
// buffer, and the ledger would then omit the new events with their numbers.
func Truncate(since *groups.Snapshot, r Request, last int64) (tenure.Checkpoint, error) {
	c := r.stored(since)
	if !c.Position.HasSequenceNumber() {
		return c, ErrNoSequenceNumber
	}

	limit, err := strconv.ParseInt(since.Controls.Paused[r.Partition].Survived, 10, 64)
	if err == nil && last > limit {
		return c, fmt.Errorf("the stream had gone back to %d or earlier", limit)
	}

	// If the group was lagging when the events were lost, its position stays, because it must still handle those that
	// have survived.
	survivors := seqset.UpTo(handledAhead(c), last)
	if c.Position.SequenceNumber() > last {
		c = record.WithNullable(c, &last, nil)
	}

	c.State.Ahead = seqset.Encode(c.Position.SequenceNumber(), 0, survivors)

	isLost := func(entry record.Retry) bool { return entry.SequenceNumber > last }
	c.State.Retries = record.EncodeRetries(slices.DeleteFunc(retriesOf(c), isLost))
	c.State.Forget = r.forget(c.State.Forget, func(f *ledger.Forget) { f.Truncated = min(f.Truncated, last) })

	return c, nil
}

// NeedsTruncate reports whether a partition is paused because its stream has gone back, and still has numbers that
// [Truncate] would cut.
func NeedsTruncate(since *groups.Snapshot, partition string) bool {
	c := since.Checkpoints.Get(partition)

	survived, err := strconv.ParseInt(since.Controls.Paused[partition].Survived, 10, 64)
	if err != nil {
		return false
	}

	// A low checkpoint is not enough. A ledger or a Loop's snapshot would still have the lost numbers, and omit the new
	// events. After a deletion or an import, the checkpoint does not even show whether there is one.
	if request, _ := ledger.DecodeForget(c.State.Forget); request.After() > survived {
		return true
	}

	isLost := func(entry record.Retry) bool { return entry.SequenceNumber > survived }
	highest := max(c.Position.SequenceNumber(), seqset.Last(handledAhead(c)))

	return highest > survived || slices.ContainsFunc(retriesOf(c), isLost)
}

// Reset sets the position, and clears what belongs to the old one: the list, the retries, the count of skips and its
// limit, and whether the partition is blocked or finished. With reapply, it asks a ledger to forget the events after
// the new position. Without, it takes back an earlier request of that kind.
//
// A reset alone reapplies nothing, because it may be meant to retry skipped events, and must then apply only those.
// Only the operator knows which is intended, and has to remove the earlier results before events are applied again.
//
// Errors: [ErrNoSequenceNumber] for the new position, if reapply is set; [ErrNeedsReapply].
func Reset(since *groups.Snapshot, r Request, to tenure.Position, reapply bool) (tenure.Checkpoint, error) {
	c := r.stored(since)
	if reapply && !to.HasSequenceNumber() {
		return c, ErrNoSequenceNumber
	}

	namesFirstGeneration := to.Generation() != "" && c.Position.Generation() == ""
	if namesFirstGeneration && c.State.Ledger != "" && !reapply {
		return c, ErrNeedsReapply
	}

	// A position that does not name a generation of the stream refers to that of the checkpoint that it replaces.
	c.Position = to.WithGeneration(cmp.Or(to.Generation(), c.Position.Generation()))
	c.EmptyOffset = false
	c.State.Reset = true

	c.State.Ahead = ""
	c.State.Retries = ""
	c.State.Skips = 0
	c.State.SkipLimit = 0
	c.State.Blocked = false
	c.State.Finished = false

	c.State.Forget = r.forget(c.State.Forget, func(f *ledger.Forget) {
		f.Reapply = ledger.Never
		if reapply {
			f.Reapply = max(to.SequenceNumber(), -1)
		}
	})

	return c, nil
}

// Retry ends the delays of the failed events. If the partition [IsSkipping], it also allows that many further skips in
// a row, in place of an earlier allowance. It reports whether it has done either.
func Retry(since *groups.Snapshot, r Request, allowSkips int) (_ tenure.Checkpoint, isEdited bool) {
	c := r.stored(since)

	failed := retriesOf(c)
	for i := range failed {
		isEdited = isEdited || !failed[i].Due.IsZero()
		failed[i].Due = time.Time{}
	}

	c.State.Retries = record.EncodeRetries(failed)

	if allowSkips > 0 && IsSkipping(since, r.Partition) {
		c.State.SkipLimit = c.State.Skips + min(allowSkips, math.MaxInt32-c.State.Skips)
		isEdited = true
	}

	return c, isEdited
}

// IsSkipping reports whether a partition is in a series of skips. Any other would keep an allowance for as long as it
// is idle, and might spend it on a release that the operator has never seen.
func IsSkipping(since *groups.Snapshot, partition string) bool {
	c := since.Checkpoints.Get(partition)

	// The checkpoint of a Loop may still be before the series.
	return c.State.Skips > 0 || (record.HasPosition(c) && since.Failures[partition].IsAtSkipLimit())
}

// DropsOffset reports whether next replaces a checkpoint by one that lacks an offset which the partition's program may
// need. A worker that resumes at its offset would start over.
//
// The checkpoint does not show whether a program resumes at its offset or at its sequence number. So an offset counts
// as needed, unless a record states otherwise.
func DropsOffset(since *groups.Snapshot, next tenure.Checkpoint) bool {
	hadOffset := since.Checkpoints.Get(next.PartitionID).Position.Offset() != ""

	// The number is -1 for a deletion and for the earliest position, where starting over is the purpose.
	lacksOffset := next.Position.SequenceNumber() != -1 && next.Position.Offset() == ""

	return hadOffset && lacksOffset && !hasConsumer(since, next.PartitionID)
}

// hasConsumer reports whether package consumer is known to read a partition. Its streams accept any sequence number
// without an offset.
func hasConsumer(since *groups.Snapshot, partition string) bool {
	// Only a consumer pauses its own partition. The commands in the pause's reason must work after the fleet has stopped.
	if pause := since.Controls.Paused[partition]; pause.Failed && !pause.Lost {
		return true
	}

	for _, m := range since.Members {
		if !m.Consumer {
			return false
		}
	}

	// SDK clients may share the group, and get the partition next.
	return len(since.Members) > 0 && len(since.Processors) == 0
}

// handledAhead decodes a checkpoint's list. That cannot fail, because the record was validated.
func handledAhead(c tenure.Checkpoint) []seqset.Range {
	handled, _, _ := seqset.Decode(c.State.Ahead, record.NullableNumber(c.Position))
	return handled
}

// retriesOf decodes a checkpoint's retries, which cannot fail either.
func retriesOf(c tenure.Checkpoint) []record.Retry {
	failed, _ := record.DecodeRetries(c.State.Retries)
	return failed
}

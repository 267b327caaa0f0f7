package driver

import (
	"context"
	"errors"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// Ledger is what [EventLedger] and [PartLedger] have in common.
//
// They are internal because they get a drain signal, and one that stopped midway and returned nil would count as done.
// They may use it only while they wait for a connection or a takeover, before the program's function is called.
//
// A plain function for consumer.Batch or job.Steps would be simpler than a ledger. But it is called only when there is
// work, and cannot move a checkpoint, so it could not recover from a restore.
type Ledger interface {
	// Attach is called right after the ledger was opened, before any other method.
	Attach(owner LedgerOwner)

	// Close is always called, after all other calls have returned. Its error is only logged.
	Close() error
}

// LedgerOwner is what a [Ledger] knows about the ownership that it was opened for. It is zero if a job has opened the
// ledger only to ask whether its part is done.
type LedgerOwner struct {
	// Draining is closed when the partition should be released. A call that is still waiting to start its work then
	// returns [ErrStopped].
	Draining <-chan struct{}

	// StallLimit is Options.StallLimit. The ledger makes it the deadline of each transaction, and limits everything before
	// that to stall.LedgerLimit. So the owner allows a call the sum of both.
	StallLimit time.Duration

	// Position returns a part's latest checkpoint. It is nil for a consumer.
	Position func() tenure.Position
}

// ErrStopped is the result of a [Ledger]'s call that has not started its work because of a drain. The work is left to
// the next owner, but the call has not failed.
var ErrStopped = errors.New("stopped before the work was done")

// EventLedger is a destination that records, atomically with the effects, which events of one partition it has applied.
// Package exactlyonce implements it for Postgres.
//
// The ledger is the source of truth. Each checkpoint carries a summary of its [Record]. If a later record with the same
// ID lacks some of those events, for example after a restore from a backup, the consumer logs a warning, rewinds, and
// delivers them again. So it does with the events that were skipped since the backup, but not with those that an
// operator's reset moved past.
type EventLedger[E any] interface {
	Ledger

	// Forget removes the sequence numbers above after from the partition's records of all generations, so that events
	// with those numbers are applied again. It is called before Resume, if an operator has asked for it. It must do
	// nothing if it has carried out the same request before: a former owner can repeat it at any time.
	Forget(ctx context.Context, request string, after int64) error

	// Resume is called before any event. A partition has one record for each generation of its stream (see
	// consumer.Bounds.Generation), and Resume chooses the one in which all of this ledger's events are recorded:
	//
	//   - If generation is empty, the partition's newest record. The events then get that record's generation.
	//   - If adopt is set and the only record has the empty generation, that one, which it renames. The stream has begun
	//     to state a generation, and its events are the same.
	//   - Otherwise the record of that generation.
	//
	// It creates the record if there is none. All that must be atomic, even against a former owner's late call: if two
	// records held the same events, each would let them be applied once.
	//
	// A drain cancels ctx. After an error, the partition restarts with exponential backoff.
	Resume(ctx context.Context, generation string, adopt bool) error

	// Apply is like the function of consumer.Batch, but must omit the events that are already recorded. With
	// consumer.Options.Concurrency, it is called concurrently. To report the omitted events, call
	// consumer.Partition.CountDuplicates.
	Apply(ctx context.Context, events []E) error

	// Record returns everything that this ledger has read from its record or committed to it, even if the record has
	// since lost some of it. It is called for each checkpoint, possibly concurrently with other methods, and must not
	// block.
	Record() Record

	// Verify checks that the record has lost nothing. It is called after each CheckpointInterval without a successful
	// Apply, and never concurrently with Apply. A drain cancels ctx. Errors other than [ErrLedgerChanged] are only
	// logged.
	Verify(ctx context.Context) error
}

// Record is what an [EventLedger] has recorded for one generation of a partition.
type Record struct {
	// ID identifies the destination, and must survive a restore from a backup. If it differs from the ID in the
	// checkpoint, the consumer treats it as a different destination: if events were applied before, the partition
	// fails until its checkpoint is reset. If you switch back to a previous destination, the consumer redelivers the
	// events that this destination has lost, and those that were applied elsewhere in the meantime.
	ID string

	// Generation is the stream generation of the events.
	Generation string

	// Applied holds the sequence numbers of the applied events, as ascending, disjoint ranges. Record each event
	// together with its consumer.Event.Gap, or every gap starts a new range.
	Applied []seqset.Range
}

// MemoryGeneration is the generation of all streams of package consumertest. It does not show that two are the same.
const MemoryGeneration = "memory"

// ErrLedgerChanged is returned by [EventLedger].Apply and Verify if the record has lost events, or has another ID or
// generation. It does not count as a failure of the event: the consumer closes the ledger, opens a new one, and
// resumes.
var ErrLedgerChanged = errors.New("the ledger's record has changed")

// PartLedger is a destination that records the progress of one part atomically with its effects. The ledger, not etcd,
// is the source of truth for that progress. Package exactlyonce implements it for Postgres. Its methods are never
// called concurrently.
type PartLedger interface {
	Ledger

	// Step does the next piece of work from the ledger's own cursor, and reports whether the part is done. The first
	// 200 bytes of progress are stored in etcd, for display only.
	Step(ctx context.Context) (done bool, progress string, err error)

	// Done reports whether the ledger records the part as done. It must not change anything.
	Done(ctx context.Context) (bool, error)
}

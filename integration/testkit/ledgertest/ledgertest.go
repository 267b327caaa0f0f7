// Package ledgertest has the tests that both the ledger on Postgres and the simulation's model of it must pass. A model
// that is kinder than the real thing hides defects.
//
// It is for Tenure's own tests, and is not a supported API.
package ledgertest

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// ApplyFunc is a program's function.
type ApplyFunc[T any] func(ctx context.Context, events []consumer.Event[T]) error

// Database is an empty database for one partition.
type Database[T any] struct {
	// Open returns the ledger of an owner with a fencing token.
	Open func(token int64, apply ApplyFunc[T]) driver.EventLedger[consumer.Event[T]]

	// BackUp takes a backup.
	BackUp func() (restore func())

	// Occupy leaves the latest ledger without a free connection, until the test ends.
	Occupy func()
}

// Run runs each test with a new database.
func Run[T any](t *testing.T, newDatabase func(t *testing.T) Database[T]) {
	t.Helper()

	for name, test := range map[string]func(*suite[T]){
		"OmitsAppliedEvents":      (*suite[T]).omitsAppliedEvents,
		"FormerOwnerGoesOn":       (*suite[T]).formerOwnerGoesOn,
		"NoticesRestore":          (*suite[T]).noticesRestore,
		"ForgetsOnce":             (*suite[T]).forgetsOnce,
		"ChoosesGeneration":       (*suite[T]).choosesGeneration,
		"RollsBackLateCall":       (*suite[T]).rollsBackLateCall,
		"StopsWaitingDuringDrain": (*suite[T]).stopsWaitingDuringDrain,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(&suite[T]{t: t, db: newDatabase(t)})
		})
	}
}

// suite is the state of one test.
type suite[T any] struct {
	t  *testing.T
	db Database[T]

	token int64
	owner driver.LedgerOwner              // for the next ledger
	work  func(ctx context.Context) error // what the function does, or nil
	given []int64                         // the events that it has got
}

// open returns the ledger of a new owner.
func (s *suite[T]) open() driver.EventLedger[consumer.Event[T]] {
	s.token++
	ledger := s.db.Open(s.token, func(ctx context.Context, events []consumer.Event[T]) error {
		for _, e := range events {
			s.given = append(s.given, e.Position.SequenceNumber())
		}

		if s.work != nil {
			return s.work(ctx)
		}

		return nil
	})

	ledger.Attach(s.owner)
	return ledger
}

// claim opens and resumes a ledger.
func (s *suite[T]) claim(generation string) driver.EventLedger[consumer.Event[T]] {
	ledger := s.open()
	require.NoError(s.t, ledger.Resume(s.t.Context(), generation, true))

	return ledger
}

func (s *suite[T]) apply(ledger driver.EventLedger[consumer.Event[T]], numbers ...int64) error {
	events := make([]consumer.Event[T], len(numbers))
	for i, n := range numbers {
		events[i].Position = tenure.At(n)
	}

	return ledger.Apply(s.t.Context(), events)
}

func upTo(last int64) []seqset.Range { return []seqset.Range{{From: 0, To: last}} }

var errBroken = errors.New("broken")

func (s *suite[T]) omitsAppliedEvents() {
	// The gap before an event is recorded with it, and a failed call records nothing.
	first := s.claim("g")
	require.NoError(s.t, first.Apply(s.t.Context(), []consumer.Event[T]{{Position: tenure.At(2), Gap: 2}}))

	s.work = func(context.Context) error { return errBroken }
	require.ErrorIs(s.t, s.apply(first, 3), errBroken)
	s.work = nil

	second := s.claim("g")
	require.Equal(s.t, upTo(2), second.Record().Applied)
	require.NoError(s.t, s.apply(second, 2, 3))
	require.Equal(s.t, []int64{2, 3, 3}, s.given)
}

// A lower fencing token stops nothing. Each ledger takes the record back, and learns what the other has applied.
func (s *suite[T]) formerOwnerGoesOn() {
	former := s.claim("g")
	current := s.claim("g")

	require.NoError(s.t, s.apply(current, 0))
	require.NoError(s.t, s.apply(former, 0, 1))
	require.NoError(s.t, s.apply(current, 1, 2))

	require.Equal(s.t, []int64{0, 1, 2}, s.given)
}

func (s *suite[T]) noticesRestore() {
	ledger := s.claim("g")
	require.NoError(s.t, s.apply(ledger, 0))
	restore := s.db.BackUp()
	require.NoError(s.t, s.apply(ledger, 1))
	restore()

	// A duplicate does not reach the database, but any other call does.
	require.NoError(s.t, s.apply(ledger, 1))
	require.ErrorIs(s.t, ledger.Verify(s.t.Context()), driver.ErrLedgerChanged)
	require.ErrorIs(s.t, s.apply(ledger, 2), driver.ErrLedgerChanged)

	// The ledger still knows what it has committed, and the next one finds less under the same ID.
	before, after := ledger.Record(), s.claim("g").Record()
	require.Equal(s.t, upTo(1), before.Applied)
	require.Equal(s.t, upTo(0), after.Applied)
	require.Equal(s.t, before.ID, after.ID)
}

func (s *suite[T]) forgetsOnce() {
	former := s.claim("g")
	require.NoError(s.t, s.apply(former, 0, 1, 2))

	require.NoError(s.t, s.open().Forget(s.t.Context(), "request", 0))
	require.ErrorIs(s.t, s.apply(former, 3), driver.ErrLedgerChanged)
	require.NoError(s.t, s.apply(s.claim("g"), 1))

	// A late copy of the request leaves the new event alone.
	require.NoError(s.t, s.open().Forget(s.t.Context(), "request", 0))
	require.Equal(s.t, upTo(1), s.claim("g").Record().Applied)
}

func (s *suite[T]) choosesGeneration() {
	unnamed := s.claim("")
	require.NoError(s.t, s.apply(unnamed, 0))

	// The first generation adopts the record, and the second gets its own.
	require.Equal(s.t, upTo(0), s.claim("a").Record().Applied)
	require.ErrorIs(s.t, s.apply(unnamed, 1), driver.ErrLedgerChanged)
	require.Empty(s.t, s.claim("b").Record().Applied)

	// A version without generations uses the newest.
	require.Equal(s.t, "b", s.claim("").Record().Generation)
}

func (s *suite[T]) rollsBackLateCall() {
	s.owner.StallLimit = 2 * time.Second
	s.work = func(ctx context.Context) error {
		<-ctx.Done()
		return nil
	}

	require.ErrorIs(s.t, s.apply(s.claim("g"), 0), balancer.ErrStalled)
	require.Empty(s.t, s.claim("g").Record().Applied)
}

func (s *suite[T]) stopsWaitingDuringDrain() {
	draining := make(chan struct{})
	s.owner.Draining = draining
	ledger := s.claim("g")

	s.db.Occupy()
	close(draining)

	require.ErrorIs(s.t, s.apply(ledger, 0), driver.ErrStopped)
	require.Empty(s.t, s.given)
}

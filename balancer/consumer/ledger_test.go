package consumer_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer/consumer"
	"github.com/tenure-go/tenure/internal/ahead"
)

// database has the record of applied events, whose version counts its transactions. It can be restored from a backup.
type database struct {
	*world

	before func(call string) error // is called first in each method, if it is not nil

	mu       sync.Mutex
	applied  map[int64]bool
	version  int
	restores int
	resumes  []string // the arguments of each Resume
	verifies int
	open     int
}

func newDatabase(w *world) *database { return &database{world: w, applied: make(map[int64]bool)} }

func (db *database) handler() handler {
	return consumer.WithLedger(5, 0, func(context.Context, *consumer.Partition) (consumer.Ledger[int64], error) {
		db.mu.Lock()
		defer db.mu.Unlock()
		db.open++
		assert.Equal(db.t, 1, db.open, "the previous ledger is closed")
		return &ledger{database: db, knows: db.restores}, nil
	})
}

func (db *database) backup() (restore func()) {
	db.mu.Lock()
	defer db.mu.Unlock()
	applied, version := maps.Clone(db.applied), db.version
	return func() {
		db.mu.Lock()
		defer db.mu.Unlock()
		db.applied, db.version = applied, version
		db.restores++
	}
}

func (db *database) awaitAll(events int64) time.Duration {
	db.t.Helper()
	return db.await("all events are applied", func() bool {
		db.mu.Lock()
		defer db.mu.Unlock()
		return slices.Equal(upTo(events), slices.Sorted(maps.Keys(db.applied)))
	})
}

func (db *database) seen() (resumes []string, verifies int) {
	db.mu.Lock()
	defer db.mu.Unlock()
	return slices.Clone(db.resumes), db.verifies
}

type ledger struct {
	*database

	knows    int // of so many restores
	latest   atomic.Int64
	applying atomic.Int64
}

func (l *ledger) enter(call string) error {
	if l.before == nil {
		return nil
	}
	return l.before(call)
}

func (l *ledger) Resume(_ context.Context, checkpoint tenure.Position, version string) (tenure.Position, error) {
	if err := l.enter("Resume"); err != nil {
		return tenure.Position{}, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.resumes = append(l.resumes, fmt.Sprintf("%d %q", checkpoint.SequenceNumber(), version))
	l.latest.Store(int64(l.version))
	if stored, _ := strconv.Atoi(version); stored <= l.version {
		return tenure.Position{}, nil
	}
	missing := int64(0)
	for l.applied[missing] {
		missing++
	}
	return tenure.At(missing - 1), nil
}

func (l *ledger) Apply(ctx context.Context, events []event) error {
	l.applying.Add(1)
	defer l.applying.Add(-1)
	if err := l.enter("Apply"); err != nil {
		return err
	}
	pass(100 * time.Millisecond)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.knows != l.restores {
		return fmt.Errorf("restored: %w", consumer.ErrLedgerChanged)
	}
	for _, e := range events {
		l.applied[e.Value] = true
	}
	l.version++
	l.latest.Store(int64(l.version))
	return l.record(ctx, events)
}

func (l *ledger) Version() string { return strconv.FormatInt(l.latest.Load(), 10) }

func (l *ledger) Verify(context.Context) error {
	assert.Zero(l.t, l.applying.Load(), "Verify is called during Apply")
	if err := l.enter("Verify"); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.verifies++; l.knows != l.restores {
		return consumer.ErrLedgerChanged
	}
	return nil
}

func (l *ledger) Close() error {
	assert.Zero(l.t, l.applying.Load(), "Close is called during Apply")
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open--
	return nil
}

func TestTheLedgersVersionIsStoredWithTheCheckpoint(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		db := newDatabase(w)
		p := w.start(backlog(20), db.handler(), options{})
		db.awaitAll(20)
		require.NoError(t, p.stop())
		require.Zero(t, db.open)
		version := strconv.Quote(strconv.Itoa(db.version))

		w.start(backlog(20), db.handler(), options{})
		pass(time.Minute)
		require.Equal(t, upTo(20), w.handled(), "a move without a restore does not rewind")
		w.rewrite(17)
		w.awaitHandled(22)
		resumes, _ := db.seen()
		require.Equal(t, []string{`-1 ""`, "19 " + version, `17 ""`}, resumes, "a reset clears the version")
	})
}

// The database is restored while no consumer runs. The list of processed events is dropped with the checkpoint, and the
// rewind is stored before the first call.
func TestALedgerRewinds(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		db := newDatabase(w)
		p := w.start(backlog(10), db.handler(), options{})
		db.awaitAll(10)
		require.NoError(t, p.stop())
		restore, version := db.backup(), db.version

		p = w.start(backlog(30, func(e *event) { e.Key = strconv.FormatInt(e.Value, 10) }),
			consumer.WithLedger(1, 0, func(context.Context, *consumer.Partition) (consumer.Ledger[int64], error) {
				db.open++
				return failingAt{&ledger{database: db}, 20}, nil
			}), options{Concurrency: 4})
		w.awaitHandled(29)
		require.NoError(t, p.stop())
		require.Equal(t, []ahead.Run{{From: 21, To: 29}}, w.checkpoint().handledAhead())

		restore()
		var first sync.Once
		db.before = func(call string) error {
			if call == "Apply" {
				first.Do(func() { assert.Equal(t, stored{SequenceNumber: 9, Ledger: strconv.Itoa(version)}, w.checkpoint()) })
			}
			return nil
		}
		w.start(backlog(30), db.handler(), options{})
		db.awaitAll(30)
	})
}

// The database lacks only events that were processed ahead of the checkpoint, so the ledger rewinds to the checkpoint.
func TestALedgerRewindsToItsCheckpoint(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		db := newDatabase(w)
		restore := db.backup()
		w.rewrite(-1)
		p := w.start(backlog(10, keys(10)),
			consumer.WithLedger(1, 0, func(context.Context, *consumer.Partition) (consumer.Ledger[int64], error) {
				db.open++
				return failingAt{&ledger{database: db}, 0}, nil
			}), options{Concurrency: 4})
		w.awaitHandled(9)
		require.NoError(t, p.stop())
		require.Equal(t, []ahead.Run{{From: 1, To: 9}}, w.checkpoint().handledAhead())

		restore()
		w.start(backlog(10), db.handler(), options{})
		db.awaitAll(10)
	})
}

// failingAt is a ledger that cannot apply one event.
type failingAt struct {
	*ledger

	bad int64
}

func (l failingAt) Apply(ctx context.Context, events []event) error {
	if events[0].Value == l.bad {
		return errBroken
	}
	return l.ledger.Apply(ctx, events)
}

// The database is restored while events are being applied. That is neither an attempt of an event nor a failure of the
// partition.
func TestALedgerThatHasChangedIsReplaced(t *testing.T) {
	t.Parallel()
	for _, concurrency := range []int{1, 4} {
		subtest(t, strconv.Itoa(concurrency), func(t *testing.T, w *world) {
			db, o := newDatabase(w), options{Concurrency: concurrency, SkipAfter: 1}
			o.CheckpointInterval = time.Hour
			w.start(backlog(1000, keys(20)), db.handler(), o)
			for range 7 {
				w.awaitHandled(len(w.handled()) + 40)
				restore := db.backup()
				w.awaitHandled(len(w.handled()) + 40)
				restore()
			}
			db.awaitAll(1000)
			resumes, _ := db.seen()
			require.Len(t, resumes, 8)
			require.Empty(t, w.skipped())
			require.Empty(t, w.logged("failed"))
		})
	}
}

func TestAnIdleLedgerIsVerified(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		db := newDatabase(w)
		restore := db.backup()
		w.start(backlog(1000), db.handler(), options{})
		require.Greater(t, db.awaitAll(1000), 15*time.Second)
		_, verifies := db.seen()
		require.Zero(t, verifies, "while calls succeed")
		pass(52 * time.Second)
		_, verifies = db.seen()
		require.Equal(t, 10, verifies)

		restore()
		require.Less(t, w.awaitHandled(1001), 5*time.Second)
		db.awaitAll(1000)
	})
}

func TestFailuresOfALedger(t *testing.T) {
	t.Parallel()
	panics := func() error { panic(errBroken) }
	fails := func() error { return errBroken }
	changes := func() error { return consumer.ErrLedgerChanged }
	for name, test := range map[string]struct {
		call     string
		fail     func() error
		restarts bool
	}{
		"Resume fails":         {"Resume", fails, true},
		"Resume panics":        {"Resume", panics, true},
		"Verify fails":         {"Verify", fails, false},
		"Verify panics":        {"Verify", panics, true},
		"Apply panics":         {"Apply", panics, false},
		"Apply always changes": {"Apply", changes, true},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			db, until := newDatabase(w), time.Now().Add(20*time.Second)
			db.before = func(call string) error {
				if call == test.call && time.Now().Before(until) {
					return test.fail()
				}
				return nil
			}
			p := w.start(backlog(10), db.handler(), options{})
			pass(20 * time.Second)
			db.awaitAll(10)
			require.NoError(t, p.stop())
			require.Equal(t, test.restarts, len(w.logged("handler failed")) > 0)
			require.Equal(t, upTo(10), w.handled())
			require.Zero(t, db.open)
		})
	}
}

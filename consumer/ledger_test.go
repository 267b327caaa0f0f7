package consumer_test

import (
	"cmp"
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

	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// database has the effects of events, and their record. It can be restored from a backup.
type database struct {
	*world

	before func(call string) error // is called first in each method, if it is not nil

	mu       sync.Mutex
	id       string
	latest   string         // the generation of the only record
	applied  map[int64]bool // by sequence number; false for a gap
	rejects  func(n int64) bool
	resumes  int
	verifies int
	open     int
}

func newDatabase(w *world) *database {
	return &database{world: w, id: "shop", applied: make(map[int64]bool), rejects: func(int64) bool { return false }}
}

func (db *database) handler() handler {
	return consumer.WithLedger(5, 0, func(context.Context, *consumer.Partition) (driver.EventLedger[event], error) {
		db.mu.Lock()
		defer db.mu.Unlock()
		db.open++
		return &ledger{database: db}, nil
	})
}

func (db *database) change(f func()) {
	db.mu.Lock()
	defer db.mu.Unlock()
	f()
}

func (db *database) reject(bad ...int64) {
	db.change(func() { db.rejects = func(n int64) bool { return slices.Contains(bad, n) } })
}

func (db *database) backup() (restore func()) {
	db.mu.Lock()
	defer db.mu.Unlock()
	id, applied := db.id, maps.Clone(db.applied)
	return func() { db.change(func() { db.id, db.applied = id, maps.Clone(applied) }) }
}

func (db *database) effects() []int64 {
	db.mu.Lock()
	defer db.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(db.applied)), func(n int64) bool { return !db.applied[n] })
}

func (db *database) awaitAll(events int64) time.Duration {
	db.t.Helper()
	want := upTo(events)
	return db.await("all events are applied", func() bool { return slices.Equal(want, db.effects()) })
}

func (db *database) seen() (resumes, verifies int) {
	db.mu.Lock()
	defer db.mu.Unlock()
	return db.resumes, db.verifies
}

type ledger struct {
	*database

	knows    map[int64]bool
	applying atomic.Int64
}

func (l *ledger) enter(call string) error {
	if l.before == nil {
		return nil
	}
	return l.before(call)
}

// check returns an error if the record has lost events. The caller holds l.mu.
func (l *ledger) check() error {
	for n := range l.knows {
		if _, has := l.applied[n]; !has {
			return fmt.Errorf("restored: %w", driver.ErrLedgerChanged)
		}
	}
	return nil
}

func (l *ledger) Resume(_ context.Context, generation string, _ bool) error {
	if err := l.enter("Resume"); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.resumes++
	l.knows = maps.Clone(l.applied)
	l.latest = cmp.Or(generation, l.latest)
	return nil
}

func (l *ledger) Forget(_ context.Context, _ string, after int64) error {
	l.change(func() { maps.DeleteFunc(l.applied, func(n int64, _ bool) bool { return n > after }) })
	return nil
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
	if err := l.check(); err != nil {
		return err
	}
	events = slices.DeleteFunc(events, func(e event) bool { return l.applied[e.Value] })
	if slices.ContainsFunc(events, func(e event) bool { return l.rejects(e.Value) }) {
		return errBroken
	}
	for _, e := range events {
		for n := e.Value - e.Gap; n <= e.Value; n++ {
			l.applied[n] = n == e.Value
		}
	}
	l.knows = maps.Clone(l.applied)
	return l.record(ctx, events)
}

func (l *ledger) Record() driver.Record {
	if err := l.enter("Record"); err != nil {
		return driver.Record{Applied: []seqset.Range{{From: 3, To: 1}}}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	record := driver.Record{ID: l.id, Generation: l.latest}
	record.Applied = seqset.Add(nil, slices.Sorted(maps.Keys(l.knows))...)

	return record
}

func (l *ledger) Verify(context.Context) error {
	assert.Zero(l.t, l.applying.Load(), "Verify is called during Apply")
	if err := l.enter("Verify"); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.verifies++
	return l.check()
}

func (*ledger) Attach(driver.LedgerOwner) {}

func (l *ledger) Close() error {
	assert.Zero(l.t, l.applying.Load(), "Close is called during Apply")
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open--
	return nil
}

// The database is restored while events are being applied. That is neither an attempt of an event nor a failure of the
// partition.
func TestLedger_IsReplacedAfterChange(t *testing.T) {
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
			require.Equal(t, 8, resumes)
			require.Empty(t, w.skipped())
			require.Empty(t, w.logged("failed"))
		})
	}
}

func TestLedger_IsVerifiedWhileIdle(t *testing.T) {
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

func TestLedger_OpenFailureFailsPartition(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The first three attempts to open a ledger go wrong, each in another way.
		db := newDatabase(w)
		var opened atomic.Int64
		open := func(context.Context, *consumer.Partition) (driver.EventLedger[event], error) {
			switch opened.Add(1) {
			case 1:
				return (*ledger)(nil), errBroken
			case 2:
				panic(errBroken)
			case 3:
				return nil, nil //nolint:nilnil // It is wrong on purpose.
			}

			db.change(func() { db.open++ })
			return &ledger{database: db}, nil
		}

		// Each restarts the partition, and nothing is closed that was not opened.
		w.start(backlog(5), consumer.WithLedger(1, 0, open), options{})
		db.awaitAll(5)
		require.Len(t, w.logged("handler failed"), 3)
		require.Empty(t, w.logged("closing failed"))
	})
}

func TestLedger_Failures(t *testing.T) {
	t.Parallel()
	panics := func() error { panic(errBroken) }
	fails := func() error { return errBroken }
	changes := func() error { return driver.ErrLedgerChanged }
	for name, test := range map[string]struct {
		call     string
		fail     func() error
		restarts bool
	}{
		"Resume fails":         {"Resume", fails, true},
		"Resume panics":        {"Resume", panics, true},
		"Record is invalid":    {"Record", fails, true},
		"Record panics":        {"Record", panics, true},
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

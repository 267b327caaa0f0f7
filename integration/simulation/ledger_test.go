package simulation

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/integration/testkit/ledgertest"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/driver/stall"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// This file has a consumer's database, what can happen to it, and a ledger that behaves as package exactlyonce does.
// TestLedger_Conforms checks that.

// server is a partition's part of Postgres.
type server struct {
	database database
	epoch    int // It rises with each takeover, and whenever the record changes under its owner.
}

// database has the effects of a partition's events, together with their record. A backup is a copy of it.
type database struct {
	id        string
	records   []string // their generations, with the newest last
	commits   []commit // never changed in place, nor are the others
	forgotten []string // the requests that it has carried out
	takenAt   time.Duration
}

// commit is the effect of an event, and the numbers that were recorded with it.
type commit struct {
	event      *event // nil if it was forgotten
	generation string
	numbers    seqset.Range
}

const (
	mainDatabase  = "main"
	emptyDatabase = "empty"
)

func (d *database) has(e *event) bool {
	return slices.ContainsFunc(d.commits, func(c commit) bool { return c.event == e })
}

// applied returns the record of a generation.
func (d *database) applied(generation string) (all []seqset.Range) {
	for _, c := range d.commits {
		if c.generation == generation {
			all = withRange(all, c.numbers)
		}
	}

	return all
}

// open returns the generation of the record that [driver.EventLedger].Resume chooses.
func (d *database) open(generation string, adopt bool) string {
	switch {
	case generation == "" && len(d.records) > 0:
		return d.records[len(d.records)-1]

	case adopt && slices.Equal(d.records, []string{""}):
		d.records = []string{generation}
		d.commits = slices.Clone(d.commits)
		for i := range d.commits {
			d.commits[i].generation = generation
		}

	case !slices.Contains(d.records, generation):
		d.records = append(slices.Clip(d.records), generation)
	}

	return generation
}

func withRange(all []seqset.Range, r seqset.Range) []seqset.Range {
	for n := r.From; n <= r.To; n++ {
		if !seqset.Has(all, n) {
			all = seqset.Add(all, n)
		}
	}

	return all
}

func (l *eventLog) backUp() {
	if l.database.id == mainDatabase {
		backup := l.database
		backup.takenAt = l.p.group.w.now()
		l.backups = append(l.backups, backup)
	}
}

// restore restores the oldest backup that is younger than age, which may be from before an earlier restore.
func (l *eventLog) restore(age time.Duration) (backup database, ok bool) {
	w := l.p.group.w
	at := slices.IndexFunc(l.backups, func(d database) bool { return d.takenAt >= w.now()-age })
	if at < 0 || l.database.id != mainDatabase {
		return database{}, false
	}

	l.replaceDatabase(l.backups[at])
	return l.backups[at], true
}

// replaceDatabase replaces the database. The events that it lacks are owed again.
func (l *eventLog) replaceDatabase(with database) {
	l.database = with
	l.database.commits = slices.Clip(with.commits)
	l.database.forgotten = slices.Clip(with.forgotten)
	l.epoch++
	l.restores++
	l.restoredAt = l.p.group.w.now()

	// The events that it lacks may have expired.
	l.mayReportExpiry = true

	for _, e := range l.events {
		switch isApplied := l.database.has(e); {
		case e.fate == fateGone:
		case isApplied && e.state != stateHandled:
			// An earlier restore has lost the event, and this one brings it back. No owner may ever know of it.
			e.state = stateHandled
			e.fate = fateUnsure
		case !isApplied && e.state == stateHandled:
			// After a reset, an applied event can head a batch that gets a RetryAfter. That delay is in etcd, so it stays.
			e.history = history{wasLost: true, due: e.due, delayed: e.delayed, delayedIn: e.delayedIn}

			// An operator has passed an event that no checkpoint knew to be applied.
			isPassed := l.covers(e) && !l.summarizes(l.checkpoint, e)

			switch {
			case l.world().excuses(limitPassed, isPassed && l.checkpoint.State.Reset):
				e.fate = fateUnsure
			case isPassed && l.hasSkipRecord(e):
				// Its call succeeded just before the skip, which is all that remains.
				l.wasSkippedByHand(e)
			}
		}
	}
}

// restoreWithStream restores a database that also has the stream, as an outbox does.
func (l *eventLog) restoreWithStream(s step) {
	if !l.program().hasLedger() || !l.mayLoseEvents() {
		return
	}

	if backup, ok := l.restore(s.For.get()); ok {
		l.truncateTo(count(l.events, func(e *event) bool { return e.publishedAt <= backup.takenAt }), s.For.get())
	}
}

// useEmptyDatabase runs the group against a new database for a while, and then restores the backup into it.
func (l *eventLog) useEmptyDatabase(s step) {
	// The documentation says not to reset in between, which each of these can call for.
	w := l.p.group.w
	mayReset := w.scenario.has("reset", "truncate", "recreate", "restore both") || !l.p.group.spec.hasGeneration()
	if !l.program().hasLedger() || l.database.id != mainDatabase || mayReset || w.now()-l.restoredAt < time.Minute {
		return
	}

	// If the group has never used the database, that has no backup to return to. To the consumer, it would be a new one.
	if len(l.database.records) == 0 {
		return
	}

	backup := l.database
	l.database = database{id: emptyDatabase}
	l.epoch++
	l.restores++

	w.sleep(s.For.get())
	l.replaceDatabase(backup)
}

// attachment is what both kinds of ledger do for their owner.
type attachment struct{ owner driver.LedgerOwner }

func (a *attachment) Attach(owner driver.LedgerOwner) { a.owner = owner }
func (*attachment) Close() error                      { return nil }

// await is the wait for a connection or a takeover. Like the real one, it ends with a look at the trust clock.
func (a *attachment) await(ctx context.Context, w *world, d time.Duration) (err error) {
	if d > 0 {
		w.unlocked(func() {
			select {
			case <-time.After(d):
			case <-ctx.Done():
			case <-a.owner.Draining:
				err = driver.ErrStopped
			}
		})
	}

	return cmp.Or(err, ctx.Err())
}

// transact calls f with the stall limit as its deadline.
func (a *attachment) transact(ctx context.Context, f func(ctx context.Context) error) error {
	return stall.Call(ctx, a.owner.StallLimit, func() {}, f)
}

// connection is a [driver.EventLedger]. It knows nothing of fencing tokens: if another ledger has replaced it, it takes
// the record back.
type connection struct {
	attachment

	connecting int // calls of Apply that have not reached the handler yet

	process *process
	log     *eventLog
	waits   dependency
	handle  func(ctx context.Context, all, fresh []delivered, commit commitFunc) error

	adopts  bool
	epoch   int
	changed error

	inherited []seqset.Range // what was already applied when it resumed

	// Record must not block, so it does not use the world's mutex. Writers hold both.
	mu             sync.Mutex
	id, generation string
	known          []seqset.Range
}

func (m *member) openLedger(ctx context.Context, p *consumer.Partition) (driver.EventLedger[delivered], error) {
	w := m.process.w
	defer w.lock()()

	l := m.group.partition(p.ID).log
	l.ledgerOpenedAt = w.now()
	l.runOf(p.FencingToken).highestCalled = -1
	if m.program.Bounds {
		l.startAfter(m, p.FencingToken, l.runOf(p.FencingToken).latest)
	}

	w.wait(ctx.Done(), time.Millisecond)
	m.process.awaitResume()

	if w.faultOn(m.process.machine, func(how failure) bool { return how == failNoLedger }) != nil {
		return nil, errFault
	}

	// Each ledger begins a delivery, which knows only what the checkpoint has.
	delete(l.runs, p.FencingToken)

	c := &connection{process: m.process, log: l, waits: m.group.spec.Dependency}
	l.runOf(p.FencingToken).ledger = c

	c.handle = func(ctx context.Context, all, fresh []delivered, commit commitFunc) error {
		l.runsHaveOneGeneration(l.runOf(p.FencingToken), tenure.Earliest().WithGeneration(c.generation))

		return l.handle(ctx, m, all, fresh, func() ([]delivered, error) {
			applied, err := commit()
			for _, e := range applied {
				e.Value.effectsHappenOnce()
			}

			return applied, err
		})
	}

	return c, nil
}

// connect waits for the database, which a dead process never reaches.
func (c *connection) connect(ctx context.Context, d duration) error {
	if err := c.await(ctx, c.process.w, d.get()); err != nil || !c.process.isDead() {
		return err
	}

	return errFault
}

func (c *connection) Forget(ctx context.Context, request string, after int64) error {
	defer c.process.w.lock()()

	l := c.log
	if err := c.connect(ctx, 0); err != nil || slices.Contains(l.database.forgotten, request) {
		return err
	}

	var kept []commit
	for _, one := range l.database.commits {
		if one.event != nil && one.event.number > after {
			one.event.history = history{}
			one.event = nil
		}

		// The gap before a forgotten event may stay in the record.
		one.numbers.To = min(one.numbers.To, after)
		if one.numbers.From <= after {
			kept = append(kept, one)
		}
	}

	l.database.commits = kept
	l.database.forgotten = append(l.database.forgotten, request)
	l.epoch++

	// The documentation asks for a new backup now, because older ones still have the numbers.
	l.backups = nil
	return nil
}

func (c *connection) Resume(ctx context.Context, generation string, adopt bool) error {
	defer c.process.w.lock()()

	if err := c.connect(ctx, c.waits.Takeover); err != nil {
		return err
	}

	c.adopts = adopt
	c.beginEpoch(c.log.database.open(generation, adopt))
	c.inherited = slices.Clone(c.known)

	return nil
}

// isReplaying reports whether the event that follows the stored checkpoint was applied before the ledger resumed. c may
// be nil.
func (c *connection) isReplaying() bool {
	if c == nil {
		return false
	}

	l := c.log
	next := find(l.events, func(e *event) bool { return e.fate != fateGone && !l.covers(e) })

	return next != nil && seqset.Has(c.inherited, next.number)
}

func (c *connection) beginEpoch(generation string) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.log.epoch++
	c.epoch = c.log.epoch
	c.id = c.log.database.id
	c.generation = generation
	c.known = c.log.database.applied(generation)
}

func (c *connection) Record() driver.Record {
	c.mu.Lock()
	defer c.mu.Unlock()

	return driver.Record{ID: c.id, Generation: c.generation, Applied: slices.Clone(c.known)}
}

func (c *connection) Verify(ctx context.Context) error {
	defer c.process.w.lock()()

	if err := c.connect(ctx, 0); err != nil {
		return err
	}

	return c.verify()
}

// verify takes the record over again if its epoch has ended, unless it has lost something.
func (c *connection) verify() error {
	if c.epoch == c.log.epoch || c.changed != nil {
		return c.changed
	}

	d := &c.log.database
	isSame := d.open(c.generation, c.adopts) == c.generation && c.id == d.id
	if isSame && len(seqset.Subtract(c.known, d.applied(c.generation))) == 0 {
		c.beginEpoch(c.generation)
	} else {
		c.changed = driver.ErrLedgerChanged
		c.log.ledgerChangedAt = c.process.w.now()
	}

	return c.changed
}

// fresh returns the events that are not known to be applied.
func (c *connection) fresh(events []delivered) []delivered {
	return filter(events, func(e delivered) bool { return !seqset.Has(c.known, e.Position.SequenceNumber()) })
}

func (c *connection) Apply(ctx context.Context, events []delivered) error {
	defer c.process.w.lock()()

	// A batch of duplicates does not reach the database.
	if len(c.fresh(events)) > 0 {
		c.connecting++
		err := c.connect(ctx, c.waits.Connection)
		c.connecting--

		if err != nil {
			return err
		}

		if err := c.verify(); err != nil {
			return err
		}
	}

	return c.transact(ctx, func(ctx context.Context) error {
		return c.handle(ctx, events, c.fresh(events), func() ([]delivered, error) { return c.commit(ctx, events) })
	})
}

// commit applies the events that are still fresh. Postgres would abort a transaction whose epoch has ended, and the
// ledger would repeat it.
func (c *connection) commit(ctx context.Context, events []delivered) ([]delivered, error) {
	if len(c.fresh(events)) == 0 {
		return nil, nil
	}

	if err := cmp.Or(ctx.Err(), c.verify()); err != nil {
		return nil, err
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	fresh := c.fresh(events)
	for _, e := range fresh {
		numbers := seqset.Range{From: e.Position.SequenceNumber() - e.Gap, To: e.Position.SequenceNumber()}
		c.log.database.commits = append(c.log.database.commits, commit{e.Value, c.generation, numbers})
		c.known = withRange(c.known, numbers)
	}

	return fresh, nil
}

// The simulated ledger passes the same tests as the one on Postgres.
func TestLedger_Conforms(t *testing.T) {
	t.Parallel()

	ledgertest.Run(t, func(*testing.T) ledgertest.Database[*event] {
		p := &process{w: new(world)}
		l := &eventLog{server: server{database: database{id: mainDatabase}}}

		var latest *connection
		open := func(_ int64, apply ledgertest.ApplyFunc[*event]) driver.EventLedger[delivered] {
			latest = &connection{process: p, log: l}
			latest.handle = func(ctx context.Context, _, fresh []delivered, commit commitFunc) error {
				err := apply(ctx, fresh)
				if err == nil {
					_, err = commit()
				}

				return err
			}

			return latest
		}

		backUp := func() func() {
			backup := l.database
			return func() { l.server = server{database: backup, epoch: l.epoch + 1} }
		}

		return ledgertest.Database[*event]{Open: open, BackUp: backUp, Occupy: func() { latest.waits.Connection = forever }}
	})
}

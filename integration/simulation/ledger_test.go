package simulation

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// This file has a consumer's database, what can happen to it, and a ledger that behaves as package exactlyonce does.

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

// open returns the generation of the record that [consumer.Ledger].Resume chooses.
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
	l.databaseChanges++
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
			e.history = history{wasLost: true}

			// A reset has passed an event that no checkpoint knew to be applied.
			if l.checkpoint.State.Reset && l.covers(e) && !l.summarizes(l.checkpoint, e) {
				e.fate = fateUnsure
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
	mayReset := w.scenario.has("reset", "truncate", "recreate", "restore both") || !l.p.group.spec.Program.Bounds
	if !l.program().hasLedger() || l.database.id != mainDatabase || mayReset || w.now()-l.restoredAt < time.Minute {
		return
	}

	backup := l.database
	l.database = database{id: emptyDatabase}
	l.databaseChanges++

	w.sleep(s.For.get())
	l.replaceDatabase(backup)
}

// connection is a consumer.Ledger.
type connection struct {
	m     *member
	log   *eventLog
	token int64

	adopts  bool
	changes int // of the database, up to the latest check

	// Record must not block, so it does not use the world's mutex. Writers hold both.
	mu             sync.Mutex
	id, generation string
	known          []seqset.Range
}

func (m *member) openLedger(ctx context.Context, p *consumer.Partition) (consumer.Ledger[*event], error) {
	w := m.process.w
	defer w.lock()()

	w.wait(ctx.Done(), time.Millisecond)
	m.process.awaitResume()

	l := m.group.partition(p.ID).log
	if w.faultOn(m.process.machine, func(how failure) bool { return how == failNoLedger }) != nil {
		l.mayRestartAt = w.now()
		return nil, errFault
	}

	// Each ledger begins a delivery, which knows only what the checkpoint has.
	delete(l.runs, p.FencingToken)

	return &connection{m: m, log: l, token: p.FencingToken}, nil
}

func (c *connection) Forget(_ context.Context, request string, after int64) error {
	defer c.m.process.w.lock()()

	l := c.log
	if l.p.isFenced(c.m, c.token) {
		return errFault
	}

	if slices.Contains(l.database.forgotten, request) {
		return nil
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

	// The documentation asks for a new backup now, because older ones still have the numbers.
	l.backups = nil
	return nil
}

func (c *connection) Resume(_ context.Context, generation string, adopt bool) error {
	defer c.m.process.w.lock()()

	if c.log.p.isFenced(c.m, c.token) {
		return errFault
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	d := &c.log.database
	c.adopts = adopt
	c.changes = c.log.databaseChanges
	c.id = d.id
	c.generation = d.open(generation, adopt)
	c.known = d.applied(c.generation)

	return nil
}

func (c *connection) Record() consumer.Record {
	c.mu.Lock()
	defer c.mu.Unlock()

	r := consumer.Record{ID: c.id, Generation: c.generation}
	for _, one := range c.known {
		r.Applied = append(r.Applied, consumer.Range(one))
	}

	return r
}

func (c *connection) Verify(context.Context) error {
	defer c.m.process.w.lock()()
	return c.verify()
}

func (c *connection) verify() error {
	if c.changes == c.log.databaseChanges {
		return nil
	}

	d := &c.log.database
	if d.open(c.generation, c.adopts) != c.generation || c.id != d.id || !slices.Equal(c.known, d.applied(c.generation)) {
		return consumer.ErrLedgerChanged
	}

	c.changes = c.log.databaseChanges
	return nil
}

func (c *connection) Apply(ctx context.Context, events []delivered) error {
	defer c.m.process.w.lock()()

	if err := c.verify(); err != nil {
		return err
	}

	c.log.runsHaveOneGeneration(c.log.runOf(c.token), c.m, tenure.Earliest().WithGeneration(c.generation))

	fresh := filter(events, func(e delivered) bool { return !seqset.Has(c.known, e.Value.number) })

	return c.log.handle(ctx, c.m, events, fresh, func() error {
		if err := c.verify(); err != nil {
			return err
		}

		c.commit(fresh)
		return nil
	})
}

func (c *connection) commit(events []delivered) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, e := range events {
		e.Value.effectsHappenOnce()

		numbers := seqset.Range{From: e.Value.number - e.Gap, To: e.Value.number}
		c.log.database.commits = append(c.log.database.commits, commit{e.Value, c.generation, numbers})
		c.known = withRange(c.known, numbers)
	}
}

func (c *connection) Close() error { return nil }

//go:build integration

package exactlyonce

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/internal/driver"
)

// event has its sequence number as its value.
type event = consumer.Event[int64]

// span returns the events from first to last.
func span(first, last int64) []event {
	var events []event
	for n := first; n <= last; n++ {
		events = append(events, event{Value: n, Position: tenure.At(n)})
	}

	return events
}

// process is a consumer's process, which believes that it owns partition 0. Its function is [process.apply].
type process struct {
	world      *world
	name       string
	db         database
	ledger     driver.EventLedger[consumer.Event[int64]]
	generation string // of the events that it handles

	// beforeCommit, if set, is what apply does after it has inserted the effects.
	beforeCommit work

	calls      atomic.Int64 // of apply
	duplicates atomic.Int64 // events that the ledger has deduplicated
}

// start starts a process with its own pool.
func (w *world) start(name string) *process {
	w.t.Helper()
	return w.startAt(name, w.url())
}

func (w *world) startAt(name, url string) *process {
	w.t.Helper()
	return w.startWith(name, w.client.open(w, url))
}

func (w *world) startWith(name string, db database) *process {
	w.t.Helper()
	p := &process{world: w, name: name, db: db}
	p.use("0", p.apply)
	return p
}

// alsoOwn returns the handler of another partition in the same process. The two share the pool.
func (p *process) alsoOwn(partition string) *process {
	p.world.t.Helper()
	other := &process{world: p.world, name: p.name, db: p.db}
	other.use(partition, other.apply)
	return other
}

// use replaces the process's ledger with a new one, for a partition and a function.
func (p *process) use(partition string, apply applyEvents) {
	p.world.t.Helper()
	p.ledger = p.db.eventLedger(p.world.partition(partition), apply)

	ledger, ok := p.ledger.(interface{ observeDuplicates(sum *atomic.Int64) })
	require.True(p.world.t, ok)
	ledger.observeDuplicates(&p.duplicates)
}

func (l *eventLedger[Tx, T]) observeDuplicates(sum *atomic.Int64) {
	l.countDuplicates = func(events int) { sum.Add(int64(events)) }
}

// claim does what a consumer does after it has claimed partition 0 of a stream with the given generation, which may be
// empty: a new ledger takes over the record.
func (p *process) claim(generation string) {
	p.world.t.Helper()
	p.use("0", p.apply)
	require.NoError(p.world.t, p.ledger.Resume(p.world.t.Context(), generation, true))

	p.generation = p.ledger.Record().Generation
}

// takeOver makes the current ledger take over its record, for a stream without a generation.
func (p *process) takeOver(ctx context.Context) error { return p.ledger.Resume(ctx, "", true) }

// apply inserts one effect for each event.
func (p *process) apply(ctx context.Context, exec execute, events []event) error {
	p.calls.Add(1)

	for _, event := range events {
		err := exec(ctx, `insert into effects (stream, event, process) values ($1, $2, $3)`,
			event.Position.Generation(), event.Value, p.name)
		if err != nil {
			return err
		}
	}

	if p.beforeCommit != nil {
		return p.beforeCommit(ctx, exec)
	}

	return nil
}

// executing returns work that consists of one statement.
func executing(statement string, args ...any) work {
	return func(ctx context.Context, exec execute) error { return exec(ctx, statement, args...) }
}

// terminateOwnConnection is a statement that makes a transaction lose its connection.
const terminateOwnConnection = `select pg_terminate_backend(pg_backend_pid())`

// failingUnless returns work that fails unless a setting of Postgres has the given value in its transaction.
func failingUnless(setting, value string) work {
	return executing(`select 1 / case current_setting($1) when $2 then 1 else 0 end`, setting, value)
}

// handle handles the events from first to last in one call.
func (p *process) handle(first, last int64) error {
	return p.handleContext(p.world.t.Context(), first, last)
}

func (p *process) handleContext(ctx context.Context, first, last int64) error {
	events := span(first, last)
	for i := range events {
		events[i].Position = events[i].Position.WithGeneration(p.generation)
	}

	return p.ledger.Apply(ctx, events)
}

// handleSingly handles the events from first to last in one call each, in order.
func (p *process) handleSingly(first, last int64) {
	p.world.t.Helper()
	for event := first; event <= last; event++ {
		require.NoError(p.world.t, p.handle(event, event))
	}
}

// handleEveryOther is handleSingly for first, first + 2, and so on.
func (p *process) handleEveryOther(first, last int64) {
	p.world.t.Helper()
	for event := first; event <= last; event += 2 {
		require.NoError(p.world.t, p.handle(event, event))
	}
}

// handleConcurrently handles the events from first to last in one call each, concurrently, and returns the results.
func (p *process) handleConcurrently(first, last int64) []error {
	return concurrently(first, last, func(event int64) error { return p.handle(event, event) })
}

// pauseBeforeCommit handles an event, and pauses that call once it has inserted the effect. Its transaction stays
// open. resume returns the call's result, after any retries.
func (p *process) pauseBeforeCommit(event int64) (resume func() error) {
	p.world.t.Helper()
	return p.pauseBefore(p.world.t.Context(), event, func(context.Context, execute) error { return nil })
}

// pauseBefore is pauseBeforeCommit for a call that does more work when it is resumed. Retries and other calls do not.
func (p *process) pauseBefore(ctx context.Context, event int64, rest work) (resume func() error) {
	p.world.t.Helper()
	point := p.world.newBreakpoint()

	p.beforeCommit = func(ctx context.Context, exec execute) error {
		point.pause()
		return rest(ctx, exec)
	}
	resume = point.runUntilPaused(func() error { return p.handleContext(ctx, event, event) })
	p.beforeCommit = nil

	return resume
}

// partRows is the number of rows that insertTen inserts for a part.
const partRows = 40

// newJobWorld returns a world that also has the table "rows", for insertTen.
func newJobWorld(t *testing.T, c client) *world {
	t.Helper()
	w := newWorld(t, c)
	w.exec(`create table rows (part text, row int)`)
	return w
}

// insertTen is a step that inserts the next ten rows of a part. The cursor is the number of rows so far.
func insertTen(ctx context.Context, exec execute, part job.Part, cursor *int) (bool, error) {
	err := exec(ctx, `insert into rows select $1, generate_series($2::int, $2::int + 9)`, part.ID, *cursor)
	*cursor += 10
	return *cursor == partRows, err
}

// onlyStep returns a step that does some work, and finishes its part.
func onlyStep(do work) applyStep {
	return func(ctx context.Context, exec execute, _ job.Part, _ *int) (bool, error) { return true, do(ctx, exec) }
}

func (w *world) part() job.Part { return job.Part{Group: w.group, ID: "eu", Attempt: 1} }

// openPart returns the ledger of another owner of the part, with its own pool.
//
//nolint:ireturn // The type depends on the driver.
func (w *world) openPart(step applyStep) driver.PartLedger {
	return w.open().partLedger("rows", w.part(), step)
}

func takeStep(ctx context.Context, part driver.PartLedger) error {
	_, _, err := part.Step(ctx)
	return err
}

// requireStep takes a step, which must advance to the given cursor, and not finish the part.
func (w *world) requireStep(part driver.PartLedger, wantCursor string) {
	w.t.Helper()
	done, progress, err := part.Step(w.t.Context())
	require.NoError(w.t, err)
	require.False(w.t, done)
	require.Regexp(w.t, `^step \d+: `+wantCursor+`$`, progress)
}

// finish takes steps until the part is done.
func (w *world) finish(part driver.PartLedger) error {
	for range partRows {
		if done, _, err := part.Step(w.t.Context()); done || err != nil {
			return err
		}
	}

	return errors.New("the part does not end")
}

func (w *world) isDone(part driver.PartLedger) bool {
	w.t.Helper()
	done, err := part.Done(w.t.Context())
	require.NoError(w.t, err)
	return done
}

func (w *world) countRows() int {
	w.t.Helper()
	return w.queryInt(`select count(*) from rows`)
}

// requireRows requires that each of the first rows is there once, and no others are.
func (w *world) requireRows(rows int) {
	w.t.Helper()
	require.Equal(w.t, rows, w.countRows())
	require.Equal(w.t, rows, w.queryInt(`select count(distinct row) from rows where row < $1`, rows))
}

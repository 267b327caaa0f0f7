//go:build integration

package exactlyonce

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/retry"
)

// stallLimit is enough for a transaction on a busy machine, and less than a takeover needs to terminate one.
const stallLimit = 3 * time.Second

// limit gives a ledger the stall limit, as its consumer or job does.
func (w *world) limit(ledger any) {
	w.t.Helper()
	own, ok := ledger.(driver.Ledger)
	require.True(w.t, ok)

	own.Attach(driver.LedgerOwner{StallLimit: stallLimit})
}

// startWithFullPool starts a process that has opened all of its connections. lost returns how many of those are gone.
func (w *world) startWithFullPool() (p *process, lost func() int) {
	w.t.Helper()
	w.opened = func() {}
	w.configure = func(config *pgx.ConnConfig) { config.RuntimeParams["application_name"] = "pool" }
	p = w.start("a")

	w.exec(`create table pooled as select pid from pg_stat_activity
		where datname = current_database() and application_name = 'pool'`)

	return p, func() int {
		return connections - w.number(`select count(*) from pooled join pg_stat_activity using (pid)`)
	}
}

func requireClass(t *testing.T, want retry.Class, err error) {
	t.Helper()
	require.Error(t, err)

	class, _ := retry.ClassOf(err)
	require.Equal(t, want, class, "%v", err)
}

func TestApply_StatementDeadlineKeepsClassAndPool(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a, lost := w.startWithFullPool()

		// A statement exceeds the function's own deadline, so the driver closes its connection.
		a.before = func(ctx context.Context, do execute, _ []event) error {
			ctx, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
			defer cancel()

			return tenure.Permanent(do(ctx, `select pg_sleep(60)`))
		}

		requireClass(t, retry.Permanent, a.handle(0, 0))
		require.EqualValues(t, 1, a.calls.Load())

		// The next call works, and the other connections are still open.
		a.before = nil
		require.NoError(t, a.handle(0, 0))
		require.LessOrEqual(t, lost(), 1)
		w.requireEffects(1)
	})
}

func TestApply_LostConnectionCostsNoOther(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a, lost := w.startWithFullPool()

		// Each try loses its connection. That must not go on until the pool has none left.
		a.before = func(ctx context.Context, do execute, _ []event) error {
			return do(ctx, `select pg_terminate_backend(pg_backend_pid())`)
		}

		requireClass(t, retry.Transient, a.handle(0, 0))
		require.EqualValues(t, maxTries, a.calls.Load())
		require.LessOrEqual(t, lost(), maxTries)
	})
}

func TestApply_LostConnectionKeepsRequestedDelay(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		a := newWorld(t, c).start("a")
		a.before = func(ctx context.Context, do execute, _ []event) error {
			return tenure.RetryAfter(time.Hour, do(ctx, `select pg_terminate_backend(pg_backend_pid())`))
		}

		_, delay := retry.ClassOf(a.handle(0, 0))
		require.Equal(t, time.Hour, delay)
		require.EqualValues(t, 1, a.calls.Load())
	})
}

func TestApply_UnreadResultsKeepClass(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[0])

	// The function fails while its rows are open, so the error also reports that the rollback has failed.
	ledger := w.pgxLedger(w.pgx(w.url()), "effects", func(ctx context.Context, tx pgx.Tx, _ []event) error {
		batch := &pgx.Batch{}
		batch.Queue(`select 1`)
		tx.SendBatch(ctx, batch)

		return tenure.Permanent(errOwn)
	})

	err := ledger.Apply(t.Context(), span(0, 0))
	require.ErrorIs(t, err, errUnread)
	requireClass(t, retry.Permanent, err)
}

func TestStallLimit_InterruptedStatementIsTransient(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a, lost := w.startWithFullPool()
		w.limit(a.ledger)
		a.before = func(ctx context.Context, do execute, _ []event) error { return do(ctx, `select pg_sleep(60)`) }

		err := a.handle(0, 0)
		require.ErrorIs(t, err, balancer.ErrStalled)
		requireClass(t, retry.Transient, err)

		require.EqualValues(t, 1, a.calls.Load())
		require.LessOrEqual(t, lost(), 1)
	})
}

func TestStallLimit_InterruptedCommitIsTransient(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a, lost := w.startWithFullPool()
		w.limit(a.ledger)

		// A deferred trigger makes the COMMIT slow.
		w.exec(`create function slow() returns trigger language plpgsql as 'begin perform pg_sleep(60); return null; end';
			create constraint trigger slow after insert on effects initially deferred for each row execute function slow()`)

		err := a.handle(0, 0)
		require.ErrorIs(t, err, balancer.ErrStalled)
		requireClass(t, retry.Transient, err)

		require.EqualValues(t, 1, a.calls.Load())
		require.LessOrEqual(t, lost(), 1)
	})
}

func TestStallLimit_LateApplyIsRolledBack(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a := w.start("a")
		w.limit(a.ledger)

		// The function has inserted its effect, and returns nil after its deadline.
		a.before = func(ctx context.Context, _ execute, _ []event) error {
			<-ctx.Done()
			return nil
		}

		err := a.applyAll(patiently(t), 0, 0)
		require.ErrorIs(t, err, balancer.ErrStalled)
		requireClass(t, retry.Counted, err)
		w.requireEffects(0)

		// The retry has a deadline of its own.
		a.before = nil
		require.NoError(t, a.handle(0, 0))
		w.requireEffects(1)
	})
}

func TestStallLimit_LateStepIsRolledBack(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newJob(t, c)
		part := w.openPart(func(ctx context.Context, do execute, part job.Part, cursor *int) (bool, error) {
			done, err := insertTen(ctx, do, part, cursor)
			<-ctx.Done()

			return done, err
		})
		w.limit(part)

		_, _, err := part.Step(patiently(t))
		require.ErrorIs(t, err, balancer.ErrStalled)
		requireClass(t, retry.Counted, err)
		w.requireRows(0)
	})
}

// A job that retried such a step forever would never tell its operator.
func TestStallLimit_InterruptedStepIsAttempt(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newJob(t, c)
		part := w.openPart(func(ctx context.Context, do execute, _ job.Part, _ *int) (bool, error) {
			return false, do(ctx, `select pg_sleep(60)`)
		})
		w.limit(part)

		_, _, err := part.Step(patiently(t))
		require.ErrorIs(t, err, balancer.ErrStalled)
		requireClass(t, retry.Counted, err)
	})
}

func TestStallLimit_ContextStillChecksTrust(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[0])
	a := w.start("a")
	w.limit(a.ledger)

	// The process is paused in its function. When it resumes, no timer has fired yet.
	owned := newExpiring(t)
	a.before = func(ctx context.Context, _ execute, _ []event) error {
		_, hasDeadline := ctx.Deadline()
		assert.True(t, hasDeadline)

		owned.hasExpired.Store(true)
		return ctx.Err()
	}

	require.ErrorIs(t, a.applyAll(owned, 0, 0), context.Canceled)
	w.requireEffects(0)
}

func TestStallLimit_WaitForRecordIsTransient(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// Another call's takeover never ends.
		ledger := newEventLedger[pgx.Tx, int64](&Database[pgx.Tx]{}, "effects", &consumer.Partition{}, nil)
		ledger.Attach(driver.LedgerOwner{StallLimit: stallLimit})
		require.True(t, ledger.lock.TryAcquire(1))

		began := time.Now()
		err := ledger.Apply(t.Context(), span(0, 0))
		require.Equal(t, time.Minute, time.Since(began))

		// The function was not called, so it has not stalled.
		requireClass(t, retry.Transient, err)
		require.NotErrorIs(t, err, balancer.ErrStalled)
	})
}

func TestStallLimit_ConsumerTerminatesDeadTransaction(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[0])

	// The previous owner's machine has died in a transaction.
	w.start("dead").hold()

	// The takeover needs longer than the next owner's stall limit.
	b := w.start("b")
	stream := w.stream(map[string][]event{"0": span(0, 9)})
	options := consumer.Options{Options: balancer.Options{StallLimit: stallLimit}}
	w.consume(w.startEtcd(), stream, b.db.events("effects", 100, b.apply), options, 10)

	w.requireEffects(10)
}

func TestStallLimit_JobTerminatesDeadTransaction(t *testing.T) {
	t.Parallel()
	w := newJob(t, clients()[0])

	// The previous owner's machine has died in a step.
	inStep := make(chan struct{})
	dead := w.openPart(func(ctx context.Context, _ execute, _ job.Part, _ *int) (bool, error) {
		close(inStep)
		<-ctx.Done()

		return false, ctx.Err()
	})

	var stepping sync.WaitGroup
	t.Cleanup(stepping.Wait)
	stepping.Go(func() { _, _, _ = dead.Step(t.Context()) })
	<-inStep

	// The takeover needs longer than the next owner's stall limit, and must not use the part's only attempt.
	options := &job.Options{Options: balancer.Options{StallLimit: stallLimit}, MaxAttempts: 1}
	j, err := job.New(w.startEtcd(), w.group, balancer.Fixed("eu"), w.open().steps("rows", insertTen), options)
	require.NoError(t, err)

	require.NoError(t, j.Run(patiently(t)))
	w.requireRows(partRows)
}

func TestSteps_ReceivesAttempt(t *testing.T) {
	t.Parallel()
	w := newJob(t, clients()[0])

	// The first and the fourth call fail. The calls in between share a ledger.
	var attempts []int
	step := func(ctx context.Context, do execute, part job.Part, cursor *int) (bool, error) {
		attempts = append(attempts, part.Attempt)
		if len(attempts) == 1 || len(attempts) == 4 {
			return false, errors.New("not yet")
		}

		return insertTen(ctx, do, part, cursor)
	}

	require.NoError(t, w.runJob(t.Context(), w.startEtcd(), w.open().steps("rows", step), "eu"))
	require.Equal(t, []int{1, 2, 1, 1, 2, 1}, attempts)
}

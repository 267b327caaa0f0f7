//go:build integration

package exactlyonce

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"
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

// The driver closes a connection to interrupt its statement. If the function's own deadline is the reason, that is no
// outage: the function's error keeps its class, and no retry costs another connection.
func TestApply_StatementDeadlineKeepsClassAndPool(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a, lostConnections := w.startWithFullPool()

		// A statement exceeds the function's own deadline.
		a.beforeCommit = func(ctx context.Context, exec execute) error {
			ctx, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
			defer cancel()

			return tenure.Permanent(exec(ctx, `select pg_sleep(60)`))
		}
		requireClass(t, retry.Permanent, a.handle(0, 0))
		require.EqualValues(t, 1, a.calls.Load())

		// The next call works, and the other connections are still open.
		a.beforeCommit = nil
		require.NoError(t, a.handle(0, 0))
		require.LessOrEqual(t, lostConnections(), 1)
		w.requireEffects(1)
	})
}

// A function may lose its connection in every try. The retries must not go on until the pool has none left.
func TestApply_LostConnectionCostsNoOther(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		a, lostConnections := newWorld(t, c).startWithFullPool()
		a.beforeCommit = executing(terminateOwnConnection)

		requireClass(t, retry.Transient, a.handle(0, 0))
		require.EqualValues(t, maxTries, a.calls.Load())
		require.LessOrEqual(t, lostConnections(), maxTries)
	})
}

// A lost connection overrides the class of the function's error, but not the delay that the function has requested.
func TestApply_LostConnectionKeepsRequestedDelay(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		a := newWorld(t, c).start("a")
		a.beforeCommit = func(ctx context.Context, exec execute) error {
			return tenure.RetryAfter(time.Hour, exec(ctx, terminateOwnConnection))
		}

		_, delay := retry.ClassOf(a.handle(0, 0))
		require.Equal(t, time.Hour, delay)
		require.EqualValues(t, 1, a.calls.Load())
	})
}

// A statement that the stall limit interrupts may have been waiting for a lock, so its event is not skipped. It is not
// retried immediately either: each try would cost as long, and a connection.
func TestStallLimit_InterruptedStatementIsTransient(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a, lostConnections := w.startWithFullPool()
		w.setStallLimit(a.ledger)
		a.beforeCommit = executing(`select pg_sleep(60)`)

		err := a.handle(0, 0)
		require.ErrorIs(t, err, balancer.ErrStalled)
		requireClass(t, retry.Transient, err)

		require.EqualValues(t, 1, a.calls.Load())
		require.LessOrEqual(t, lostConnections(), 1)
	})
}

// The stall limit covers the COMMIT too, which is interrupted like any statement.
func TestStallLimit_InterruptedCommitIsTransient(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a, lostConnections := w.startWithFullPool()
		w.setStallLimit(a.ledger)

		// A deferred trigger makes the COMMIT slow.
		w.exec(`create function slow() returns trigger language plpgsql as 'begin perform pg_sleep(60); return null; end';
			create constraint trigger slow after insert on effects initially deferred for each row execute function slow()`)

		err := a.handle(0, 0)
		require.ErrorIs(t, err, balancer.ErrStalled)
		requireClass(t, retry.Transient, err)

		require.EqualValues(t, 1, a.calls.Load())
		require.LessOrEqual(t, lostConnections(), 1)
	})
}

// A function that returns after its deadline has failed, even if it returns nil, and that counts as an attempt.
func TestStallLimit_LateApplyIsRolledBack(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a := w.start("a")
		w.setStallLimit(a.ledger)

		// The function has inserted its effect, and returns nil after its deadline.
		a.beforeCommit = func(ctx context.Context, _ execute) error {
			<-ctx.Done()
			return nil
		}

		err := a.handleContext(timeoutContext(t), 0, 0)
		require.ErrorIs(t, err, balancer.ErrStalled)
		requireClass(t, retry.Counted, err)
		w.requireEffects(0)

		// The retry has a deadline of its own.
		a.beforeCommit = nil
		require.NoError(t, a.handle(0, 0))
		w.requireEffects(1)
	})
}

// A step that returns after its deadline has failed, even if it returns nil, and that counts as an attempt.
func TestStallLimit_LateStepIsRolledBack(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newJobWorld(t, c)

		// The step has inserted its rows, and returns after its deadline.
		part := w.openPart(func(ctx context.Context, exec execute, part job.Part, cursor *int) (bool, error) {
			done, err := insertTen(ctx, exec, part, cursor)
			<-ctx.Done()
			return done, err
		})
		w.setStallLimit(part)

		err := takeStep(timeoutContext(t), part)
		require.ErrorIs(t, err, balancer.ErrStalled)
		requireClass(t, retry.Counted, err)
		w.requireRows(0)
	})
}

// In a job, an interrupted statement counts. A job that retried such a step forever would never tell its operator.
func TestStallLimit_InterruptedStepIsAttempt(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		part := w.openPart(onlyStep(executing(`select pg_sleep(60)`)))
		w.setStallLimit(part)

		err := takeStep(timeoutContext(t), part)
		require.ErrorIs(t, err, balancer.ErrStalled)
		requireClass(t, retry.Counted, err)
	})
}

// The context with the transaction's deadline still reports an expired lease as soon as it is asked.
func TestStallLimit_ContextStillChecksTrust(t *testing.T) {
	t.Parallel()
	w := newWorld(t, pgxClient)
	a := w.start("a")
	w.setStallLimit(a.ledger)

	// The process is paused in its function. When it resumes, its lease has expired, but no timer has fired yet.
	owned := newOwnership(t)
	hasDeadline := false
	a.beforeCommit = func(ctx context.Context, _ execute) error {
		_, hasDeadline = ctx.Deadline()
		owned.expire()
		return ctx.Err()
	}

	require.ErrorIs(t, a.handleContext(owned, 0, 0), context.Canceled)
	require.True(t, hasDeadline)
	w.requireEffects(0)
}

// The wait for the record has its own limit of a minute, and does not count against the event.
func TestStallLimit_WaitForRecordIsTransient(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// Another call's takeover never ends.
		ledger := newEventLedger[pgx.Tx, int64](&Database[pgx.Tx]{}, &consumer.Partition{}, nil)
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

// The stall limit does not cut a consumer's takeover short. Otherwise it would never get to terminate its blocker.
func TestStallLimit_ConsumerTerminatesDeadTransaction(t *testing.T) {
	t.Parallel()
	w := newWorld(t, pgxClient)

	// The previous owner's machine has died in a transaction.
	w.start("dead").pauseBeforeCommit(0)

	// The takeover needs longer than the next owner's stall limit.
	next := w.start("next")
	stream := w.stream(map[string][]event{"0": span(0, 9)})
	options := consumer.Options{StallLimit: stallLimit}
	w.consume(w.startEtcd(), stream, next.db.events(100, next.apply), options, 10)

	w.requireEffects(10)
}

// The stall limit does not cut a job's takeover short, and the wait does not count as an attempt.
func TestStallLimit_JobTerminatesDeadTransaction(t *testing.T) {
	t.Parallel()
	w := newJobWorld(t, pgxClient)

	// The previous owner's machine has died in a step.
	inStep := w.newBreakpoint()
	dead := w.openPart(onlyStep(func(ctx context.Context, _ execute) error {
		inStep.pause()
		return ctx.Err()
	}))
	inStep.runUntilPaused(func() error { return takeStep(t.Context(), dead) })

	// The takeover needs longer than the next owner's stall limit, and must not use the part's only attempt.
	options := &job.Options{StallLimit: stallLimit, MaxAttempts: 1}
	j, err := job.New(w.startEtcd(), w.group, balancer.Fixed("eu"), w.open().steps("rows", insertTen), options)
	require.NoError(t, err)

	require.NoError(t, j.Run(timeoutContext(t)))
	w.requireRows(partRows)
}

// setStallLimit gives a ledger the stall limit, as its consumer or job does.
func (*world) setStallLimit(ledger driver.Ledger) {
	ledger.Attach(driver.LedgerOwner{StallLimit: stallLimit})
}

// startWithFullPool starts a process that has opened all of its connections. lost returns how many of those are gone.
func (w *world) startWithFullPool() (p *process, lost func() int) {
	w.t.Helper()
	w.onPoolFilled = func() {}
	w.configure = func(config *pgx.ConnConfig) { config.RuntimeParams["application_name"] = "pool" }
	p = w.start("a")

	w.exec(`create table pooled as select pid from pg_stat_activity
		where datname = current_database() and application_name = 'pool'`)

	return p, func() int {
		return connections - w.queryInt(`select count(*) from pooled join pg_stat_activity using (pid)`)
	}
}

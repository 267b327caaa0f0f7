//go:build integration

package exactlyonce

import (
	"context"
	"database/sql"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/internal/record/seqset"
	"github.com/tenure-go/tenure/internal/retry"
)

// The function gets only the events that no process has applied, however the batches overlap.
func TestApply_DeduplicatesEvents(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		former := w.start("former")
		next := w.start("next")

		// The former owner leaves a hole, because events 10 and 11 wait for their keys.
		require.NoError(t, former.handle(0, 9))
		require.NoError(t, former.handle(12, 14))

		// The next owner's batches have 6 and 15 events that are already applied.
		require.NoError(t, next.handle(5, 12))
		require.NoError(t, next.handle(0, 15))
		w.requireEffects(16)
		require.EqualValues(t, 6+15, next.duplicates.Load())

		// The former owner was paused, and has not noticed that it has lost the partition. It does not repeat event 15.
		require.NoError(t, former.handle(15, 20))
		w.requireEffects(21)
	})
}

// The function gets no transaction of an epoch that has been replaced. It would be rolled back, but the function may
// have other side effects.
func TestApply_ReplacedEpochCallsNoFunction(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		former := w.start("former")
		require.NoError(t, former.handle(0, 0))

		// Another process takes over and applies event 1, which the former owner then receives too.
		require.NoError(t, w.start("next").handle(1, 1))
		require.NoError(t, former.handle(1, 1))

		require.EqualValues(t, 1, former.calls.Load())
		w.requireEffects(2)
	})
}

// A new owner takes over the record when it resumes, before any event arrives.
func TestResume_TakesOverRecord(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		former := w.start("former")
		next := w.start("next")
		former.claim("first")

		// The next owner waits for the former one's call.
		finishCall := former.pauseBeforeCommit(0)
		tookOver := w.inBackground(func() error { return next.ledger.Resume(t.Context(), "first", true) })
		w.awaitBlocked(1)

		// It reads what that call commits.
		require.NoError(t, finishCall())
		require.NoError(t, tookOver())
		require.Equal(t, []seqset.Range{{From: 0, To: 0}}, next.ledger.Record().Applied)

		// Its first call needs no second takeover.
		epoch := w.currentEpoch()
		require.NoError(t, next.handle(0, 1))
		require.Equal(t, epoch, w.currentEpoch())
		w.requireEffects(2)
	})
}

// Without increasing sequence numbers, the record could not tell events apart. The stream is at fault, so the error is
// transient, and no event is skipped.
func TestApply_RequiresSequenceNumbers(t *testing.T) {
	t.Parallel()
	a := newWorld(t, pgxClient).start("a")

	for message, events := range map[string][]event{
		"needs a sequence number, but one has offset c_9f3a": {{Position: tenure.AtOffset("c_9f3a")}},
		"needs a sequence number, but one has no position":   {{}, {Position: tenure.At(1)}},
		"must increase, but 4 follows 4":                     append(span(4, 4), span(4, 4)...),
	} {
		err := a.ledger.Apply(t.Context(), events)
		require.ErrorContains(t, err, message)
		requireClass(t, retry.Transient, err)
	}

	require.Zero(t, a.calls.Load())
}

// A panic leaves no transaction open, and costs neither a connection nor a row of the record.
func TestApply_PanicRollsBack(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a := w.start("a")

		// The function panics more often than the pool has connections.
		a.beforeCommit = func(context.Context, execute) error { panic("damaged picture") }
		for range 2 * connections {
			require.PanicsWithValue(t, "damaged picture", func() { _ = a.handle(0, 0) })
			require.Zero(t, w.countBackends(`state like 'idle in transaction%'`))
		}

		// The next call succeeds, on the record's first row.
		a.beforeCommit = nil
		require.NoError(t, a.handle(0, 0))
		w.requireEffects(1)
		require.Equal(t, 1, w.queryInt(`select count(*) from tenure_events`))
	})
}

// A function that panics because its connection is lost is not to blame, like one that returns an error.
func TestApply_PanicAfterLostConnectionIsTransient(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		a := newWorld(t, c).start("a")
		a.beforeCommit = func(ctx context.Context, exec execute) error { panic(exec(ctx, terminateOwnConnection)) }

		err := a.handle(0, 0)
		require.ErrorContains(t, err, "panic: ")
		requireClass(t, retry.Transient, err)
	})
}

// A connection that is lost during a call is not the fault of its events, even if the function hides the reason.
func TestApply_LostConnectionIsTransient(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		a := newWorld(t, c).start("a")
		a.beforeCommit = func(ctx context.Context, exec execute) error {
			_ = exec(ctx, terminateOwnConnection)
			return tenure.Permanent(errors.New("the account cannot be updated"))
		}

		requireClass(t, retry.Transient, a.handle(0, 0))

		// The call was retried immediately, but not without limit.
		require.GreaterOrEqual(t, a.calls.Load(), int64(maxTries))
		require.LessOrEqual(t, a.calls.Load(), int64(maxTries+connections))
	})
}

// A COMMIT whose response is lost may have succeeded. The retry must read the record before it applies anything.
func TestApply_SurvivesLostCommitResponse(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		proxy, url := w.startProxy()
		a := w.startAt("a", url)

		// Postgres commits, but its response does not arrive.
		handled := a.handleWithFaultAtCommit(proxy.CutToClient)
		w.awaitEffects(4)

		// The connection breaks, and the call is retried.
		proxy.Reset()
		proxy.Heal(faultproxy.DropHeld)
		require.NoError(t, handled())
		w.requireEffects(4)
	})
}

// A COMMIT without a response may also never have arrived. The retry must then apply the events.
func TestApply_SurvivesLostCommit(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		proxy, url := w.startProxy()

		var requests atomic.Int64
		w.configure = func(config *pgx.ConnConfig) { config.DialFunc = dialCounting(&requests) }
		a := w.startAt("a", url)

		// The COMMIT is sent, but does not reach Postgres.
		handled := a.handleWithFaultAtCommit(func() {
			proxy.CutToServer()
			requests.Store(0)
		})
		w.await("the COMMIT is sent", func() bool { return requests.Load() > 0 })

		// The connection breaks, and the call is retried.
		proxy.Reset()
		proxy.Heal(faultproxy.DropHeld)
		require.NoError(t, handled())
		w.requireEffects(4)
	})
}

// Calls of a partition do not fail because of each other, whatever the default isolation level is.
func TestApply_ConcurrentCallsDoNotFail(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		const concurrency, callsEach = 8, 25
		w := newWorld(t, c, "default_transaction_isolation = 'serializable'")
		a := w.start("a")
		a.beforeCommit = failingUnless("transaction_isolation", "read committed")

		// Each goroutine handles the events of one key.
		requireNoErrors(t, concurrently(0, concurrency-1, func(key int64) error {
			for event := key; event < concurrency*callsEach; event += concurrency {
				if err := a.handle(event, event); err != nil {
					return err
				}
			}
			return nil
		}))

		// No call needed a retry.
		w.requireEffects(concurrency * callsEach)
		require.EqualValues(t, concurrency*callsEach, a.calls.Load())
	})
}

// A checkpoint covers an event once its transaction is committed, so a crash of Postgres must not lose that COMMIT.
// A stricter setting is kept.
func TestApply_CommitsAreDurable(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		for configured, want := range map[string]string{"off": "on", "on": "on", "remote_apply": "remote_apply"} {
			a := newWorld(t, c, "synchronous_commit = "+configured).start("a")
			a.beforeCommit = failingUnless("synchronous_commit", want)

			require.NoError(t, a.handle(0, 0), configured)
		}
	})
}

// If Postgres aborts a call to end a deadlock, that call is retried immediately.
func TestApply_RetriesDeadlocks(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		const deposit = `update accounts set sum = sum + 1 where id = $1`
		w := newWorld(t, c, "deadlock_timeout = '10ms'")
		w.exec(`create table accounts as select generate_series(0, 1) as id, 0 as sum`)
		a := w.start("a")

		// Each of two calls locks its own account, and then needs the other's.
		awaitOtherCall := w.newBarrier(2)
		a.use("0", func(ctx context.Context, exec execute, events []event) error {
			account := events[0].Value
			if err := errors.Join(a.apply(ctx, exec, events), exec(ctx, deposit, account)); err != nil {
				return err
			}

			awaitOtherCall()
			return exec(ctx, deposit, 1-account)
		})
		requireNoErrors(t, a.handleConcurrently(0, 1))

		w.requireEffects(2)
		require.Equal(t, 4, w.queryInt(`select sum(sum) from accounts`))
	})
}

// A function that ends its transaction is told so. The program is at fault, so no event is skipped for that.
func TestApply_EndingTransactionIsTransient(t *testing.T) {
	t.Parallel()
	w := newWorld(t, pgxClient)
	sqlDB := w.openSQL(w.url())
	pgxDB := w.openPgx(w.url())

	for name, end := range sqlEndings {
		err := applyWith(w, sqlDB, name, end)
		require.ErrorIs(t, err, errEnded, name)
		requireClass(t, retry.Transient, err)
	}

	for name, end := range pgxEndings {
		err := applyWith(w, pgxDB, name, end)
		require.ErrorIs(t, err, errEnded, name)
		requireClass(t, retry.Transient, err)
	}
}

// The ways in which a function may try to end its transaction.
var (
	sqlEndings = map[string]func(context.Context, *sql.Tx) error{
		"sql Commit":   func(_ context.Context, tx *sql.Tx) error { return tx.Commit() },
		"sql Rollback": func(_ context.Context, tx *sql.Tx) error { return errors.Join(tx.Rollback(), errOwn) },
	}
	pgxEndings = map[string]func(context.Context, pgx.Tx) error{
		"pgx Commit":    func(ctx context.Context, tx pgx.Tx) error { return tx.Commit(ctx) },
		"pgx statement": func(ctx context.Context, tx pgx.Tx) error { return usePgx(tx)(ctx, `rollback`) },
	}
)

// handleWithFaultAtCommit handles events 0 to 3 in the background, and injects a fault just before the first COMMIT of
// that call. wait returns the call's result.
func (p *process) handleWithFaultAtCommit(inject func()) (wait func() error) {
	p.world.t.Helper()
	point := p.world.newBreakpoint()
	p.beforeCommit = func(context.Context, execute) error {
		point.pause()
		return nil
	}

	resume := point.runUntilPaused(func() error { return p.handle(0, 3) })
	inject()

	return p.world.inBackground(resume)
}

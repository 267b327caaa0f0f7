//go:build integration

package exactlyonce

import (
	"context"
	"database/sql"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
	"github.com/tenure-go/tenure/internal/retry"
)

func TestApply_DeduplicatesEvents(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a, b := w.start("a"), w.start("b")
		require.NoError(t, a.handle(0, 9))
		require.NoError(t, a.handle(12, 14)) // Other keys wait.
		require.NoError(t, b.handle(5, 12))
		require.NoError(t, b.handle(0, 15))
		w.requireEffects(16)
		require.Equal(t, int64(6+15), b.duplicates.Load())
		require.NoError(t, a.handle(15, 20)) // It was paused, and has not noticed yet that it no longer owns the partition.
		w.requireEffects(21)
	})
}

func TestRecord_IsSeparateForEachGeneration(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a, b := w.start("a"), w.start("b")
		a.resume("created on Monday", true)
		require.NoError(t, a.handle(0, 2))
		b.resume("created on Tuesday", true)
		require.NoError(t, b.handle(0, 4))
		require.NoError(t, a.handle(3, 3)) // This call was busy when the stream was recreated.
		require.Equal(t, 4, w.number(`select count(distinct event) from effects where stream = 'created on Monday'`))
		require.Equal(t, 5, w.number(`select count(distinct event) from effects where stream = 'created on Tuesday'`))
		require.Equal(t, 9, w.number(`select count(*) from effects`))

		a.resume(b.generation, false) // The checkpoint is of Monday, and the stream starts over.
		require.NoError(t, a.handle(0, 5))
		require.Equal(t, 10, w.number(`select count(*) from effects`))
	})
}

// The next owner waits for a transaction that is in progress, whatever the default isolation level is. Otherwise it
// would repeat the event, or fail because of a row that it cannot see.
func TestTakeOver_WaitsForOpenTransactions(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c, "default_transaction_isolation = 'repeatable read'")
		w.exec(`create unique index on effects (stream, event)`)
		a, b := w.start("a"), w.start("b")
		finish := a.hold()
		var next sync.WaitGroup
		next.Go(func() { assert.NoError(t, b.handle(0, 1)) })
		w.awaitLock()
		require.NoError(t, finish())
		next.Wait()
		w.requireEffects(2)
		require.Equal(t, int64(1), b.duplicates.Load())
	})
}

// A new owner takes over the record when it resumes, before any event arrives.
func TestResume_TakesOverRecord(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a, b := w.start("a"), w.start("b")
		a.resume("first", true)
		finish := a.hold()
		var next sync.WaitGroup
		next.Go(func() { assert.NoError(t, b.ledger.Resume(t.Context(), "first", true)) })
		w.awaitLock()
		require.NoError(t, finish())
		next.Wait()
		require.Equal(t, []consumer.Range{{From: 0, To: 0}}, b.ledger.Record().Applied)
		epoch := w.number(`select epoch from tenure_stream`)
		require.NoError(t, b.handle(0, 1))
		require.Equal(t, epoch, w.number(`select epoch from tenure_stream`), "the first call needs no second takeover")
		w.requireEffects(2)
	})
}

// Without increasing sequence numbers, the record could not tell events apart.
func TestApply_RequiresSequenceNumbers(t *testing.T) {
	t.Parallel()
	a := newWorld(t, clients()[0]).start("a")
	for message, events := range map[string][]event{
		"needs a sequence number, but one has offset c_9f3a": {{Position: tenure.AtOffset("c_9f3a")}},
		"needs a sequence number, but one has no position":   {{}, {Position: tenure.At(1)}},
		"must increase, but 4 follows 4":                     append(span(4, 4), span(4, 4)...),
	} {
		err := a.ledger.Apply(t.Context(), events)
		require.ErrorContains(t, err, message)
		require.True(t, isTransient(err), "no event must be skipped for that")
	}
	require.Zero(t, a.calls.Load())
}

// A panic leaves no transaction open, and costs neither a connection nor a row of the record.
func TestApply_PanicRollsBack(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a := w.start("a")
		a.before = func(context.Context, execute, []event) error { panic("damaged picture") }
		for range 2 * connections {
			require.PanicsWithValue(t, "damaged picture", func() { _ = a.handle(0, 0) })
			require.Zero(t, w.number(`select count(*) from pg_stat_activity
				where datname = current_database() and state like 'idle in transaction%'`))
		}
		a.before = nil
		require.NoError(t, a.handle(0, 0))
		w.requireEffects(1)
		require.Equal(t, 1, w.number(`select count(*) from tenure_events`))
	})
}

// A function that panics because its connection is lost is not to blame, like one that returns an error.
func TestApply_PanicAfterLostConnectionIsTransient(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		a := newWorld(t, c).start("a")
		a.before = func(ctx context.Context, do execute, _ []event) error {
			panic(do(ctx, `select pg_terminate_backend(pg_backend_pid())`))
		}

		err := a.handle(0, 0)
		require.ErrorContains(t, err, "panic: ")
		require.True(t, isTransient(err), err)
	})
}

// The function gets no transaction of an epoch that has been replaced.
func TestApply_ReplacedRunCallsNoFunction(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a := w.start("a")
		require.NoError(t, a.handle(0, 0))
		require.NoError(t, w.start("b").handle(1, 1))

		require.NoError(t, a.handle(1, 1))
		require.Equal(t, int64(1), a.calls.Load())
		w.requireEffects(2)
	})
}

// A function that ends its transaction is told so. No event is skipped for that mistake, and no step is repeated.
func TestTransact_FunctionEndsItsTransaction(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[0])

	testEnding(t, w, w.sql(w.url()), map[string]func(context.Context, *sql.Tx) error{
		"sql Commit":   func(_ context.Context, tx *sql.Tx) error { return tx.Commit() },
		"sql Rollback": func(_ context.Context, tx *sql.Tx) error { return errors.Join(tx.Rollback(), errOwn) },
	})
	testEnding(t, w, w.pgx(w.url()), map[string]func(context.Context, pgx.Tx) error{
		"pgx Commit":      func(ctx context.Context, tx pgx.Tx) error { return tx.Commit(ctx) },
		"pgx a statement": func(ctx context.Context, tx pgx.Tx) error { return usePgx(tx)(ctx, `rollback`) },
	})
}

func testEnding[Tx any](t *testing.T, w *world, db *Database[Tx], ways map[string]func(context.Context, Tx) error) {
	t.Helper()
	for name, end := range ways {
		apply := func(ctx context.Context, tx Tx, _ []event) error { return end(ctx, tx) }
		err := newEventLedger(db, name, w.partition("0"), apply).Apply(t.Context(), span(0, 0))
		require.ErrorIs(t, err, errEnded, name)
		require.True(t, isTransient(err), name)

		part := &partLedger[Tx, int]{db: db, name: name, part: w.part()}
		part.step = func(ctx context.Context, tx Tx, _ job.Part, _ *int) (bool, error) { return false, end(ctx, tx) }
		_, _, err = part.Step(t.Context())
		require.ErrorIs(t, err, errEnded, name)
		class, _ := retry.ClassOf(err)
		require.Equal(t, retry.Permanent, class, name)
	}
}

// With pgx, a call with one statement or one pgx.Batch takes three round trips, like a plain transaction. A step takes
// four.
func TestPgx_RoundTrips(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[0])
	config, err := pgxpool.ParseConfig(w.url())
	require.NoError(t, err)
	var requests atomic.Int64
	config.ShouldPing = func(context.Context, pgxpool.ShouldPingParams) bool { return false }
	config.ConnConfig.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		return countedConn{conn, &requests}, err
	}
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	defer pool.Close()
	db, err := Pgx(t.Context(), pool)
	require.NoError(t, err)
	a := &process{world: w, db: databaseOf[pgx.Tx]{db, usePgx}}
	a.use("0", a.apply)
	part := a.db.partLedger("rows", w.part(), func(ctx context.Context, do execute, _ job.Part, _ *int) (bool, error) {
		return false, do(ctx, `select 1`)
	})
	count := func(f func(n int64)) int64 {
		for n := range int64(5) { // These take over the record, and prepare the statements.
			f(n)
		}
		before := requests.Load()
		f(5)
		return requests.Load() - before
	}
	batched := w.pgxLedger(db, "batched", insertBatch)

	require.Equal(t, int64(3), count(func(n int64) { require.NoError(t, a.handle(n, n)) }))
	require.Equal(t, int64(3), count(func(n int64) {
		require.NoError(t, batched.Apply(t.Context(), span(100*n, 100*n+99)))
	}))
	require.Equal(t, int64(4), count(func(int64) { w.requireStep(part, "0") }))
}

type countedConn struct {
	net.Conn

	writes *atomic.Int64
}

func (c countedConn) Write(data []byte) (int, error) {
	c.writes.Add(1)
	return c.Conn.Write(data)
}

// The response to a COMMIT is lost, or the COMMIT itself.
func TestApply_SurvivesLostCommit(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		for name, isApplied := range map[string]bool{"answer": true, "request": false} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				w := newWorld(t, c)
				proxy := faultproxy.New(t, pgtest.Shared(t).Addr())
				a := w.startAt("a", "postgres://postgres@"+proxy.Addr()+"/"+w.name+"?sslmode=disable")
				cut := make(chan struct{})
				a.before = func(context.Context, execute, []event) error {
					if a.calls.Load() > 1 {
						return nil
					}
					if isApplied {
						proxy.CutToClient()
					} else {
						proxy.CutToServer()
					}
					close(cut)
					return nil
				}
				var call sync.WaitGroup
				call.Go(func() { assert.NoError(t, a.handle(0, 3)) })
				<-cut
				if isApplied {
					require.Eventually(t, func() bool { return w.number(`select count(*) from effects`) == 4 }, time.Minute,
						10*time.Millisecond)
				}
				proxy.Reset()
				proxy.Heal(faultproxy.DropHeld)
				call.Wait()
				w.requireEffects(4)
			})
		}
	})
}

// Calls of a partition do not fail because of each other, whatever the default isolation level is.
func TestApply_ConcurrentCallsDoNotFail(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c, "default_transaction_isolation = 'serializable'")
		a := w.start("a")
		a.before = func(ctx context.Context, do execute, _ []event) error {
			return do(ctx, `select 1 / case current_setting('transaction_isolation') when 'read committed' then 1 else 0 end`)
		}
		const concurrency, calls = 8, 25
		var all sync.WaitGroup
		for n := range int64(concurrency) {
			all.Go(func() {
				for call := range int64(calls) {
					event := call*concurrency + n
					if !assert.NoError(t, a.handle(event, event)) {
						return
					}
				}
			})
		}
		all.Wait()
		w.requireEffects(concurrency * calls)
		require.Equal(t, int64(concurrency*calls), a.calls.Load())
	})
}

// A checkpoint covers an event when its transaction is committed. So it must not be lost when Postgres crashes.
func TestApply_CommitsAreDurable(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		for setting, want := range map[string]string{"off": "on", "on": "on", "remote_apply": "remote_apply"} {
			a := newWorld(t, c, "synchronous_commit = "+setting).start("a")
			a.before = func(ctx context.Context, do execute, _ []event) error {
				return do(ctx, `select 1 / case current_setting('synchronous_commit') when $1 then 1 else 0 end`, want)
			}
			require.NoError(t, a.handle(0, 0))
		}
	})
}

// A connection that is lost during a call is not the fault of its events, even if apply hides the reason.
func TestApply_LostConnectionIsTransient(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		a := newWorld(t, c).start("a")
		a.before = func(ctx context.Context, do execute, _ []event) error {
			_ = do(ctx, `select pg_terminate_backend(pg_backend_pid())`)
			return tenure.Permanent(errors.New("the account cannot be updated"))
		}
		require.True(t, isTransient(a.handle(0, 0)))
		require.GreaterOrEqual(t, a.calls.Load(), int64(maxTries))
		require.LessOrEqual(t, a.calls.Load(), int64(maxTries+connections))
	})
}

// Two calls that update the same accounts in different orders deadlock. Postgres aborts one, which is retried.
func TestApply_RetriesDeadlocks(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c, "deadlock_timeout = '10ms'")
		w.exec(`create table accounts as select generate_series(0, 1) as id, 0 as sum`)
		a := w.start("a")
		var first sync.WaitGroup // both have updated their first account
		first.Add(2)
		var began atomic.Int64
		a.before = func(ctx context.Context, do execute, events []event) error {
			const update = `update accounts set sum = sum + 1 where id = $1`
			account := events[0].Value
			if err := do(ctx, update, account); err != nil {
				return err
			}
			if began.Add(1) <= 2 {
				first.Done()
				first.Wait()
			}
			return do(ctx, update, 1-account)
		}
		var both sync.WaitGroup
		for n := range int64(2) {
			both.Go(func() { assert.NoError(t, a.handle(n, n)) })
		}
		both.Wait()
		w.requireEffects(2)
		require.Equal(t, 4, w.number(`select sum(sum) from accounts`))
	})
}

// A key that keeps failing leaves a gap with each of its events. No row gets long, and the next epoch has all of them.
func TestRecord_RowsStayShort(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a := w.start("a")
		const events = 20 * maxRanges
		for event := int64(1); event < events; event += 2 {
			require.NoError(t, a.handle(event, event))
		}
		require.LessOrEqual(t, w.number(`select max((select count(*) from unnest(events))) from tenure_events`), maxRanges+2)
		b := w.start("b")
		require.NoError(t, b.handle(0, events-1)) // It now fills the gaps.
		w.requireEffects(events)
		for event := int64(events); event < 2*events; event++ {
			require.NoError(t, b.handle(event, event))
		}
		require.LessOrEqual(t, w.number(`select max((select count(*) from unnest(events))) from tenure_events where id =
			(select id from tenure_events order by upper(events) desc limit 1)`), minSaving)
	})
}

// Holes are filled while the epoch lasts, by concurrent calls and when a key that has failed succeeds.
func TestRecord_RowsAreReused(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a := w.start("a")
		const size, rounds = 8 * maxRanges, 6
		for round := range int64(rounds) {
			for _, first := range []int64{1, 0} {
				for event := round*size + first; event < (round+1)*size; event += 2 {
					require.NoError(t, a.handle(event, event))
				}
			}
		}
		w.requireEffects(rounds * size)
		require.LessOrEqual(t, w.number(`select count(*) from tenure_events`), size/maxRanges)
	})
}

// A process that was paused before it adds a row to the record must not do so when another epoch has begun meanwhile.
func TestRecord_ReplacedEpochAddsNoRows(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a := w.start("a")
		finish := a.hold()
		next, err := w.db.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		defer func() { _ = next.Rollback() }()
		_, err = next.ExecContext(t.Context(), `update tenure_stream set epoch = epoch + 1`)
		require.NoError(t, err)
		var second sync.WaitGroup
		second.Go(func() { assert.NoError(t, a.handle(1, 1)) }) // needs another row
		w.awaitLock()
		require.NoError(t, next.Commit())
		require.NoError(t, finish())
		second.Wait()
		w.requireEffects(2)
	})
}

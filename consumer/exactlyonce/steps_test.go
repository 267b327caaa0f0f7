//go:build integration

package exactlyonce

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
	"github.com/tenure-go/tenure/internal/retry"
)

// partRows is the number of rows that insertTen inserts for a part.
const partRows = 40

func newJob(t *testing.T, c client) *world {
	t.Helper()
	w := newWorld(t, c)
	w.exec(`create table rows (part text, row int)`)
	return w
}

func insertTen(ctx context.Context, do execute, part job.Part, cursor *int) (bool, error) {
	err := do(ctx, `insert into rows select $1, generate_series($2::int, $2::int + 9)`, part.ID, *cursor)
	*cursor += 10
	return *cursor == partRows, err
}

func (w *world) part() job.Part { return job.Part{Group: w.group, ID: "eu", Attempt: 1} }

// openPart returns the ledger of another owner of the part.
//
//nolint:ireturn // The type depends on the driver.
func (w *world) openPart(step applyStep) job.Ledger {
	return w.open().partLedger("rows", w.part(), step)
}

// requireStep requires a step that does not finish the part.
func (w *world) requireStep(part job.Ledger, wantProgress string) {
	w.t.Helper()
	done, progress, err := part.Step(w.t.Context())
	require.NoError(w.t, err)
	require.False(w.t, done)
	require.Regexp(w.t, `^step \d+: `+wantProgress+`$`, progress)
}

func (w *world) finish(part job.Ledger) {
	w.t.Helper()
	for range partRows {
		done, _, err := part.Step(w.t.Context())
		//nolint:testifylint // require must not be called outside the test's goroutine.
		if !assert.NoError(w.t, err) || done {
			return
		}
	}
	w.t.Error("the part does not end")
}

func (w *world) isDone(part job.Ledger) bool {
	w.t.Helper()
	done, err := part.Done(w.t.Context())
	require.NoError(w.t, err)
	return done
}

// requireRows requires that each of the first rows is there once.
func (w *world) requireRows(rows int) {
	w.t.Helper()
	require.Equal(w.t, rows, w.number(`select count(*) from rows`))
	require.Equal(w.t, rows, w.number(`select count(distinct row) from rows where row < $1`, rows))
}

// A part has any number of transactions. The next owner continues after the last one that was committed.
func TestSteps_ResumesAfterLastCommit(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newJob(t, c)
		calls := 0
		step := func(ctx context.Context, do execute, part job.Part, cursor *int) (bool, error) {
			calls++
			require.Equal(t, w.part(), part)
			return insertTen(ctx, do, part, cursor)
		}
		first := w.openPart(step)
		w.requireStep(first, "10")
		w.requireStep(first, "20")
		w.requireRows(20)
		w.requireStep(w.openPart(step), "30")
		w.finish(first)            // It has not noticed that it was replaced.
		w.finish(w.openPart(step)) // The process died before etcd knew that the part is done.
		require.Equal(t, 4, calls)
		w.requireRows(partRows)
	})
}

// The cursor and done count only if the step is committed.
func TestSteps_OnlyCommittedPositionsCount(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		for name, fail := range map[string]func(ctx context.Context, do execute) (bool, error){
			"an error":          func(context.Context, execute) (bool, error) { return false, errOwn },
			"done and an error": func(context.Context, execute) (bool, error) { return true, errOwn },
			"done, and an ignored error": func(ctx context.Context, do execute) (bool, error) {
				_ = do(ctx, `select 1 / 0`)
				return true, nil
			},
			"done, and an error at COMMIT": func(ctx context.Context, do execute) (bool, error) {
				return true, do(ctx, `create table twice (n int unique deferrable initially deferred);
					insert into twice values (1), (1)`)
			},
		} {
			t.Run(name, func(t *testing.T) {
				w := newJob(t, c)
				calls := 0
				part := w.openPart(func(ctx context.Context, do execute, part job.Part, cursor *int) (bool, error) {
					done, err := insertTen(ctx, do, part, cursor)
					if calls++; calls == 2 {
						return fail(ctx, do)
					}
					return done, err
				})
				w.requireStep(part, "10")
				done, _, err := part.Step(t.Context())
				require.Error(t, err)
				require.False(t, isTransient(err), err)
				require.False(t, done)
				require.False(t, w.isDone(part))
				w.requireRows(10)
				w.requireStep(part, "20")
				w.finish(w.openPart(insertTen))
				w.requireRows(partRows)
			})
		}
	})
}

// Done reads the database, and neither takes over the record nor waits for a step.
func TestSteps_DoneReadsDatabase(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newJob(t, c)
		reader := w.openPart(nil)
		require.False(t, w.isDone(reader))
		require.Zero(t, w.number(`select count(*) from tenure_part`))
		owner := w.openPart(func(ctx context.Context, do execute, part job.Part, cursor *int) (bool, error) {
			done, err := insertTen(ctx, do, part, cursor)
			require.False(t, w.isDone(reader))
			return done, err
		})
		w.finish(owner)
		require.True(t, w.isDone(reader))
		require.False(t, w.isDone(w.open().partLedger("another name", w.part(), nil)))
		w.exec(`delete from tenure_part`)
		require.False(t, w.isDone(owner))
		w.exec(`drop table tenure_part`)
		_, err := reader.Done(t.Context())
		require.True(t, isTransient(err), err)
	})
}

// A cursor that cannot be stored, or no longer fits its type, would repeat a step forever.
func TestSteps_UnusableCursorIsPermanentError(t *testing.T) {
	t.Parallel()
	w := newJob(t, clients()[0])
	step := func(name string) error {
		part := &partLedger[pgx.Tx, string]{
			db: w.pgx(w.url()), name: name, part: w.part(),
			step: func(ctx context.Context, tx pgx.Tx, part job.Part, cursor *string) (bool, error) {
				*cursor = "\xff"
				return insertTen(ctx, usePgx(tx), part, new(int))
			},
		}
		_, _, err := part.Step(t.Context())
		class, _ := retry.ClassOf(err)
		require.Equal(t, retry.Permanent, class)
		return err
	}
	w.requireStep(w.openPart(insertTen), "10")
	require.ErrorContains(t, step("rows"), "stored cursor 10")
	require.ErrorContains(t, step("binary"), "UTF-8")
	w.requireRows(10)
}

// A mistake in the function's SQL counts in a job. What a restore can cause does not, and neither does the record.
func TestSteps_MistakesInSQLCount(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newJob(t, c)
		db := w.open()
		step := func(statement string, mark func(error) error) error {
			fail := func(ctx context.Context, do execute, _ job.Part, _ *int) (bool, error) {
				return true, mark(do(ctx, statement))
			}
			_, _, err := db.partLedger("rows", w.part(), fail).Step(t.Context())
			require.Error(t, err, statement)
			return err
		}
		unmarked := func(err error) error { return err }

		require.False(t, isTransient(step(`select note from rows`, unmarked)))
		require.False(t, isTransient(step(`select from where`, unmarked)))
		require.True(t, isTransient(step(`select note from rows`, tenure.Transient)))
		require.True(t, isTransient(step(`table audit`, unmarked)))
		require.True(t, isTransient(step(`create table archive.audit ()`, unmarked)))
		require.True(t, isTransient(step(`set local role pg_monitor; table rows`, unmarked)))

		require.True(t, isTransient(step(`alter table tenure_part drop column done`, unmarked)), "the cursor's update")
		w.exec(`alter table tenure_part drop column steps`)
		require.True(t, isTransient(step(`select 1`, unmarked)), "the takeover")
	})
}

// The response to the COMMIT of a step is lost.
func TestSteps_LostCommitRepeatsNoStep(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newJob(t, c)
		proxy := faultproxy.New(t, pgtest.Shared(t).Addr())
		w.exec(`create function await() returns trigger language plpgsql
				as 'begin perform pg_advisory_xact_lock(1); return null; end';
			create constraint trigger await after insert on rows initially deferred for each row execute function await()`)
		blocker, err := w.db.BeginTx(t.Context(), nil)
		require.NoError(t, err)
		defer func() { _ = blocker.Rollback() }()
		_, err = blocker.ExecContext(t.Context(), `select pg_advisory_xact_lock(1)`)
		require.NoError(t, err)
		part := c.open(w, pgtest.URL(proxy.Addr(), w.name)).partLedger("rows", w.part(), insertTen)
		var steps sync.WaitGroup
		steps.Go(func() { w.finish(part) })
		w.awaitLock() // in the COMMIT
		proxy.CutToClient()
		require.NoError(t, blocker.Rollback())
		require.Eventually(t, func() bool { return w.number(`select count(*) from rows`) == 10 }, time.Minute,
			10*time.Millisecond)
		proxy.Reset()
		proxy.Heal(faultproxy.DropHeld)
		steps.Wait()
		w.requireRows(partRows)
	})
}

// A process that is cut off may lock rows that all other parts wait for, so that no member has time for its part.
// Postgres aborts its transaction then.
func TestSteps_IdleTransactionsHaveTimeout(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		for setting, want := range map[string]string{"0": "10min", "1min": "1min"} {
			w := newWorld(t, c, "idle_in_transaction_session_timeout = '"+setting+"'")
			w.finish(w.openPart(func(ctx context.Context, do execute, _ job.Part, _ *int) (bool, error) {
				return true, do(ctx,
					`select 1 / case current_setting('idle_in_transaction_session_timeout') when $1 then 1 else 0 end`, want)
			}))
		}
	})
}

// A former owner that was paused in a transaction cannot commit after the next one has begun.
func TestSteps_ReplacedOwnerIsRolledBack(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newJob(t, c)
		paused, resume := make(chan struct{}), make(chan struct{})
		calls := 0
		former := w.openPart(func(ctx context.Context, do execute, part job.Part, cursor *int) (bool, error) {
			if calls++; calls > 1 {
				return false, errors.New("the first call must have been replaced")
			}
			done, err := insertTen(ctx, do, part, cursor)
			close(paused)
			<-resume
			return done, err
		})
		var steps sync.WaitGroup
		steps.Go(func() { w.finish(former) }) // It reads that the part is done.
		<-paused
		w.finish(w.openPart(insertTen))
		close(resume)
		steps.Wait()
		w.requireRows(partRows)
	})
}

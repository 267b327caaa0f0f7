//go:build integration

package exactlyonce

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/internal/retry"
)

// Each owner of a part continues after the last committed step, whichever process took it.
func TestSteps_ResumesAfterLastCommit(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newJobWorld(t, c)
		var calls []job.Part
		step := func(ctx context.Context, exec execute, part job.Part, cursor *int) (bool, error) {
			calls = append(calls, part)
			return insertTen(ctx, exec, part, cursor)
		}

		// The first owner commits two steps, and a second one the third.
		first := w.openPart(step)
		w.requireStep(first, "10")
		w.requireStep(first, "20")
		w.requireRows(20)
		w.requireStep(w.openPart(step), "30")

		// The first owner has not noticed that it was replaced. It takes only the last step.
		require.NoError(t, w.finish(first))

		// It dies before etcd knows that the part is done. The next owner has nothing to do.
		require.NoError(t, w.finish(w.openPart(step)))

		require.Equal(t, slices.Repeat([]job.Part{w.part()}, 4), calls)
		w.requireRows(partRows)
	})
}

// A step's cursor and its claim to be done count only if the step is committed.
func TestSteps_OnlyCommittedPositionsCount(t *testing.T) {
	failures := map[string]func(ctx context.Context, exec execute) (done bool, err error){
		"an error":          func(context.Context, execute) (bool, error) { return false, errOwn },
		"done and an error": func(context.Context, execute) (bool, error) { return true, errOwn },
		"done, and an ignored error": func(ctx context.Context, exec execute) (bool, error) {
			_ = exec(ctx, `select 1 / 0`)
			return true, nil
		},
		"done, and an error at COMMIT": func(ctx context.Context, exec execute) (bool, error) {
			return true, exec(ctx, `create table twice (n int unique deferrable initially deferred);
				insert into twice values (1), (1)`)
		},
	}

	forEachClient(t, func(t *testing.T, c client) {
		for name, fail := range failures {
			t.Run(name, func(t *testing.T) {
				w := newJobWorld(t, c)
				calls := 0
				part := w.openPart(func(ctx context.Context, exec execute, part job.Part, cursor *int) (bool, error) {
					done, err := insertTen(ctx, exec, part, cursor)

					calls++
					if calls == 2 {
						return fail(ctx, exec)
					}
					return done, err
				})
				w.requireStep(part, "10")

				// The second step fails after it has advanced the cursor.
				done, _, err := part.Step(t.Context())
				requireClass(t, retry.Counted, err)
				require.False(t, done)
				require.False(t, w.isDone(part))
				w.requireRows(10)

				// The same owner repeats that step, and the next one finishes the part.
				w.requireStep(part, "20")
				require.NoError(t, w.finish(w.openPart(insertTen)))
				w.requireRows(partRows)
			})
		}
	})
}

// Done reports what the database has committed. It neither takes over the record nor waits for a step.
func TestSteps_DoneReadsDatabase(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newJobWorld(t, c)
		reader := w.openPart(nil)

		// A part without a record is not done, and asking does not create one.
		require.False(t, w.isDone(reader))
		require.Zero(t, w.queryInt(`select count(*) from tenure_part`))

		// It is not done during any of its steps, even the last.
		owner := w.openPart(func(ctx context.Context, exec execute, part job.Part, cursor *int) (bool, error) {
			done, err := insertTen(ctx, exec, part, cursor)
			require.False(t, w.isDone(reader))
			return done, err
		})
		require.NoError(t, w.finish(owner))

		// It is done now, but only for this handler name.
		require.True(t, w.isDone(reader))
		require.False(t, w.isDone(w.open().partLedger("another name", w.part(), nil)))

		// Neither the owner that has finished it nor the reader that has found it done answers from memory.
		w.exec(`delete from tenure_part`)
		require.False(t, w.isDone(owner))
		require.False(t, w.isDone(reader))
	})
}

// A missing table, as during a restore, means neither that the part is done nor that it has failed.
func TestSteps_DoneWithoutTableIsTransient(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		reader := w.openPart(nil)
		w.exec(`drop table tenure_part`)

		_, err := reader.Done(t.Context())
		requireClass(t, retry.Transient, err)
	})
}

// A stored cursor that no longer fits its type fails the part. No retry could decode it.
func TestSteps_UndecodableCursorIsPermanentError(t *testing.T) {
	t.Parallel()
	w := newJobWorld(t, pgxClient)
	w.requireStep(w.openPart(insertTen), "10")

	// A new version of the program has a string as its cursor.
	err := w.stepWithBinaryCursor()
	require.ErrorContains(t, err, "stored cursor 10")
	requireClass(t, retry.Permanent, err)
	w.requireRows(10)
}

// A cursor that JSON cannot store fails the part, and its step is rolled back. Otherwise it would be repeated forever.
func TestSteps_UnencodableCursorIsPermanentError(t *testing.T) {
	t.Parallel()
	w := newJobWorld(t, pgxClient)

	err := w.stepWithBinaryCursor()
	require.ErrorContains(t, err, "UTF-8")
	requireClass(t, retry.Permanent, err)
	w.requireRows(0)
}

// In a job, a mistake in the function's SQL counts as an attempt. What a restore can cause does not.
func TestSteps_MistakesInSQLCount(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newJobWorld(t, c)
		db := w.open()
		step := func(do work) error { return takeStep(t.Context(), db.partLedger("rows", w.part(), onlyStep(do))) }

		// A missing column and a syntax error count.
		requireClass(t, retry.Counted, step(executing(`select note from rows`)))
		requireClass(t, retry.Counted, step(executing(`select from where`)))

		// The function can overrule that.
		requireClass(t, retry.Transient, step(func(ctx context.Context, exec execute) error {
			return tenure.Transient(exec(ctx, `select note from rows`))
		}))

		// During a restore, a table, a schema or a privilege may be missing.
		requireClass(t, retry.Transient, step(executing(`table audit`)))
		requireClass(t, retry.Transient, step(executing(`create table archive.audit ()`)))
		requireClass(t, retry.Transient, step(executing(`set local role pg_monitor; table rows`)))
	})
}

// A column that is missing in the record is not the part's fault, although the error is that of a mistake in its SQL.
func TestSteps_RecordFailuresDoNotCount(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		db := w.open()
		step := func(do work) error { return takeStep(t.Context(), db.partLedger("rows", w.part(), onlyStep(do))) }

		// The update of the cursor fails, because the step itself has dropped a column.
		requireClass(t, retry.Transient, step(executing(`alter table tenure_part drop column done`)))

		// The takeover fails.
		w.exec(`alter table tenure_part drop column steps`)
		requireClass(t, retry.Transient, step(executing(`select 1`)))
	})
}

// A step that commits its own transaction does so without its cursor. The part fails, because each retry would repeat
// the step's effects.
func TestSteps_EndingTransactionIsPermanentError(t *testing.T) {
	t.Parallel()
	w := newWorld(t, pgxClient)
	sqlDB := w.openSQL(w.url())
	pgxDB := w.openPgx(w.url())

	for name, end := range sqlEndings {
		err := stepWith(w, sqlDB, name, end)
		require.ErrorIs(t, err, errEnded, name)
		requireClass(t, retry.Permanent, err)
	}

	for name, end := range pgxEndings {
		err := stepWith(w, pgxDB, name, end)
		require.ErrorIs(t, err, errEnded, name)
		requireClass(t, retry.Permanent, err)
	}
}

// A step whose COMMIT has no response may have been committed. The owner must read the cursor before it continues.
func TestSteps_LostCommitRepeatsNoStep(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newJobWorld(t, c)
		proxy, url := w.startProxy()
		part := c.open(w, url).partLedger("rows", w.part(), insertTen)

		// The first step is in its COMMIT.
		releaseCommits := w.blockCommitsOfRows()
		finished := w.inBackground(func() error { return w.finish(part) })
		w.awaitBlocked(1)

		// Postgres commits, but its response does not arrive.
		proxy.CutToClient()
		releaseCommits()
		w.await("the step is committed", func() bool { return w.countRows() == 10 })

		// The connection breaks, and the owner continues with the second step.
		proxy.Reset()
		proxy.Heal(faultproxy.DropHeld)
		require.NoError(t, finished())
		w.requireRows(partRows)
	})
}

// A process that is cut off may lock rows that all other parts wait for, so that no member has time to take over its
// part. So Postgres aborts an idle step, after 10 minutes unless the database has its own limit.
func TestSteps_IdleTransactionsHaveTimeout(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		const setting = "idle_in_transaction_session_timeout"

		for configured, want := range map[string]string{"0": "10min", "1min": "1min"} {
			w := newWorld(t, c, setting+" = '"+configured+"'")
			part := w.openPart(onlyStep(failingUnless(setting, want)))

			require.NoError(t, w.finish(part), configured)
		}
	})
}

// A former owner that was paused in a step cannot commit it after the next owner has begun.
func TestSteps_ReplacedOwnerIsRolledBack(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newJobWorld(t, c)

		// The former owner is paused after it has inserted the first rows.
		inStep := w.newBreakpoint()
		calls := 0
		former := w.openPart(func(ctx context.Context, exec execute, part job.Part, cursor *int) (bool, error) {
			calls++
			done, err := insertTen(ctx, exec, part, cursor)
			inStep.pause()
			return done, err
		})
		resume := inStep.runUntilPaused(func() error { return w.finish(former) })

		// The next owner terminates that step, and does the whole part.
		require.NoError(t, w.finish(w.openPart(insertTen)))

		// The former owner reads that the part is done, and takes no further step.
		require.NoError(t, resume())
		require.Equal(t, 1, calls)
		w.requireRows(partRows)
	})
}

// The function sees which attempt it is in. The count starts over with each committed step.
func TestSteps_ReceivesAttempt(t *testing.T) {
	t.Parallel()
	w := newJobWorld(t, pgxClient)

	// The first and the fourth call fail. The calls in between share a ledger.
	var attempts []int
	step := func(ctx context.Context, exec execute, part job.Part, cursor *int) (bool, error) {
		attempts = append(attempts, part.Attempt)
		if len(attempts) == 1 || len(attempts) == 4 {
			return false, errors.New("not yet")
		}

		return insertTen(ctx, exec, part, cursor)
	}

	require.NoError(t, w.runJob(t.Context(), w.startEtcd(), w.open().steps("rows", step), "eu"))
	require.Equal(t, []int{1, 2, 1, 1, 2, 1}, attempts)
}

// stepWithBinaryCursor takes a step that inserts ten rows, and sets its cursor to a string that is not UTF-8.
func (w *world) stepWithBinaryCursor() error {
	w.t.Helper()
	step := func(ctx context.Context, tx pgx.Tx, part job.Part, cursor *string) (bool, error) {
		*cursor = "\xff"
		return insertTen(ctx, usePgx(tx), part, new(int))
	}

	part := &partLedger[pgx.Tx, string]{db: w.openPgx(w.url()), name: "rows", part: w.part(), step: step}
	return takeStep(w.t.Context(), part)
}

// blockCommitsOfRows makes each transaction that has inserted rows wait in its COMMIT, until release is called.
func (w *world) blockCommitsOfRows() (release func()) {
	w.t.Helper()
	w.exec(`create function await() returns trigger language plpgsql
			as 'begin perform pg_advisory_xact_lock(1); return null; end';
		create constraint trigger await after insert on rows initially deferred for each row execute function await()`)
	blocker := w.inTransaction(`select pg_advisory_xact_lock(1)`)

	return func() { require.NoError(w.t, blocker.Rollback()) }
}

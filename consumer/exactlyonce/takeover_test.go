//go:build integration

package exactlyonce

import (
	"context"
	"errors"
	"net"
	"regexp"
	"strconv"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/pgtest"
)

// The next owner waits for a transaction that is in progress, whatever the default isolation level is. Otherwise it
// would repeat the event, or fail because of a row that it cannot see.
func TestTakeOver_WaitsForOpenTransactions(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c, "default_transaction_isolation = 'repeatable read'")
		w.exec(`create unique index on effects (stream, event)`)
		former := w.start("former")
		next := w.start("next")

		// The next owner receives event 0 while the former one is still applying it.
		resume := former.pauseBeforeCommit(0)
		handled := w.inBackground(func() error { return next.handle(0, 1) })
		w.awaitBlocked(1)

		// That transaction commits, so the next owner applies only event 1.
		require.NoError(t, resume())
		require.NoError(t, handled())
		w.requireEffects(2)
		require.EqualValues(t, 1, next.duplicates.Load())
	})
}

// A process that is paused in a transaction keeps the next owner waiting for 5 s, but not forever.
func TestTakeOver_TerminatesPausedTransaction(t *testing.T) {
	urls := map[string]func(w *world) string{
		"directly": (*world).url,
		"through PgBouncer": func(w *world) string {
			return pgtest.URL(pgtest.PgBouncer(w.t, w.server), w.name) + "&default_query_exec_mode=exec"
		},
		"with a short statement timeout": func(w *world) string { return w.url() + "&statement_timeout=950" },
	}

	forEachClient(t, func(t *testing.T, c client) {
		for name, urlOf := range urls {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				w := newWorld(t, c)
				w.exec(Schema)
				url := urlOf(w)
				former := w.startAt("former", url)
				next := w.startAt("next", url)

				// The former owner is paused, so the next one applies its event, but not before the 5 s have passed.
				resume := former.pauseBeforeCommit(0)
				began := time.Now()
				require.NoError(t, next.handleContext(timeoutContext(t), 0, 0))
				require.GreaterOrEqual(t, time.Since(began), terminateAfter)

				// The former owner has lost its transaction, and its retry finds the event applied.
				require.NoError(t, resume())
				w.requireEffects(1)
				require.Equal(t, 1, w.queryInt(`select count(*) from effects where process = 'next'`))
			})
		}
	})
}

// During COPY, Postgres shows the backend of a paused process as active, not as idle. It is terminated all the same.
func TestTakeOver_TerminatesPausedCopy(t *testing.T) {
	t.Parallel()
	w := newWorld(t, pgxClient)

	// The former owner is paused while it produces a row of its COPY.
	inCopy := w.newBreakpoint()
	former := w.pgxLedger(w.openPgx(w.url()), "0", func(ctx context.Context, tx pgx.Tx, events []event) error {
		rows := pgx.CopyFromSlice(len(events), func(i int) ([]any, error) {
			inCopy.pause()
			return []any{events[i].Value}, nil
		})

		_, err := tx.CopyFrom(ctx, pgx.Identifier{"effects"}, []string{"event"}, rows)
		return err
	})
	resume := inCopy.runUntilPaused(func() error { return former.Apply(t.Context(), span(0, 0)) })

	// The next owner applies the event, and the former one does not repeat it.
	require.NoError(t, w.start("next").handleContext(timeoutContext(t), 0, 0))
	require.NoError(t, resume())
	w.requireEffects(1)
}

// A process that is paused in its own takeover has locked no row of the events yet, but blocks the next owner.
func TestTakeOver_TerminatesPausedTakeover(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		require.NoError(t, w.start("first").handle(0, 1))

		// The former owner has registered its epoch, and is paused before it replaces the record's rows.
		former, point := w.startPausingBefore(replaceRowsStatement)
		resume := point.runUntilPaused(func() error { return former.handle(0, 1) })

		require.NoError(t, w.start("next").handleContext(timeoutContext(t), 0, 1))
		require.NoError(t, resume())
	})
}

// The first takeover of a partition creates its record. Until it commits, the next owner cannot see what blocks it.
func TestTakeOver_TerminatesPausedTakeoverOfNewPartition(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)

		// The former owner's first COMMIT is that of its takeover.
		former, point := w.startPausingBefore(commitStatement)
		resume := point.runUntilPaused(func() error { return former.handle(0, 1) })

		require.NoError(t, w.start("next").handleContext(timeoutContext(t), 0, 1))
		require.NoError(t, resume())
	})
}

// The first takeover of a job's part creates its record too, and must not block the next owner forever either.
func TestTakeOver_TerminatesPausedTakeoverOfNewPart(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newJobWorld(t, c)

		// The former owner's first COMMIT is that of its takeover.
		former, point := w.startPausingBefore(commitStatement)
		part := former.db.partLedger("rows", w.part(), insertTen)
		resume := point.runUntilPaused(func() error { return takeStep(t.Context(), part) })

		require.NoError(t, takeStep(timeoutContext(t), w.openPart(insertTen)))
		require.NoError(t, resume())
	})
}

// A connection breaks between two statements, and Postgres does not notice. The retry needs the locks of the lost
// transaction, as with any update or unique key, so it must begin with a takeover.
func TestTakeOver_TerminatesOwnLostTransaction(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		insert, calls := w.insertLosingFirstConnection()
		ledger := w.open().eventLedger(w.partition("0"),
			func(ctx context.Context, exec execute, _ []event) error { return insert(ctx, exec) })

		require.NoError(t, ledger.Apply(timeoutContext(t), span(0, 1)))
		require.Equal(t, 2, *calls)
		w.requireEffects(2)
	})
}

// The retry of a job's step needs the locks of its lost transaction too.
func TestTakeOver_TerminatesOwnLostStep(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		insert, calls := w.insertLosingFirstConnection()
		part := w.openPart(onlyStep(insert))

		require.NoError(t, takeStep(timeoutContext(t), part))
		require.Equal(t, 2, *calls)
		w.requireEffects(2)
	})
}

// Only the transactions on the record are terminated: neither a migration, even if that is what blocks the takeover,
// nor a backup, nor transactions on other records.
func TestTakeOver_TerminatesNothingElse(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		w.exec(`create schema tenant; create table tenant.effects (like effects including all)`)
		inOtherSchema := w.startAt("other", w.url()+"&search_path=tenant")
		inOtherDatabase := newWorld(t, c).start("other")
		onOtherPartition := w.start("other").alsoOwn("1")
		former := w.start("former")
		next := w.start("next")

		// Three bystanders, a backup and the former owner each have an open transaction.
		bystanders := map[*process]func() error{}
		for _, bystander := range []*process{inOtherSchema, inOtherDatabase, onOtherPartition} {
			bystanders[bystander] = bystander.pauseBeforeCommit(0)
		}
		backup := w.inTransaction(`table effects`)
		former.pauseBeforeCommit(0)

		// A migration waits for the former owner, and the takeover waits for the migration.
		migrated := w.execInBackground(t.Context(), `create index on tenure_events (epoch)`)
		w.awaitBlocked(1)
		ctx := timeoutContext(t)
		tookOver := w.inBackground(func() error { return next.takeOver(ctx) })

		// Three of the paused calls are in this database.
		w.await("one of three calls is terminated", func() bool {
			return w.countBackends(`state = 'idle in transaction' and query like 'insert into effects%'`) == 2
		})

		// It was the former owner's: all other transactions commit, without a retry.
		for bystander, resume := range bystanders {
			require.NoError(t, resume())
			require.EqualValues(t, 1, bystander.calls.Load())
		}
		require.NoError(t, backup.Commit())
		require.NoError(t, migrated())
		require.NoError(t, tookOver())
	})
}

// A takeover needs no unit of the pool's budget, because all calls may be waiting for the transaction that it has to
// terminate.
func TestTakeOver_TerminatesBlockerDespiteFullPool(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		former := w.start("former")
		next := w.start("next")
		otherPartition := next.alsoOwn("1")

		// All events update the same row.
		w.exec(`create table totals as select 0 as events`)
		for p, partition := range map[*process]string{former: "0", next: "0", otherPartition: "1"} {
			p.use(partition, func(ctx context.Context, exec execute, events []event) error {
				if err := exec(ctx, `update totals set events = events + $1`, len(events)); err != nil {
					return err
				}
				return p.apply(ctx, exec, events)
			})
		}

		// The former owner is paused with that row locked. The next one uses its whole budget to wait for the row.
		resume := former.pauseBeforeCommit(0)
		othersHandled := w.inBackground(func() error {
			return errors.Join(otherPartition.handleConcurrently(1, connections-1)...)
		})
		w.await("the budget is used up", func() bool { return w.countBackends(`wait_event_type = 'Lock'`) == connections-1 })

		// Its takeover still gets a connection, and unblocks all of them.
		ctx, cancel := context.WithTimeout(t.Context(), 40*time.Second)
		defer cancel()
		require.NoError(t, next.handleContext(ctx, 0, 0))
		require.NoError(t, resume())
		require.NoError(t, othersHandled())

		w.requireEffects(connections)
		require.Equal(t, connections, w.queryInt(`select events from totals`))
	})
}

// Reads of the record time out. Otherwise they could occupy the whole pool while they wait for a transaction that only
// a takeover can terminate.
func TestTakeOver_IsNotStarvedByBlockedReads(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		former := w.start("former")
		next := w.start("next")

		// The next owner has as many idle partitions as connections.
		var idle []*process
		for i := range connections {
			partition := next.alsoOwn(strconv.Itoa(i + 1))
			require.NoError(t, partition.handle(0, 0))
			idle = append(idle, partition)
		}

		// The former owner is paused, and a VACUUM FULL queues behind it.
		former.pauseBeforeCommit(0)
		ctx := timeoutContext(t)
		vacuumed := w.queueVacuum("tenure_events")

		// The idle partitions verify their records, and queue behind that. They may time out, which a consumer only logs.
		for _, partition := range idle {
			w.inBackground(func() error { return partition.ledger.Verify(ctx) })
		}
		w.awaitBlocked(1 + connections)

		require.NoError(t, next.takeOver(ctx))
		require.NoError(t, vacuumed())
	})
}

// A takeover terminates its blocker even if it cannot find out whether the partition has a record.
func TestTakeOver_StartsIfFindingRecordIsBlocked(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		former, point := w.startPausingBefore(replaceRowsStatement)
		former.generation = "first"
		next := w.start("next")

		// The former owner is paused in its takeover, and a VACUUM FULL of the list of records queues behind it.
		resume := point.runUntilPaused(func() error { return former.handle(0, 0) })
		vacuumed := w.queueVacuum("tenure_stream")

		require.NoError(t, next.takeOver(timeoutContext(t)))
		require.NoError(t, vacuumed())
		require.NoError(t, resume())
	})
}

// A call holds the ledger's lock while it adds a row to the record. If it waited there without limit, it would keep out
// the takeover that could unblock it.
func TestTakeOver_StartsIfAddingRowIsBlocked(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		breakNextConnection := w.useHalfOpenConnections()
		a := w.start("a")
		ctx := timeoutContext(t)

		// The first call is in its transaction, and a VACUUM FULL queues behind it.
		resumeAndLoseConnection := a.pauseBefore(ctx, 0, func(ctx context.Context, exec execute) error {
			breakNextConnection()
			return exec(ctx, `select 1`)
		})
		vacuumed := w.queueVacuum("tenure_events")

		// The second call needs another row, and queues behind that.
		secondHandled := w.inBackground(func() error { return a.handleContext(ctx, 1, 1) })
		w.awaitBlocked(2)

		// The first call loses its connection, so only a takeover can end its transaction.
		require.NoError(t, resumeAndLoseConnection())
		require.NoError(t, secondHandled())
		require.NoError(t, vacuumed())
		w.requireEffects(2)
	})
}

// Another program's transaction is reported, but not terminated, even if it blocks the takeover for longer than 5 s.
func TestTakeOver_WaitsForOtherPrograms(t *testing.T) {
	t.Parallel()
	w := newWorld(t, pgxClient)
	require.NoError(t, w.start("former").handle(0, 0))

	// An operator has locked the record, so the takeover gives up.
	operator := w.inTransaction(`select from tenure_events for update`)
	next := w.pgxLedger(w.openPgx(w.url()), "0", insertBatch)
	require.ErrorContains(t, next.beginEpoch(t.Context()), "another transaction locks the record")

	// The operator's transaction is intact. After it, the next call takes over.
	require.NoError(t, operator.Commit())
	require.NoError(t, next.Apply(t.Context(), span(0, 1)))
	w.requireEffects(2)
}

// A process that loses the partition while its takeover is blocked must leave the blocker alone: it may be the owner.
func TestTakeOver_FormerOwnerTerminatesNothing(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		owner := w.start("owner")
		former := w.start("former")

		// The former owner's takeover waits for a call of the current one.
		resume := owner.pauseBeforeCommit(0)
		formerOwnership := newOwnership(t)
		handled := w.inBackground(func() error { return former.handleContext(formerOwnership, 0, 0) })
		w.awaitBlockedTakeover()

		// Its lease expires, and it gives up.
		formerOwnership.expire()
		require.ErrorIs(t, handled(), context.Canceled)

		// The owner's call commits, without a retry.
		require.NoError(t, resume())
		require.EqualValues(t, 1, owner.calls.Load())
	})
}

// A termination names a transaction, not only its backend. If it arrives late, the backend may be running a later
// transaction of the next owner.
func TestTakeOver_LateTerminationSparesNextOwner(t *testing.T) {
	t.Parallel()
	w := newWorld(t, sqlClient) // database/sql reuses the connection that was returned last.
	former, point := w.startPausingBefore("pg_terminate_backend")
	next := w.start("next")

	// The former owner is about to terminate a call of the next one. It is paused after its last check of its lease,
	// which then expires.
	resumeFirstCall := next.pauseBeforeCommit(0)
	formerOwnership := newOwnership(t)
	sendTermination := point.runUntilPaused(func() error { return former.handleContext(formerOwnership, 0, 0) })
	formerOwnership.expire()

	// That call commits, and the next one begins on the same backend.
	require.NoError(t, resumeFirstCall())
	resumeSecondCall := next.pauseBeforeCommit(1)

	// The former owner resumes. The second call must commit without a retry.
	require.ErrorIs(t, sendTermination(), context.Canceled)
	require.NoError(t, resumeSecondCall())
	require.EqualValues(t, 2, next.calls.Load())
}

// A process cannot terminate the transaction of another Postgres user without pg_signal_backend, and reports that.
func TestTakeOver_OtherUserNeedsSignalRole(t *testing.T) {
	t.Parallel()
	w := newWorld(t, pgxClient)
	w.exec(Schema)

	formerRole := "former_" + w.name
	nextRole := "next_" + w.name
	for _, role := range []string{formerRole, nextRole} {
		w.exec(`create role ` + role + ` login; grant all on all tables in schema public to ` + role + `;
			grant usage on sequence effects_id_seq to ` + role)
	}
	former := w.startAt("former", w.urlAs(formerRole))
	next := w.pgxLedger(w.openPgx(w.urlAs(nextRole)), "0", insertBatch)

	// The former owner is paused. The takeover fails with a transient error that names the remedy.
	resume := former.pauseBeforeCommit(0)
	err := next.beginEpoch(t.Context())
	require.ErrorContains(t, err, "a transaction of the previous owner has not ended")
	require.ErrorContains(t, err, "grant pg_signal_backend")
	require.Equal(t, byDatabase, causeOf(err))

	// The operator follows that advice.
	w.exec(`grant pg_signal_backend to ` + nextRole)
	require.NoError(t, next.Apply(timeoutContext(t), span(0, 0)))
	require.NoError(t, resume())
	w.requireEffects(1)
}

// All processes log in as one user, whose default role owns the tables. That role may not terminate their backends.
func TestTakeOver_TerminatesAfterSetRole(t *testing.T) {
	t.Parallel()
	w := newWorld(t, pgxClient)
	w.exec(Schema)

	user := "user_" + w.name
	owner := "owner_" + w.name
	w.exec(`create role ` + owner + `; create role ` + user + ` login in role ` + owner + `;
		alter role ` + user + ` set role = '` + owner + `'; grant all on all tables in schema public to ` + owner + `;
		grant usage on sequence effects_id_seq to ` + owner)

	former := w.startAt("former", w.urlAs(user))
	next := w.pgxLedger(w.openPgx(w.urlAs(user)), "0", insertBatch)

	// The former owner is paused in its transaction, which the takeover ends.
	resume := former.pauseBeforeCommit(0)
	require.NoError(t, next.beginEpoch(t.Context()))
	require.NoError(t, next.Apply(timeoutContext(t), span(0, 0)))

	_ = resume()
	w.requireEffects(1)
}

// queueVacuum starts a VACUUM FULL, and returns once it waits for an open transaction. All later statements on the
// table then wait for the VACUUM.
func (w *world) queueVacuum(table string) (wait func() error) {
	w.t.Helper()
	wait = w.execInBackground(timeoutContext(w.t), `vacuum full `+table)
	w.awaitBlocked(1)
	return wait
}

// Patterns for startPausingBefore.
const (
	replaceRowsStatement = "^with old as" // the last one of a partition's takeover, before its COMMIT
	commitStatement      = "^commit$"
)

// startPausingBefore starts a former owner with a breakpoint before the first statement that matches a pattern.
func (w *world) startPausingBefore(pattern string) (*process, *breakpoint) {
	w.t.Helper()
	tracer := &pausingTracer{point: w.newBreakpoint()}

	w.configure = func(config *pgx.ConnConfig) { config.Tracer = tracer }
	p := w.start("former")
	w.configure = nil

	// The statements that have opened the database do not count.
	tracer.pattern.Store(regexp.MustCompile(pattern))

	return p, tracer.point
}

type pausingTracer struct {
	point   *breakpoint
	pattern atomic.Pointer[regexp.Regexp]
}

func (p *pausingTracer) TraceQueryStart(ctx context.Context, _ *pgx.Conn, q pgx.TraceQueryStartData) context.Context {
	if pattern := p.pattern.Load(); pattern != nil && pattern.MatchString(q.SQL) {
		p.point.pause()
	}

	return ctx
}

func (*pausingTracer) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

// insertLosingFirstConnection returns work that inserts the effects 0 and 1, which get a primary key. In its first
// call, the connection becomes half-open between the two. It needs a pool that is opened after this call.
func (w *world) insertLosingFirstConnection() (insert work, calls *int) {
	w.t.Helper()
	w.exec(`alter table effects add primary key (event)`)
	breakNextConnection := w.useHalfOpenConnections()
	calls = new(int)

	return func(ctx context.Context, exec execute) error {
		if err := exec(ctx, `insert into effects (event) values (0)`); err != nil {
			return err
		}

		*calls++
		if *calls == 1 {
			breakNextConnection()
		}

		return exec(ctx, `insert into effects (event) values (1)`)
	}, calls
}

// useHalfOpenConnections affects the pools that are opened from now on. After a call of breakNextConnection, the next
// of their connections that sends something becomes half-open.
func (w *world) useHalfOpenConnections() (breakNextConnection func()) {
	var breakNext atomic.Bool

	w.configure = func(config *pgx.ConnConfig) {
		config.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, address)
			if err != nil {
				return nil, err
			}

			w.t.Cleanup(func() { _ = conn.Close() })
			return &halfOpen{Conn: conn, breakNext: &breakNext}, nil
		}
	}

	return func() { breakNext.Store(true) }
}

// halfOpen is a connection that can break for the client only, as when a NAT or a load balancer has forgotten it.
type halfOpen struct {
	net.Conn

	breakNext *atomic.Bool // shared by the connections of a pool: the next one that sends something breaks
	isBroken  atomic.Bool
}

func (c *halfOpen) Write(data []byte) (int, error) {
	if c.breakNext.Swap(false) {
		c.isBroken.Store(true)
	}
	if c.isBroken.Load() {
		return 0, &net.OpError{Op: "write", Net: "tcp", Err: syscall.ECONNRESET}
	}
	return c.Conn.Write(data)
}

func (c *halfOpen) Close() error {
	if c.isBroken.Load() {
		return nil // Postgres does not learn of it.
	}
	return c.Conn.Close()
}

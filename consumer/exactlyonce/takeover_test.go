//go:build integration

package exactlyonce

import (
	"context"
	"net"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
)

// patiently returns a context that outlasts terminateAfter by far. It only ends a test that would hang.
func patiently(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// A process that is paused in a transaction keeps the next owner waiting for 5 s, but not forever.
func TestTakeOver_TerminatesPausedTransaction(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		for name, urlOf := range map[string]func(w *world) string{
			"directly": (*world).url,
			"through PgBouncer": func(w *world) string {
				return pgtest.URL(pgtest.PgBouncer(w.t, w.server), w.name) + "&default_query_exec_mode=exec"
			},
			"with a short statement timeout": func(w *world) string { return w.url() + "&statement_timeout=950" },
		} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				w := newWorld(t, c)
				w.exec(Schema)
				url := urlOf(w)
				a, b := w.startAt("a", url), w.startAt("b", url)
				resume := a.hold()

				began := time.Now()
				require.NoError(t, b.applyAll(patiently(t), 0, 0))
				require.GreaterOrEqual(t, time.Since(began), terminateAfter)

				require.NoError(t, resume())
				w.requireEffects(1)
				require.Equal(t, 1, w.number(`select count(*) from effects where process = 'b'`))
			})
		}
	})
}

// During COPY, Postgres shows the backend of a paused process as active, not as idle.
func TestTakeOver_TerminatesPausedCopy(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[0])
	paused, resume := make(chan struct{}), make(chan struct{})
	pause := sync.OnceFunc(func() {
		close(paused)
		<-resume
	})
	a := w.pgxLedger(w.pgx(w.url()), "effects", func(ctx context.Context, tx pgx.Tx, events []event) error {
		_, err := tx.CopyFrom(ctx, pgx.Identifier{"effects"}, []string{"event"},
			pgx.CopyFromSlice(len(events), func(i int) ([]any, error) {
				pause()
				return []any{events[i].Value}, nil
			}))
		return err
	})

	var call sync.WaitGroup
	call.Go(func() { assert.NoError(t, a.Apply(t.Context(), span(0, 0))) })
	<-paused
	err := w.start("b").applyAll(patiently(t), 0, 0)
	close(resume)
	call.Wait()

	require.NoError(t, err)
	w.requireEffects(1)
}

// pauser pauses a process once, before it sends a statement that matches.
type pauser struct {
	before         atomic.Pointer[regexp.Regexp]
	paused, resume chan struct{}
}

// newPauser returns a pauser for the next pool that w opens.
func (w *world) newPauser() *pauser {
	p := &pauser{paused: make(chan struct{}), resume: make(chan struct{})}
	w.configure = func(config *pgx.ConnConfig) {
		config.Tracer = p
		w.configure = nil
	}
	return p
}

func (p *pauser) TraceQueryStart(ctx context.Context, _ *pgx.Conn, data pgx.TraceQueryStartData) context.Context {
	if before := p.before.Load(); before != nil && before.MatchString(data.SQL) && p.before.CompareAndSwap(before, nil) {
		close(p.paused)
		<-p.resume
	}
	return ctx
}

func (*pauser) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

// A process that is paused in its own takeover locks none of the rows that the next owner can see.
func TestTakeOver_TerminatesPausedTakeover(t *testing.T) {
	events := func(w *world) func(context.Context) error {
		p := w.start("a")
		return func(ctx context.Context) error { return p.applyAll(ctx, 0, 1) }
	}
	part := func(w *world) func(context.Context) error {
		l := w.openPart(insertTen)
		return func(ctx context.Context) error {
			_, _, err := l.Step(ctx)
			return err
		}
	}

	forEachClient(t, func(t *testing.T, c client) {
		for name, test := range map[string]struct {
			open      func(*world) func(context.Context) error
			hasRecord bool
			before    string
		}{
			"a partition with a record": {events, true, "^with old as"},
			"a new partition":           {events, false, "^commit$"},
			"a new part of a job":       {part, false, "^commit$"},
		} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				w := newJob(t, c)
				if test.hasRecord {
					require.NoError(t, test.open(w)(t.Context()))
				}
				p := w.newPauser()
				former := test.open(w)
				p.before.Store(regexp.MustCompile(test.before))

				var call sync.WaitGroup
				defer call.Wait()
				defer close(p.resume)
				call.Go(func() { assert.NoError(t, former(t.Context())) })
				<-p.paused

				require.NoError(t, test.open(w)(patiently(t)))
			})
		}
	})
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

// useHalfOpen gives the pools that w opens such connections.
func (w *world) useHalfOpen() (breakNext *atomic.Bool) {
	breakNext = new(atomic.Bool)
	w.configure = func(config *pgx.ConnConfig) {
		config.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, address)
			if err != nil {
				return nil, err
			}
			w.t.Cleanup(func() { _ = conn.Close() })
			return &halfOpen{Conn: conn, breakNext: breakNext}, nil
		}
	}
	return breakNext
}

// A connection breaks between two statements, and Postgres does not notice. The retry needs the locks of the lost
// transaction, as with any update or unique key.
func TestTakeOver_TerminatesOwnLostTransaction(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		for name, test := range map[string]func(w *world, insert func(context.Context, execute) error) error{
			"events": func(w *world, insert func(context.Context, execute) error) error {
				apply := func(ctx context.Context, do execute, _ []event) error { return insert(ctx, do) }
				return w.open().eventLedger("effects", w.partition("0"), apply).
					Apply(patiently(w.t), span(0, 1))
			},
			"a step": func(w *world, insert func(context.Context, execute) error) error {
				_, _, err := w.openPart(func(ctx context.Context, do execute, _ job.Part, _ *int) (bool, error) {
					return true, insert(ctx, do)
				}).Step(patiently(w.t))
				return err
			},
		} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				w := newWorld(t, c)
				w.exec(`alter table effects add primary key (event)`)
				breakNext := w.useHalfOpen()

				calls := 0
				require.NoError(t, test(w, func(ctx context.Context, do execute) error {
					if err := do(ctx, `insert into effects (event) values (0)`); err != nil {
						return err
					}
					calls++
					breakNext.Store(calls == 1)
					return do(ctx, `insert into effects (event) values (1)`)
				}))
				require.Equal(t, 2, calls)
				w.requireEffects(2)
			})
		}
	})
}

// A migration waits for the paused transaction, and the takeover waits for the migration. Only the paused transaction
// is terminated: neither the migration, nor a backup, nor transactions on other records.
func TestTakeOver_TerminatesNothingElse(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		w.exec(`create schema tenant; create table tenant.effects (like effects including all)`)
		inOtherSchema := w.startAt("other", w.url()+"&search_path=tenant")
		inOtherDatabase := newWorld(t, c).start("other")
		a, b, otherPartition := w.start("a"), w.start("b"), w.start("other")
		otherPartition.use("1", otherPartition.apply)
		others := map[*process]func() error{}
		for _, p := range []*process{inOtherSchema, inOtherDatabase, otherPartition} {
			others[p] = p.hold()
		}
		backup := w.inTransaction(`table effects`)
		a.hold()

		var background sync.WaitGroup
		background.Go(func() {
			_, err := w.db.ExecContext(t.Context(), `create index on tenure_events (epoch)`)
			assert.NoError(t, err)
		})
		w.awaitLock()
		background.Go(func() { assert.NoError(t, b.ledger.Resume(patiently(t), "", true)) })
		assert.Eventually(t, func() bool {
			return w.number(`select count(*) from pg_stat_activity
				where datname = current_database() and state = 'idle in transaction' and query like 'insert into effects%'`) == 2
		}, time.Minute, 10*time.Millisecond, "of three, only a's transaction is terminated")

		for p, finish := range others {
			require.NoError(t, finish())
			require.Equal(t, int64(1), p.calls.Load())
		}
		require.NoError(t, backup.Commit())
		background.Wait()
	})
}

// queueVacuum starts a VACUUM FULL, which waits for a dead transaction. All later statements on the table wait for it.
func (w *world) queueVacuum(background *sync.WaitGroup, table string) {
	w.t.Helper()
	ctx := patiently(w.t)
	background.Go(func() {
		_, err := w.db.ExecContext(ctx, `vacuum full `+table)
		assert.NoError(w.t, err)
	})
	w.awaitLock()
}

// The next owner's idle partitions verify their records with all of its connections.
func TestTakeOver_IsNotStarvedByBlockedReads(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a, b := w.start("a"), w.start("b")
		var idle []*process
		for i := range connections {
			p := &process{world: w, db: b.db}
			p.use(strconv.Itoa(i+1), p.apply)
			require.NoError(t, p.handle(0, 0))
			idle = append(idle, p)
		}
		a.hold()

		var background sync.WaitGroup
		defer background.Wait()
		ctx := patiently(t)
		w.queueVacuum(&background, "tenure_events")
		for _, p := range idle {
			background.Go(func() { _ = p.ledger.Verify(ctx) }) // It may time out, which is only logged.
		}
		w.awaitLocks(1 + connections)

		require.NoError(t, b.ledger.Resume(ctx, "", true))
	})
}

// The next owner cannot even find out whether the partition has a record.
func TestTakeOver_StartsIfFindingRecordIsBlocked(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		p := w.newPauser()
		a, b := w.start("a"), w.start("b")
		a.generation = "first"
		p.before.Store(regexp.MustCompile("^with old as"))

		var background sync.WaitGroup
		defer background.Wait()
		defer close(p.resume)
		background.Go(func() { assert.NoError(t, a.handle(0, 0)) })
		<-p.paused
		w.queueVacuum(&background, "tenure_stream")

		require.NoError(t, b.ledger.Resume(patiently(t), "", true))
	})
}

// One call loses its connection while another one is waiting to add a row to the record.
func TestTakeOver_StartsIfAddingRowIsBlocked(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		breakNext := w.useHalfOpen()
		a := w.start("a")
		inCall, proceed := make(chan struct{}), make(chan struct{})
		a.before = func(ctx context.Context, do execute, _ []event) error {
			if a.calls.Load() > 1 {
				return nil
			}
			close(inCall)
			<-proceed
			breakNext.Store(true)
			return do(ctx, `select 1`)
		}

		var background sync.WaitGroup
		ctx := patiently(t)
		background.Go(func() { assert.NoError(t, a.applyAll(ctx, 0, 0)) })
		<-inCall
		w.queueVacuum(&background, "tenure_events")
		background.Go(func() { assert.NoError(t, a.applyAll(ctx, 1, 1)) })
		w.awaitLocks(2)

		close(proceed)
		background.Wait()
		w.requireEffects(2)
	})
}

// An operator's transaction blocks the takeover for longer than 5 s. It is reported, but not terminated.
func TestTakeOver_WaitsForOtherPrograms(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[0])
	require.NoError(t, w.start("a").handle(0, 0))
	operator := w.inTransaction(`select from tenure_events for update`)

	b := w.pgxLedger(w.pgx(w.url()), "effects", insertBatch)
	require.ErrorContains(t, b.beginEpoch(t.Context()), "another transaction locks the record")

	require.NoError(t, operator.Commit())
	require.NoError(t, b.Apply(t.Context(), span(0, 1)))
	w.requireEffects(2)
}

// expiring is the context of a process that was paused: Err finds that the lease has expired, but no timer has fired.
type expiring struct {
	context.Context

	cancel     context.CancelFunc
	hasExpired atomic.Bool
}

func newExpiring(t *testing.T) *expiring {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)

	return &expiring{Context: ctx, cancel: cancel}
}

func (c *expiring) Err() error {
	if c.hasExpired.Load() {
		c.cancel()
	}
	return c.Context.Err()
}

// A process loses the partition while its takeover is blocked. It must leave the blocker alone.
func TestTakeOver_FormerOwnerTerminatesNothing(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		owner, former := w.start("owner"), w.start("former")
		finish := owner.hold()

		ctx := newExpiring(t)
		var call sync.WaitGroup
		call.Go(func() { assert.ErrorIs(t, former.applyAll(ctx, 0, 0), context.Canceled) })
		w.awaitTakeover()
		ctx.hasExpired.Store(true)
		call.Wait()

		require.NoError(t, finish())
		require.Equal(t, int64(1), owner.calls.Load())
	})
}

// A process is paused after its last check that it owns the partition. When its statement finally arrives, the
// blocker's backend is running a transaction of the next owner.
func TestTakeOver_LateTerminationSparesNextOwner(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[1]) // database/sql reuses the connection that was returned last.
	p := w.newPauser()
	former, next := w.start("former"), w.start("next")
	p.before.Store(regexp.MustCompile("pg_terminate_backend"))
	finish := next.hold()

	ctx := newExpiring(t)
	var call sync.WaitGroup
	call.Go(func() { assert.ErrorIs(t, former.applyAll(ctx, 0, 0), context.Canceled) })
	<-p.paused
	ctx.hasExpired.Store(true)
	require.NoError(t, finish())

	next.before = func(context.Context, execute, []event) error {
		if next.calls.Load() == 2 {
			close(p.resume)
			call.Wait()
		}
		return nil
	}
	require.NoError(t, next.handle(1, 1))
	require.Equal(t, int64(2), next.calls.Load())
}

// Processes with different Postgres users wait for each other's transactions, unless they have pg_signal_backend.
func TestTakeOver_OtherRoles(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[0])
	w.exec(Schema)
	urlOf := func(role string) string {
		w.exec(`create role ` + role + ` login; grant all on all tables in schema public to ` + role + `;
			grant usage on sequence effects_id_seq to ` + role)
		return "postgres://" + role + "@" + w.server.Addr() + "/" + w.name + "?sslmode=disable"
	}
	a := w.startAt("a", urlOf("a_"+w.name))
	b := w.pgxLedger(w.pgx(urlOf("b_"+w.name)), "effects", insertBatch)
	resume := a.hold()

	err := b.beginEpoch(t.Context())
	require.ErrorContains(t, err, "a transaction of the previous owner has not ended")
	require.ErrorContains(t, err, "grant pg_signal_backend")
	require.Equal(t, byDatabase, causeOf(err))

	w.exec(`grant pg_signal_backend to b_` + w.name)
	require.NoError(t, b.Apply(patiently(t), span(0, 0)))
	require.NoError(t, resume())
	w.requireEffects(1)
}

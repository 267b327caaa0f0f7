//go:build integration

package exactlyonce

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
)

// These tests run the handlers in real consumers and jobs.

func (w *world) startEtcd() *clientv3.Client { return etcdtest.Start(w.t).Client(w.t) }

// stream returns a stream with these events in each partition.
func (w *world) stream(partitions map[string][]event) consumer.Stream[int64] {
	source := consumer.Source{Group: w.group, Partitions: balancer.Fixed(slices.Collect(maps.Keys(partitions))...)}
	return consumer.Poll(source, 10*time.Millisecond,
		func(_ context.Context, id string, after tenure.Position) (consumer.Page[int64], error) {
			left := slices.DeleteFunc(slices.Clone(partitions[id]), func(e event) bool {
				return e.Position.SequenceNumber() <= after.SequenceNumber()
			})
			if len(left) <= 50 {
				return consumer.Page[int64]{Events: left}, nil
			}
			// Like a stream that filters, the page ends after the last sequence number that was looked at.
			return consumer.Page[int64]{Events: left[:50], End: tenure.At(left[50].Position.SequenceNumber() - 1)}, nil
		})
}

// run runs a consumer until stop is called, or the test ends.
func (w *world) run(
	etcd *clientv3.Client, stream consumer.Stream[int64], handler consumer.Handler[int64], options consumer.Options,
) (c *consumer.Consumer, stop func()) {
	w.t.Helper()
	c, err := consumer.New(etcd, stream, handler, &options)
	require.NoError(w.t, err)

	ctx, cancel := context.WithCancel(w.t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(w.t, c.Run(ctx)) })
	w.t.Cleanup(running.Wait)

	return c, func() {
		cancel()
		running.Wait()
	}
}

// awaitEffects waits until there are at least that many effects.
func (w *world) awaitEffects(effects int) {
	w.t.Helper()
	require.Eventually(w.t, func() bool { return w.number(`select count(*) from effects`) >= effects }, time.Minute,
		10*time.Millisecond)
}

// consume runs a consumer until there are that many effects.
func (w *world) consume(
	etcd *clientv3.Client, stream consumer.Stream[int64], handler consumer.Handler[int64], options consumer.Options,
	effects int,
) *consumer.Consumer {
	w.t.Helper()
	options.Logger, options.RetryDelay = zap.NewNop(), time.Millisecond
	c, stop := w.run(etcd, stream, handler, options)
	defer stop()

	w.awaitEffects(effects)
	return c
}

// Events that violate the same constraint are each skipped after their own attempts, and the others are applied.
func TestEvents_SkipsEachConstraintViolation(t *testing.T) {
	values := func(values ...int64) []event {
		events := span(0, int64(len(values)-1))
		for i, value := range values {
			events[i].Value = value
		}
		return events
	}
	forEachClient(t, func(t *testing.T, c client) {
		for name, test := range map[string]struct {
			partitions  map[string][]event
			concurrency int
		}{
			"in two partitions": {map[string][]event{"0": values(0, -1, 1), "1": values(2, -1, 3)}, 1},
			"concurrently":      {map[string][]event{"0": values(0, -1, 1), "1": values(2, -1, 3)}, 16},
			"in a row":          {map[string][]event{"0": values(0, -1, -1, 1, 2, 3)}, 1},
		} {
			t.Run(name, func(t *testing.T) {
				w := newWorld(t, c)
				w.exec(`alter table effects add check (event >= 0)`)
				for _, events := range test.partitions {
					for i := range events {
						events[i].Key = "one" // The last event waits for the skips.
					}
				}
				a := w.start("a")
				var skipped atomic.Int64
				handler := a.db.events("effects", 100, a.apply).OnSkip(func(_ context.Context, e event, cause error) error {
					assert.Equal(t, int64(-1), e.Value)
					assert.Equal(t, "23514", codeOf(cause))
					skipped.Add(1)
					return nil
				})
				w.consume(w.startEtcd(), w.stream(test.partitions), handler,
					consumer.Options{SkipAfter: 3, Concurrency: test.concurrency}, 4)
				w.requireEffects(4)
				require.Equal(t, int64(2), skipped.Load())
			})
		}
	})
}

// Gaps in the sequence numbers do not split the record. A skipped event does, and is the only one that is applied when
// the stream is read again.
func TestRecord_CoversGapsButNotSkippedEvents(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[0])
	w.exec(`alter table effects add constraint broken check (event <> 100)`)
	events := span(0, 299)
	for i := range events {
		events[i].Position = tenure.At(7 * events[i].Value)
	}
	stream, a := w.stream(map[string][]event{"0": events}), w.start("a")
	const ranges = `select count(*) from unnest((select range_agg(e) from tenure_events, unnest(events) e))`
	w.consume(w.startEtcd(), stream, a.db.events("effects", 10, a.apply), consumer.Options{SkipAfter: 1}, 299)
	require.Equal(t, 2, w.number(ranges))

	w.exec(`alter table effects drop constraint broken`)
	stream = w.stream(map[string][]event{"0": append(events, event{Value: 300, Position: tenure.At(9000)})})
	c := w.consume(w.startEtcd(), stream, a.db.events("effects", 10, a.apply), consumer.Options{}, 301) // no checkpoints
	w.requireEffects(301)
	require.Equal(t, 1, w.number(ranges))
	require.Equal(t, 299, counted(t, c.Metrics(), "tenure_events_duplicate_total"))
}

func counted(t *testing.T, metrics prometheus.Collector, name string) (n int) {
	t.Helper()
	registry := prometheus.NewRegistry()
	require.NoError(t, registry.Register(metrics))
	families, err := registry.Gather()
	require.NoError(t, err)
	for _, family := range families {
		if family.GetName() == name {
			n += int(family.GetMetric()[0].GetCounter().GetValue())
		}
	}
	return n
}

func (w *world) runJob(ctx context.Context, etcd *clientv3.Client, handler job.Handler, parts ...string) error {
	w.t.Helper()
	j, err := job.New(etcd, w.group, balancer.Fixed(parts...), handler, &job.Options{
		Options: balancer.Options{Logger: zap.NewNop(), Capacity: 2}, MaxAttempts: 2,
	})
	require.NoError(w.t, err)
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	return j.Run(ctx)
}

// Parts that violate the same constraint are each given up. Once that is fixed, the next run continues at their
// cursors.
func TestSteps_ConstraintViolationFailsEachPart(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newJob(t, c)
		w.exec(`alter table rows add constraint broken check (part = 'c' or row <> 25)`)
		etcd, handler := w.startEtcd(), w.open().steps("rows", insertTen)
		var failed *job.Error
		require.ErrorAs(t, w.runJob(t.Context(), etcd, handler, "a", "b", "c"), &failed)
		require.Equal(t, []string{"a", "b"}, slices.Sorted(maps.Keys(failed.Failed)))
		require.Equal(t, 20+20+partRows, w.number(`select count(*) from rows`))

		w.exec(`alter table rows drop constraint broken`)
		require.NoError(t, w.runJob(t.Context(), etcd, handler, "a", "b", "c"))
		require.Equal(t, 3*partRows, w.number(`select count(*) from rows`))
		require.Equal(t, 3*partRows, w.number(`select count(distinct (part, row)) from rows`))
	})
}

// A shutdown lets the current step commit. The part is done only if that step says so.
func TestSteps_DoneWhileDraining(t *testing.T) {
	t.Parallel()
	w := newJob(t, clients()[0])
	etcd, db := w.startEtcd(), w.open()
	stopAt := func(row int) error {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		return w.runJob(ctx, etcd, db.steps("rows",
			func(ctx context.Context, do execute, part job.Part, cursor *int) (bool, error) {
				if *cursor == row {
					stop()
				}
				if *cursor > row { // The member has not yet noticed the shutdown.
					return false, tenure.Transient(errors.New("stopping"))
				}
				return insertTen(ctx, do, part, cursor)
			}), "eu")
	}
	require.Error(t, stopAt(10))
	w.requireRows(20)
	_ = stopAt(30)
	w.requireRows(partRows)
	require.NoError(t, w.runJob(t.Context(), etcd, db.steps("rows",
		func(context.Context, execute, job.Part, *int) (bool, error) {
			return false, errors.New("the part is done")
		}), "eu"))
}

// A job with a mistake in its SQL ends, and says why.
func TestSteps_MissingColumnFailsPart(t *testing.T) {
	t.Parallel()
	w := newJob(t, clients()[0])
	var calls atomic.Int64
	handler := w.open().steps("rows", func(ctx context.Context, do execute, _ job.Part, _ *int) (bool, error) {
		calls.Add(1)
		return true, do(ctx, `select note from rows`)
	})

	var failed *job.Error
	require.ErrorAs(t, w.runJob(t.Context(), w.startEtcd(), handler, "eu"), &failed)
	require.ErrorContains(t, failed, `column "note" does not exist`)
	require.Equal(t, int64(2), calls.Load())
}

// While Postgres is unreachable, the function is not called, so nothing that it might do without a connection counts.
func TestEvents_OutageSkipsNoEvent(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[0])
	proxy := faultproxy.New(t, w.server.Addr())
	var length, calls atomic.Int64
	stream := consumer.Poll(consumer.Source{Group: w.group, Partitions: balancer.Fixed("0")}, 10*time.Millisecond,
		func(_ context.Context, _ string, after tenure.Position) (consumer.Page[int64], error) {
			return consumer.Page[int64]{Events: span(after.SequenceNumber()+1, length.Load()-1)}, nil
		})
	handler := Events(w.pgx(pgtest.URL(proxy.Addr(), w.name)), "effects", 1, 0,
		func(ctx context.Context, tx pgx.Tx, events []event) error {
			calls.Add(1)
			return copyText(ctx, tx, events)
		})
	core, logs := observer.New(zap.WarnLevel)
	w.run(w.startEtcd(), stream, handler, consumer.Options{
		Options: balancer.Options{Logger: zap.New(core)}, SkipAfter: 3, RetryDelay: time.Millisecond,
	})
	length.Store(1)
	w.awaitEffects(1)

	proxy.Cut()
	length.Store(6)
	require.Eventually(t, func() bool { return logs.FilterMessageSnippet("event failed").Len() > 3 }, time.Minute,
		10*time.Millisecond)
	require.Equal(t, int64(1), calls.Load())

	proxy.Heal(faultproxy.DropHeld)
	w.awaitEffects(6)
	w.requireEffects(6)
	require.Zero(t, logs.FilterMessageSnippet("skipped").Len())
}

// One call has the pool's only usable connection when the process shuts down, and three others are waiting for it. They
// neither start nor fail, and the next process does their work.
func TestDrain_WaitingCallsAreHandedBack(t *testing.T) {
	ids := []string{"0", "1", "2", "3"}
	type member interface {
		Run(ctx context.Context) error
	}

	// work is what a function does. It gets the partition or part.
	type work func(ctx context.Context, do execute, id string) error
	members := map[string]func(w *world, etcd *clientv3.Client, db database, o balancer.Options, f work) (member, error){
		"consumer": func(w *world, etcd *clientv3.Client, db database, o balancer.Options, f work) (member, error) {
			stream := w.stream(map[string][]event{"0": span(0, 0), "1": span(0, 0), "2": span(0, 0), "3": span(0, 0)})
			return consumer.New(etcd, stream, db.events("effects", 1, func(ctx context.Context, do execute, e []event) error {
				return f(ctx, do, e[0].Partition.ID)
			}), &consumer.Options{Options: o, SkipAfter: 1})
		},
		"job": func(w *world, etcd *clientv3.Client, db database, o balancer.Options, f work) (member, error) {
			steps := db.steps("effects", func(ctx context.Context, do execute, part job.Part, _ *int) (bool, error) {
				return true, f(ctx, do, part.ID)
			})
			o.Capacity = len(ids)
			return job.New(etcd, w.group, balancer.Fixed(ids...), steps, &job.Options{Options: o, MaxAttempts: 1})
		},
	}

	forEachClient(t, func(t *testing.T, c client) {
		for name, newMember := range members {
			t.Run(name, func(t *testing.T) {
				w := newWorld(t, c)
				etcd, pool := w.startEtcd(), w.sharedPool(2)
				db, err := pool.open(t.Context())
				require.NoError(t, err)
				core, logs := observer.New(zap.WarnLevel)
				proceed := make(chan struct{})
				start := func() (shutDown func(), running *sync.WaitGroup) {
					m, err := newMember(w, etcd, db, balancer.Options{Logger: zap.New(core), DrainTimeout: time.Hour},
						func(ctx context.Context, do execute, id string) error {
							<-proceed
							return do(ctx, `insert into effects (event) values (cast($1 as text)::int)`, id)
						})
					require.NoError(t, err)

					ctx, cancel := context.WithCancel(t.Context())
					running = new(sync.WaitGroup)
					running.Go(func() { _ = m.Run(ctx) }) // An unfinished job returns an error.
					return cancel, running
				}
				hasCalls := func(want int) func() bool {
					return func() bool {
						calls, _ := pool.users()
						return calls == want && w.number(`select count(*) from pg_locks where locktype = 'advisory'
							and database = (select oid from pg_database where datname = current_database())`) == 1
					}
				}

				shutDown, running := start()
				assert.Eventually(t, hasCalls(len(ids)), time.Minute, 10*time.Millisecond)
				shutDown()
				assert.Eventually(t, hasCalls(1), time.Minute, 10*time.Millisecond)
				close(proceed)
				running.Wait()
				require.Equal(t, 1, w.number(`select count(*) from effects`))
				require.Empty(t, logs.FilterMessageSnippet("failed").All())

				shutDown, running = start()
				defer running.Wait()
				defer shutDown()
				w.awaitEffects(len(ids))
				w.requireEffects(len(ids))
			})
		}
	})
}

// The database decides whether a part is done, and where it continues.
func TestSteps_RedoesWhatDatabaseLacks(t *testing.T) {
	t.Parallel()
	w := newJob(t, clients()[0])
	etcd, handler := w.startEtcd(), w.open().steps("rows", insertTen)
	require.NoError(t, w.runJob(t.Context(), etcd, handler, "a", "b", "c"))
	w.exec(`delete from rows where part = 'a' or part = 'b' and row >= 10;
		delete from tenure_part where part = 'a';
		update tenure_part set position = '10', done = false where part = 'b'`)
	require.NoError(t, w.runJob(t.Context(), etcd, handler, "a", "b", "c"))
	require.Equal(t, 3*partRows, w.number(`select count(*) from rows`))
	require.Equal(t, 3*partRows, w.number(`select count(distinct (part, row)) from rows`))
}

// A cursor that JSON stores as {} would commit its first step forever.
func TestHandler_IsRejectedIfUnusable(t *testing.T) {
	t.Parallel()
	type position struct{ id int }
	etcd, db := etcdtest.Start(t).Client(t), &Database[pgx.Tx]{}
	newJob := func(handler job.Handler) error {
		_, err := job.New(etcd, tenure.NewGroup("rows", "copy"), balancer.Fixed("a"), handler, nil)
		return err
	}
	step := func(_ context.Context, _ pgx.Tx, _ job.Part, at *position) (bool, error) {
		at.id++
		return false, nil
	}
	require.ErrorContains(t, newJob(Steps(db, "rows", step)), "cursor.id is not exported")
	require.ErrorContains(t, newJob(Steps[pgx.Tx, int](db, "rows", nil)), "handler")

	w := &world{group: tenure.NewGroup("orders", "billing")}
	stream := w.stream(map[string][]event{"0": nil})
	_, err := consumer.New(etcd, stream, Events[pgx.Tx, int64](db, "effects", 1, 0, nil), nil)
	require.ErrorContains(t, err, "handler")
}

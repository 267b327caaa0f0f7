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
)

// These tests run the handlers in real consumers and jobs.

// Events that violate the same constraint are each skipped after their own attempts, and the others are applied.
func TestEvents_SkipsEachConstraintViolation(t *testing.T) {
	const invalid = -1
	tests := map[string]struct {
		values      map[string][]int64 // by partition
		concurrency int
	}{
		"in two partitions": {map[string][]int64{"0": {0, invalid, 1}, "1": {2, invalid, 3}}, 1},
		"concurrently":      {map[string][]int64{"0": {0, invalid, 1}, "1": {2, invalid, 3}}, 16},
		"in a row":          {map[string][]int64{"0": {0, invalid, invalid, 1, 2, 3}}, 1},
	}

	forEachClient(t, func(t *testing.T, c client) {
		for name, test := range tests {
			t.Run(name, func(t *testing.T) {
				w := newWorld(t, c)
				w.exec(`alter table effects add check (event >= 0)`)
				a := w.start("a")

				// Only invalid events may be skipped, and only because of the constraint.
				var skipped atomic.Int64
				handler := a.db.events(100, a.apply).OnSkip(func(_ context.Context, e event, cause error) error {
					assert.EqualValues(t, invalid, e.Value)
					assert.Equal(t, "23514", codeOf(cause))
					skipped.Add(1)
					return nil
				})

				// All events have the same key, so the last one of a partition waits for the skips.
				options := consumer.Options{SkipAfter: 3, Concurrency: test.concurrency}
				w.consume(w.startEtcd(), w.stream(withOneKey(test.values)), handler, options, 4)

				w.requireEffects(4)
				require.EqualValues(t, 2, skipped.Load())
			})
		}
	})
}

// While Postgres is unreachable, the function is not called, so nothing that it might do without a connection counts.
func TestEvents_OutageSkipsNoEvent(t *testing.T) {
	t.Parallel()
	w := newWorld(t, pgxClient)
	proxy, url := w.startProxy()

	var length, calls atomic.Int64
	stream := consumer.Poll(consumer.Source{Group: w.group, Partitions: balancer.Fixed("0")}, 10*time.Millisecond,
		func(_ context.Context, _ string, after tenure.Position) (consumer.Page[int64], error) {
			return consumer.Page[int64]{Events: span(after.SequenceNumber()+1, length.Load()-1)}, nil
		})
	handler := Events(w.openPgx(url), 1, 0, func(ctx context.Context, tx pgx.Tx, events []event) error {
		calls.Add(1)
		return copyText(ctx, tx, events)
	})

	// A consumer that skips an event after three attempts has applied its first one.
	core, warnings := observer.New(zap.WarnLevel)
	w.run(w.startEtcd(), stream, handler, consumer.Options{
		Logger:     zap.New(core),
		SkipAfter:  3,
		RetryDelay: time.Millisecond,
	})
	length.Store(1)
	w.awaitEffects(1)

	// Five more arrive during an outage, and the first of them fails more than three times.
	proxy.Cut()
	length.Store(6)
	w.await("the event keeps failing", func() bool { return warnings.FilterMessageSnippet("event failed").Len() > 3 })
	require.EqualValues(t, 1, calls.Load())

	// After the outage, all of them are applied.
	proxy.Heal(faultproxy.DropHeld)
	w.awaitEffects(6)
	w.requireEffects(6)
	require.Zero(t, warnings.FilterMessageSnippet("skipped").Len())
}

// Gaps in the sequence numbers do not split the record. A skipped event does, and is the only one that is applied when
// the stream is read again.
func TestRecord_CoversGapsButNotSkippedEvents(t *testing.T) {
	t.Parallel()
	const countRanges = `select count(*) from unnest((select range_agg(e) from tenure_events, unnest(events) e))`
	w := newWorld(t, pgxClient)
	a := w.start("a")
	handler := a.db.events(10, a.apply)

	// The stream uses only every seventh number.
	events := span(0, 299)
	for i := range events {
		events[i].Position = tenure.At(7 * events[i].Value)
	}

	// A constraint rejects one event, which leaves the only hole in the record.
	w.exec(`alter table effects add constraint broken check (event <> 100)`)
	w.consume(w.startEtcd(), w.stream(map[string][]event{"0": events}), handler, consumer.Options{SkipAfter: 1}, 299)
	require.Equal(t, 2, w.queryInt(countRanges))

	// The constraint is dropped, and another event arrives. A consumer without checkpoints reads everything again.
	w.exec(`alter table effects drop constraint broken`)
	events = append(events, event{Value: 300, Position: tenure.At(9000)})
	c := w.consume(w.startEtcd(), w.stream(map[string][]event{"0": events}), handler, consumer.Options{}, 301)

	// It applies only those two events, and closes the hole.
	w.requireEffects(301)
	require.Equal(t, 1, w.queryInt(countRanges))
	require.Equal(t, 299, counted(t, c.Metrics(), "tenure_events_duplicate_total"))
}

// Parts that violate the same constraint each fail, without stopping the others. Once that is fixed, the next run
// continues at their cursors.
func TestSteps_ConstraintViolationFailsEachPart(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newJobWorld(t, c)
		etcd := w.startEtcd()
		handler := w.open().steps("rows", insertTen)

		// A constraint rejects the third step of parts a and b.
		w.exec(`alter table rows add constraint broken check (part = 'c' or row <> 25)`)
		var failed *job.Error
		require.ErrorAs(t, w.runJob(t.Context(), etcd, handler, "a", "b", "c"), &failed)
		require.Equal(t, []string{"a", "b"}, slices.Sorted(maps.Keys(failed.Failed)))
		require.Equal(t, 20+20+partRows, w.countRows())

		// It is dropped, and the job is run again.
		w.exec(`alter table rows drop constraint broken`)
		require.NoError(t, w.runJob(t.Context(), etcd, handler, "a", "b", "c"))
		w.requireThreeCompleteParts()
	})
}

// A job with a mistake in its SQL ends once it has used its attempts, and reports the mistake.
func TestSteps_MissingColumnFailsPart(t *testing.T) {
	t.Parallel()
	w := newJobWorld(t, pgxClient)

	var calls atomic.Int64
	handler := w.open().steps("rows", onlyStep(func(ctx context.Context, exec execute) error {
		calls.Add(1)
		return exec(ctx, `select note from rows`)
	}))

	var failed *job.Error
	require.ErrorAs(t, w.runJob(t.Context(), w.startEtcd(), handler, "eu"), &failed)
	require.ErrorContains(t, failed, `column "note" does not exist`)
	require.EqualValues(t, jobAttempts, calls.Load())
}

// A shutdown lets the current step commit. The part is done only if that step says so.
func TestSteps_DoneWhileDraining(t *testing.T) {
	t.Parallel()
	w := newJobWorld(t, pgxClient)
	etcd := w.startEtcd()
	db := w.open()

	// The process shuts down during the second step, so the job is not done.
	require.Error(t, w.runJobUntilStepAt(etcd, db, 10))
	w.requireRows(20)

	// The next one shuts down during the last step. Run may or may not learn that the job is done.
	_ = w.runJobUntilStepAt(etcd, db, 30)
	w.requireRows(partRows)

	// The third one finds the part done, and takes no step.
	fail := onlyStep(func(context.Context, execute) error { return errors.New("the part is done") })
	require.NoError(t, w.runJob(t.Context(), etcd, db.steps("rows", fail), "eu"))
}

// The database, not etcd, decides whether a part is done, and where it continues.
func TestSteps_RedoesWhatDatabaseLacks(t *testing.T) {
	t.Parallel()
	w := newJobWorld(t, pgxClient)
	etcd := w.startEtcd()
	handler := w.open().steps("rows", insertTen)
	require.NoError(t, w.runJob(t.Context(), etcd, handler, "a", "b", "c"))

	// The database loses all of part a, and all but the first step of part b.
	w.exec(`delete from rows where part = 'a' or part = 'b' and row >= 10;
		delete from tenure_part where part = 'a';
		update tenure_part set position = '10', done = false where part = 'b'`)

	require.NoError(t, w.runJob(t.Context(), etcd, handler, "a", "b", "c"))
	w.requireThreeCompleteParts()
}

// A handler that cannot work is rejected before its job or consumer starts.
func TestHandler_IsRejectedIfUnusable(t *testing.T) {
	t.Parallel()
	w := &world{t: t, group: tenure.NewGroup("orders", "billing")} // without Postgres
	etcd := w.startEtcd()
	db := &Database[pgx.Tx]{}

	// JSON would store this cursor as {}, so the first step would be committed forever.
	type position struct{ id int }
	step := func(_ context.Context, _ pgx.Tx, _ job.Part, cursor *position) (bool, error) {
		cursor.id++
		return false, nil
	}
	_, err := job.New(etcd, w.group, balancer.Fixed("a"), Steps(db, "rows", step), nil)
	require.ErrorContains(t, err, "cursor.id is not exported")

	// These have no function.
	_, err = job.New(etcd, w.group, balancer.Fixed("a"), Steps[pgx.Tx, int](db, "rows", nil), nil)
	require.ErrorContains(t, err, "handler")

	stream := w.stream(map[string][]event{"0": nil})
	_, err = consumer.New(etcd, stream, Events[pgx.Tx, int64](db, 1, 0, nil), nil)
	require.ErrorContains(t, err, "handler")
}

func (w *world) startEtcd() *clientv3.Client { return etcdtest.Start(w.t).Client(w.t) }

// stream returns a stream with these events in each partition.
func (w *world) stream(partitions map[string][]event) consumer.Stream[int64] {
	const pageSize = 50
	source := consumer.Source{Group: w.group, Partitions: balancer.Fixed(slices.Collect(maps.Keys(partitions))...)}

	return consumer.Poll(source, 10*time.Millisecond,
		func(_ context.Context, id string, after tenure.Position) (consumer.Page[int64], error) {
			left := slices.DeleteFunc(slices.Clone(partitions[id]), func(e event) bool {
				return e.Position.SequenceNumber() <= after.SequenceNumber()
			})
			if len(left) <= pageSize {
				return consumer.Page[int64]{Events: left}, nil
			}

			// Like a stream that filters, the page ends after the last sequence number that was looked at.
			end := tenure.At(left[pageSize].Position.SequenceNumber() - 1)
			return consumer.Page[int64]{Events: left[:pageSize], End: end}, nil
		})
}

// withOneKey returns events with the given values for each partition. All have the same key.
func withOneKey(values map[string][]int64) map[string][]event {
	events := map[string][]event{}
	for partition := range values {
		for n, value := range values[partition] {
			events[partition] = append(events[partition], event{Key: "one", Value: value, Position: tenure.At(int64(n))})
		}
	}

	return events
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

// consume runs a consumer until there are that many effects.
func (w *world) consume(
	etcd *clientv3.Client, stream consumer.Stream[int64], handler consumer.Handler[int64], options consumer.Options,
	effects int,
) *consumer.Consumer {
	w.t.Helper()
	options.Logger = zap.NewNop()
	options.RetryDelay = time.Millisecond

	c, stop := w.run(etcd, stream, handler, options)
	defer stop()

	w.awaitEffects(effects)
	return c
}

// counted returns the value of a counter.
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

// jobAttempts is how many attempts runJob gives a part.
const jobAttempts = 2

// runJob runs a job in one member, and returns its result.
func (w *world) runJob(ctx context.Context, etcd *clientv3.Client, handler job.Handler, parts ...string) error {
	w.t.Helper()
	j, err := job.New(etcd, w.group, balancer.Fixed(parts...), handler, &job.Options{
		Logger: zap.NewNop(), Capacity: 2,
		MaxAttempts: jobAttempts,
		RetryFailed: true,
	})
	require.NoError(w.t, err)

	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()

	return j.Run(ctx)
}

// runJobUntilStepAt runs insertTen for one part, and shuts the member down during the step that starts at a cursor.
func (w *world) runJobUntilStepAt(etcd *clientv3.Client, db database, lastCursor int) error {
	w.t.Helper()
	ctx, shutDown := context.WithCancel(w.t.Context())
	defer shutDown()

	step := func(ctx context.Context, exec execute, part job.Part, cursor *int) (bool, error) {
		if *cursor == lastCursor {
			shutDown()
		}

		// The member may begin another step before it notices the shutdown.
		if *cursor > lastCursor {
			return false, tenure.Transient(errors.New("stopping"))
		}

		return insertTen(ctx, exec, part, cursor)
	}

	return w.runJob(ctx, etcd, db.steps("rows", step), "eu")
}

// requireThreeCompleteParts requires that each row of three parts is there once.
func (w *world) requireThreeCompleteParts() {
	w.t.Helper()
	require.Equal(w.t, 3*partRows, w.countRows())
	require.Equal(w.t, 3*partRows, w.queryInt(`select count(distinct (part, row)) from rows`))
}

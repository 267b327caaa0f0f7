package consumer_test

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
)

// skipAndReset consumes a stream of ten events, skips the bad ones, and resets the checkpoint to a position.
func (w *world) skipAndReset(s consumer.Stream[int64], to int64, bad ...int64) {
	w.t.Helper()
	p := w.start(s, w.each(failsAt(tenure.Permanent(errBroken), bad...)), options{})
	w.await("all events are covered", func() bool { return w.checkpoint().SequenceNumber == 9 })
	require.NoError(w.t, p.stop())
	require.Equal(w.t, bad, w.skipped())

	w.reset(tenure.At(to))
	w.done = nil
}

// Events 1, 4 and 7 were skipped. The reset leaves out 1, and 7 fails again.
func TestSkipped_RecordIsDeletedWhenEventSucceeds(t *testing.T) {
	t.Parallel()
	work := failsAt(tenure.Permanent(errBroken), 7)
	batch := func(w *world) handler {
		return consumer.Batch(5, 0, func(ctx context.Context, events []event) error {
			defer clear(events) // The slice belongs to the handler.
			if slices.ContainsFunc(events, func(e event) bool { return work(e.Value) != nil }) {
				return tenure.Permanent(errBroken)
			}
			return w.record(ctx, events)
		})
	}

	for name, test := range map[string]struct {
		handler     func(w *world) handler
		concurrency int
	}{
		"Each":         {func(w *world) handler { return w.each(work) }, 1},
		"Batch":        {batch, 1},
		"concurrently": {batch, 4},
		"WithLedger": {func(w *world) handler {
			db := newDatabase(w)
			db.reject(7)
			return db.handler()
		}, 1},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			w.skipAndReset(backlog(10, keys(3)), 2, 1, 4, 7)

			p := w.start(backlog(10, keys(3)), test.handler(w), options{Concurrency: test.concurrency, SkipAfter: 1})
			w.await("the record is deleted", func() bool { return !slices.Contains(w.skipped(), 4) })
			require.Contains(t, w.handled(), int64(4))

			w.await("all events are covered", func() bool { return w.checkpoint().SequenceNumber == 9 })
			require.NoError(t, p.stop())
			require.Equal(t, []int64{1, 7}, w.skipped())
			require.ElementsMatch(t, []int64{3, 4, 5, 6, 8, 9}, w.handled())
		})
	}
}

// Only a recreated stream has another event with the number of the skipped one. Offsets prove nothing: they are
// opaque, and the record of an operator's skip has none.
func TestSkipped_EventIdentity(t *testing.T) {
	t.Parallel()
	streamOf := func(generation, offset string) stating {
		return withBounds(backlog(10, func(e *event) { e.Position = e.Position.WithOffset(offset) }), generation, 9)
	}

	for name, test := range map[string]struct {
		before, after stating
		stays         []int64
	}{
		"another generation":            {streamOf("monday", ""), streamOf("tuesday", ""), []int64{4}},
		"a record without a generation": {streamOf("", ""), streamOf("monday", ""), nil},
		"another offset":                {streamOf("monday", "a"), streamOf("monday", "b"), nil},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			w.skipAndReset(test.before, -1, 4)

			p := w.start(test.after, w.each(nil), options{})
			w.awaitHandled(10)
			require.NoError(t, p.stop())
			require.Equal(t, test.stays, w.skipped())
		})
	}
}

// One batch has more skipped events than a transaction can have operations.
func TestSkipped_ManyRecordsOfOneBatch(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const events = 2*128 + 1
		many := options{MaxConsecutiveSkips: events}
		p := w.start(backlog(events), w.each(func(int64) error { return tenure.Permanent(errBroken) }), many)
		w.await("all events are skipped", func() bool { return w.checkpoint().SequenceNumber == events-1 })
		require.NoError(t, p.stop())
		w.rewrite(-1)

		w.dial = append(w.dial, intercept(func(txn *etcdserverpb.TxnRequest) error {
			assert.LessOrEqual(t, strings.Count(txn.String(), "/skipped/"), 128)
			return nil
		}))
		w.start(backlog(events), consumer.Batch(events, time.Second, w.record), options{})
		w.await("all events are covered", func() bool { return w.checkpoint().SequenceNumber == events-1 })
		require.Empty(t, w.skipped())
		require.Equal(t, upTo(events), w.handled())
	})
}

// intercept returns a client setting that passes each transaction to check first, which may reject it.
func intercept(check func(txn *etcdserverpb.TxnRequest) error) func(*clientv3.Config) {
	option := grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
		options ...grpc.CallOption,
	) error {
		if txn, ok := request.(*etcdserverpb.TxnRequest); ok {
			if err := check(txn); err != nil {
				return err
			}
		}
		return invoke(ctx, method, request, reply, conn, options...)
	})

	return func(c *clientv3.Config) { c.DialOptions = append(c.DialOptions, option) }
}

// rejectSkipRecords makes etcd reject transactions on the records of skipped events, until accepts is set.
func (w *world) rejectSkipRecords() (accepts *atomic.Bool) {
	accepts = new(atomic.Bool)
	w.dial = append(w.dial, intercept(func(txn *etcdserverpb.TxnRequest) error {
		if !accepts.Load() && strings.Contains(txn.String(), "/skipped/") {
			return rpctypes.ErrGRPCRequestTooLarge
		}
		return nil
	}))

	return accepts
}

// If etcd rejects the deletion, no other checkpoint covers the event. Its record would stay forever.
func TestSkipped_EventIsNotCoveredWithoutDeletion(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.skipAndReset(backlog(10), -1, 3)
		accepts := w.rejectSkipRecords()

		p := w.start(backlog(10), w.each(nil), options{Concurrency: 4})
		pass(time.Minute)
		require.NoError(t, p.stop())
		require.Less(t, w.checkpoint().SequenceNumber, int64(3))
		require.Equal(t, []int64{3}, w.skipped())

		accepts.Store(true)
		w.start(backlog(10), w.each(nil), options{Concurrency: 4})
		w.await("all events are covered", func() bool { return w.checkpoint().SequenceNumber == 9 })
		require.Empty(t, w.skipped())
	})
}

func TestSkipped_KeepsRecordOfEachGeneration(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("a/1", 0, 9)
		w.start(s, w.each(failsAt(errRejected, 3)), options{})
		w.awaitHandled(9)

		s.set("b", 0, 9)
		w.awaitHandled(18)
		require.Equal(t, []int64{3, 3}, w.skipped())
	})
}

func TestSkip_AcceptsEventThatWasNeverNamed(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The tenant of event 60 is over its quota for good, so its batch stays whole.
		w.start(newTopic("g", 0, 99), consumer.Batch(100, time.Second, func(ctx context.Context, all []event) error {
			if slices.ContainsFunc(all, func(e event) bool { return e.Value == 60 }) {
				return tenure.RetryAfter(time.Minute, errBroken)
			}

			return w.record(ctx, all)
		}), options{})

		pass(30 * time.Second)
		w.skip(60)
		w.awaitHandled(99)
		require.Equal(t, upTo(100, 60), w.handled())
	})
}

func TestSkip_SurvivesResetToExpiredPosition(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// An operator replays the stream without event 7, before the fleet starts.
		w.reset(tenure.Earliest())
		w.skip(7)

		w.start(newTopic("g", 5, 9), w.each(nil), options{})
		w.requireCheckpoint(9)
		require.Equal(t, []int64{5, 6, 8, 9}, w.handled())
	})
}

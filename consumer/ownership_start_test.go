package consumer_test

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// topic is a bounded stream with one partition, and no start logic. The value of an event is its sequence number.
type topic struct {
	consumer.Stream[int64]

	start  consumer.Start
	isDown atomic.Bool

	mu             sync.Mutex
	generation     string
	first, last    int64
	neverTruncated bool
	fetches        []tenure.Position
}

func newTopic(generation string, first, last int64) *topic {
	s := &topic{generation: generation, first: first, last: last}

	source := onePartition()
	source.Bounds = s.bounds
	source.Start = func(string) consumer.Start { return s.start }
	s.Stream = consumer.Poll(source, time.Second, s.fetch)

	return s
}

func (s *topic) set(generation string, first, last int64) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.generation = generation
	s.first = first
	s.last = last
}

func (s *topic) fetch(_ context.Context, _ string, after tenure.Position) (page, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.isDown.Load() {
		return page{}, errBroken
	}

	s.fetches = append(s.fetches, after)
	return numbered(between(max(after.SequenceNumber()+1, s.first), s.last)...), nil
}

func (s *topic) fetched() []tenure.Position {
	s.mu.Lock()
	defer s.mu.Unlock()

	return slices.Clone(s.fetches)
}

func (s *topic) bounds(context.Context, string) (consumer.Bounds, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.isDown.Load() {
		return consumer.Bounds{}, errBroken
	}

	return consumer.Bounds{
		Generation: s.generation, Earliest: tenure.At(s.first - 1), Latest: tenure.At(s.last),
		NeverTruncated: s.neverTruncated,
	}, nil
}

func between(first, last int64) (numbers []int64) {
	for n := first; n <= last; n++ {
		numbers = append(numbers, n)
	}
	return numbers
}

func at(generation string, n int64) tenure.Position { return tenure.At(n).WithGeneration(generation) }

// awaitPause waits until partition 0 is paused and has no owner, and returns the reason.
func (w *world) awaitPause() (reason string) {
	w.t.Helper()
	records := w.operator()

	w.await("the partition is paused", func() bool {
		seen := w.snapshot(records)
		reason = seen.Controls.Paused["0"].Reason
		return reason != "" && seen.Ownerships.Get("0").OwnerID == ""
	})
	return reason
}

func (w *world) resume() {
	w.t.Helper()
	require.NoError(w.t, admin.RemoveControl(w.ctx, w.operator(), group, groups.Pause, "0"))
}

func TestBounds_DecideStart(t *testing.T) {
	t.Parallel()

	// The partition has the events 10 to 19 of generation b.
	for name, test := range map[string]struct {
		checkpoint     tenure.Position
		start          consumer.Start
		neverTruncated bool

		after     int64
		expired   float64
		recreated int
	}{
		"no checkpoint":               {after: 9},
		"no checkpoint, latest":       {start: consumer.StartAtLatest, after: 19},
		"within the bounds":           {checkpoint: at("b", 14), start: consumer.StartAtLatest, after: 14},
		"just before the first event": {checkpoint: at("b", 9), after: 9},
		"at the last event":           {checkpoint: at("b", 19), after: 19},
		"without a generation":        {checkpoint: tenure.At(14), after: 14},
		"expired":                     {checkpoint: at("b", 3), after: 9, expired: 6},
		"recreated":                   {checkpoint: at("a", 14), after: 9, expired: 10, recreated: 1},
		"recreated and shorter":       {checkpoint: at("a", 99), after: 9, expired: 10, recreated: 1},
		"past the end of a hub": {
			checkpoint: tenure.At(99), neverTruncated: true, after: 9, expired: 10, recreated: 1,
		},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			if !test.checkpoint.IsZero() {
				w.store(tenure.Checkpoint{Position: test.checkpoint})
			}
			s := newTopic("b", 10, 19)
			s.start = test.start
			s.neverTruncated = test.neverTruncated

			p := w.start(s, w.each(nil), options{})
			w.await("it fetches", func() bool { return len(s.fetched()) > 0 })
			s.set("b", 10, 20)
			w.await("all events are covered", func() bool { return w.checkpoint().SequenceNumber == 20 })

			require.Equal(t, at("b", test.after), s.fetched()[0])
			require.Equal(t, between(test.after+1, 20), w.handled())
			require.Equal(t, "b", w.checkpoint().Stream)
			require.InDelta(t, test.expired, p.counter(t, "tenure_events_missed_total", "expired"), 0)
			require.Len(t, w.logged("partition was recreated"), test.recreated)
			require.Empty(t, w.logged("failed"))
		})
	}
}

func TestBounds_LatestIsResolvedOnce(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("a", 0, 9)
		s.start = consumer.StartAtLatest

		first := w.start(s, w.each(nil), options{})
		w.await("the start is stored", func() bool { return w.checkpoint().SequenceNumber == 9 })
		first.crash()

		s.set("a", 0, 12)
		w.start(s, w.each(nil), options{})
		w.awaitHandled(3)
		require.Equal(t, between(10, 12), w.handled())
	})
}

func TestBounds_AreCheckedWhileIdle(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("a", 0, 9)
		p := w.start(s, w.each(nil), options{})
		w.awaitHandled(10)

		s.set("a", 15, 14)
		w.await("the expired events are passed", func() bool { return w.checkpoint().SequenceNumber == 14 })
		require.InDelta(t, 5, p.counter(t, "tenure_events_missed_total", "expired"), 0)

		s.set("b", 0, 2)
		w.awaitHandled(13)
		require.Equal(t, append(upTo(10), 0, 1, 2), w.handled())
	})
}

func TestBounds_AreCheckedBeforePageGetsItsGeneration(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("a", 0, 9)
		w.start(s, w.each(nil), options{})
		w.awaitHandled(10)
		pass(1500 * time.Millisecond)

		s.set("b", 0, 19) // The next poll finds events after 9.
		pass(time.Minute)
		require.Equal(t, append(upTo(10), upTo(20)...), w.handled())
	})
}

// blocking is a topic whose readers return no empty pages.
type blocking struct{ *topic }

func (s blocking) Open(_ context.Context, _ *consumer.Partition, at tenure.Position) (consumer.Reader[int64], error) {
	return reader(func(ctx context.Context, _ int) (page, error) {
		for ; ctx.Err() == nil; pass(100 * time.Millisecond) {
			if p, _ := s.fetch(ctx, "0", at); len(p.Events) > 0 {
				at = p.Events[len(p.Events)-1].Position
				return p, nil
			}
		}
		return page{}, ctx.Err()
	}), nil
}

func TestBounds_AreCheckedWhileReaderBlocks(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("a", 0, 99)
		w.start(blocking{s}, w.each(nil), options{})
		w.awaitHandled(100)

		s.set("b", 0, 39)
		require.Less(t, w.awaitHandled(140), time.Minute)

		s.set("b", 0, 9)
		require.Contains(t, w.awaitPause(), "sequence number 9")
	})
}

func TestBounds_LabelFirstPageAfterStartInOpen(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("a", 0, -1)
		s.start = consumer.StartInOpen
		w.start(blocking{s}, w.each(nil), options{})
		w.await("it fetches", func() bool { return len(s.fetched()) > 0 })

		s.set("b", 0, 9)
		pass(2 * time.Minute)
		require.Equal(t, upTo(10), w.handled())
		require.Equal(t, "b", w.checkpoint().Stream)
	})
}

func TestBounds_AreCheckedWhileBufferIsFull(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("a", 0, 99)
		w.start(s, w.each(takes(20*time.Second)), options{ReadAhead: 10})
		w.awaitHandled(10)

		s.set("a", 0, 4)
		w.awaitPause()
		require.Less(t, len(w.handled()), 15)
	})
}

func TestBounds_DoNotOverruleOffset(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.store(tenure.Checkpoint{Position: tenure.At(0).WithOffset("1500")})
		s := newTopic("a", 10, 19)
		w.start(withOffsets(s), w.each(nil), options{})

		w.awaitHandled(1)
		require.Equal(t, at("a", 0).WithOffset("1500"), s.fetched()[0])
	})
}

// silent is a stream whose readers never return anything.
type silent struct{ consumer.Stream[int64] }

func (silent) Open(context.Context, *consumer.Partition, tenure.Position) (consumer.Reader[int64], error) {
	return reader(func(ctx context.Context, _ int) (page, error) {
		<-ctx.Done()
		return page{}, ctx.Err()
	}), nil
}

// The checkpoint has only an offset, which the stream reports as its start before it returns numbered events.
func TestStart_ResumesAtDeclaredOffset(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		start := tenure.AtOffset("1500")
		w.store(tenure.Checkpoint{Position: start})
		w.start(withOffsets(pages(page{End: start}, numbered(15, 16))), w.each(nil), options{})

		w.await("all events are covered", func() bool { return w.checkpoint().SequenceNumber == 16 })
		require.Equal(t, []int64{15, 16}, w.handled())
		require.Empty(t, w.logged("handler failed"))
	})
}

// A stream may start at an offset alone, but must not go on with cursors once it has returned an event.
func TestRead_OffsetAloneAfterEventFailsPartition(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.start(withOffsets(pages(numbered(0), page{End: tenure.AtOffset("next")})), w.each(nil), options{})

		w.await("the run fails", func() bool { return len(w.logged("handler failed")) > 0 })
		require.Contains(t, w.logged("handler failed")[0].ContextMap()["error"], "without a sequence number")
	})
}

func TestBounds_GiveNoLagForOffset(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.store(tenure.Checkpoint{Position: tenure.AtOffset("1500")})
		w.start(silent{withOffsets(newTopic("a", 0, 999))}, w.each(nil), options{})

		pass(time.Minute)
		seen := w.snapshot(w.operator())
		require.NotEmpty(t, seen.Ownerships.Get("0").OwnerID)
		require.Empty(t, seen.LagReports["p1"].Lags)
	})
}

func TestBounds_FailPartitionIfInvalid(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.start(newTopic("a", 10, 3), w.each(nil), options{})
		w.await("the run fails", func() bool { return len(w.logged("handler failed")) > 0 })
		require.Contains(t, w.logged("handler failed")[0].ContextMap()["error"], "Earliest not after Latest")
	})
}

func TestBounds_GiveLag(t *testing.T) {
	t.Parallel()

	for name, checkpoint := range map[string]tenure.Position{"expired": at("b", 3), "recreated": at("a", 99)} {
		subtest(t, name, func(t *testing.T, w *world) {
			w.store(tenure.Checkpoint{Position: checkpoint})
			p := w.start(newTopic("b", 10, 19), w.each(failsAt(errBroken, 13)), options{})
			w.await("the lag is known", func() bool { return p.gauge(t, "tenure_partition_lag_events") == 7 })
		})
	}
}

func TestTruncation_PausesPartition(t *testing.T) {
	t.Parallel()

	for name, prepare := range map[string]func(w *world, s *topic){
		"while it runs": func(w *world, s *topic) {
			w.start(s, w.each(nil), options{})
			w.awaitHandled(100)
			s.set("a", 0, 39)
		},
		"before the checkpoint": func(w *world, s *topic) {
			w.store(tenure.Checkpoint{Position: at("a", 40)})
			s.set("a", 0, 39)
			w.start(s, w.each(nil), options{})
		},
		"before an event that is handled ahead": func(w *world, s *topic) {
			w.store(withList(at("a", 9), seqset.Range{From: 30, To: 40}))
			s.set("a", 0, 39)
			w.start(s, w.each(nil), options{})
		},
		"before an event that only the ledger has": func(w *world, s *topic) {
			db := newDatabase(w)
			first := w.start(s, db.handler(), options{CheckpointInterval: time.Hour})
			db.awaitAll(100)
			first.crash()
			require.Less(w.t, w.checkpoint().SequenceNumber, int64(39))

			s.set("a", 0, 39)
			w.start(s, db.handler(), options{})
		},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			s := newTopic("a", 0, 99)
			prepare(w, s)

			reason := w.awaitPause()
			require.Contains(t, reason, "sequence number 39")
			require.Contains(t, reason, "tenure checkpoint truncate local/orders/billing 0")

			require.Equal(t, "39", w.snapshot(w.operator()).Controls.Paused["0"].Survived)

			handled := len(w.handled())
			s.set("a", 0, 199)
			pass(10 * time.Minute)
			require.Len(t, w.handled(), handled, "the pause outlasts the log overtaking the checkpoint")
			require.Empty(t, w.logged("handler failed"))
		})
	}
}

func TestTruncation_IsReportedByStream(t *testing.T) {
	t.Parallel()

	for name, s := range map[string]stream{
		"in Open": {open: func(context.Context, string, tenure.Position) (reader, error) {
			return nil, &consumer.TruncatedError{Last: 3}
		}},
		"in Read": failsAfter(20, func() error { return &consumer.TruncatedError{Last: 3} }),
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			w.rewrite(9)
			w.start(s, w.each(nil), options{})

			require.Contains(t, w.awaitPause(), "sequence number 3")
			require.GreaterOrEqual(t, w.checkpoint().SequenceNumber, int64(9))
		})
	}
}

// Without the prefix, a command that is pasted from the log would change another environment's group.
func TestTruncation_LogsCommandWithPrefix(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := failsAfter(20, func() error { return &consumer.TruncatedError{Last: 3} })
		w.start(s, w.each(nil), options{Prefix: "/staging"})

		const paused = "partition paused, it needs an operator"
		w.await("the pause is logged", func() bool { return len(w.logged(paused)) > 0 })
		require.Contains(t, w.logged(paused)[0].ContextMap()["reason"], "--after N --prefix /staging. ")
	})
}

func TestTruncation_PausesBeforeSlowCallReturns(t *testing.T) {
	simulate(t, func(_ *testing.T, w *world) {
		release := make(chan struct{})
		defer close(release)

		s := newTopic("a", 0, 9)
		w.start(s, w.each(func(int64) error {
			s.set("a", 0, 3)
			<-release
			return nil
		}), options{})
		w.await("it is paused", func() bool { return w.Value(keyOf("control", "pause/0")) != nil })
	})
}

func TestTruncation_PausesBeforeDrainReleasesPartition(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var isSent atomic.Bool
		delayPause := func(ctx context.Context, method string, request, response any, conn *grpc.ClientConn,
			invoke grpc.UnaryInvoker, options ...grpc.CallOption,
		) error {
			// A claim names the key of the pause too, so look for the value.
			if strings.Contains(fmt.Sprint(request), "survived") {
				isSent.Store(true)
				pass(300 * time.Millisecond)
			}
			return invoke(ctx, method, request, response, conn, options...)
		}
		w.dial = append(w.dial, func(c *clientv3.Config) {
			c.DialOptions = append(c.DialOptions, grpc.WithChainUnaryInterceptor(delayPause))
		})

		s := newTopic("a", 0, 99)
		p := w.start(s, w.each(nil), options{})
		w.awaitHandled(100)

		s.set("a", 0, 39)
		w.await("the pause is on its way", isSent.Load)
		require.NoError(t, p.stop())
		w.awaitPause()
	})
}

func TestTruncation_PausesAgainAfterMereResume(t *testing.T) {
	simulate(t, func(_ *testing.T, w *world) {
		w.store(tenure.Checkpoint{Position: at("a", 99)})
		w.start(newTopic("a", 0, 39), w.each(nil), options{})
		w.awaitPause()

		w.resume()
		w.await("it is paused again", func() bool { return len(w.logged("partition paused")) == 2 })
	})
}

func TestTruncation_LedgerForgetsLaterNumbers(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("a", 0, 99)
		w.start(s, newDatabase(w).handler(), options{})
		w.awaitHandled(100)

		s.set("a", 0, 39)
		w.awaitPause()
		s.set("a", 0, 119)

		w.truncate(39)
		w.resume()
		w.await("all events are covered", func() bool { return w.checkpoint().SequenceNumber == 119 })
		require.Equal(t, append(upTo(100), between(40, 119)...), w.handled())
	})
}

func TestStart_InNewGenerationDropsAheadList(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.store(withList(at("a", 1), seqset.Range{From: 3, To: 3}))
		w.start(newTopic("b", 0, 4), w.each(nil), options{})

		w.await("all events are covered", func() bool { return w.checkpoint().SequenceNumber == 4 })
		require.Equal(t, upTo(5), w.handled())
		require.Len(t, w.logged("partition was recreated"), 1)
	})
}

func TestStart_RejectsUndeclaredOffset(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.store(tenure.Checkpoint{Position: tenure.AtOffset("10")})
		s := newTopic("a", 0, 19)
		w.start(s, w.each(nil), options{})

		w.await("the run fails", func() bool { return len(w.logged("handler failed")) > 0 })
		require.Contains(t, w.logged("handler failed")[0].ContextMap()["error"], "--to sequence:N")
		require.Empty(t, s.fetched())

		w.store(tenure.Checkpoint{Position: tenure.At(10)})
		w.awaitHandled(9)
		require.Equal(t, between(11, 19), w.handled())
	})
}

// broker is a stream with a new event in each of its six partitions every second, as one process sees it.
type broker struct {
	consumer.Stream[int64]

	isDown atomic.Bool
	isGone atomic.Bool // The topic does not exist.
}

func newBroker(began time.Time) *broker {
	b := new(broker)
	partitions := func(context.Context) ([]string, error) {
		switch {
		case b.isGone.Load():
			return nil, tenure.Permanent(errBroken)
		case b.isDown.Load():
			return nil, errBroken
		}
		return []string{"0", "1", "2", "3", "4", "5"}, nil
	}

	b.Stream = consumer.Poll(consumer.Source{Group: group, Partitions: partitions}, time.Second,
		func(_ context.Context, _ string, after tenure.Position) (page, error) {
			if b.isDown.Load() {
				return page{}, errBroken
			}
			return numbered(between(after.SequenceNumber()+1, int64(time.Since(began)/time.Second))...), nil
		})
	return b
}

func (w *world) owners(records *groups.Store) (owners []string) {
	seen := w.snapshot(records)
	for id := range 6 {
		owners = append(owners, seen.Ownerships.Get(strconv.Itoa(id)).OwnerID)
	}
	return owners
}

func TestOutage_AtStartMakesConsumerWait(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		b := newBroker(time.Now())
		b.isDown.Store(true)

		p := w.start(b, w.each(nil), options{})
		pass(10 * time.Minute)
		require.Error(t, p.Ready())

		b.isDown.Store(false)
		w.awaitHandled(1)
	})
}

func TestOutage_EndsRunIfPermanent(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		b := newBroker(time.Now())
		b.isGone.Store(true)

		p := w.start(b, w.each(nil), options{})
		<-p.ended
		require.ErrorIs(t, p.err, errBroken)
	})
}

func TestOutage_ForAllMovesNothing(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		b := newBroker(time.Now())
		for range 3 {
			w.start(b, w.each(nil), options{})
		}
		pass(time.Minute)

		records := w.operator()
		before := w.owners(records)
		require.Len(t, slices.Compact(slices.Sorted(slices.Values(before))), 3)

		for _, isDown := range []bool{true, false} {
			b.isDown.Store(isDown)
			for range 60 {
				pass(5 * time.Second)
				require.Equal(t, before, w.owners(records))
			}
		}

		for id := range 6 {
			assert.Greater(t, w.checkpointOf(strconv.Itoa(id)).SequenceNumber, int64(600))
		}
	})
}

// A member that is cut off from its stream says so with its check.
func TestOutage_ForOneMovesItsPartitions(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		cutOff := newBroker(time.Now())
		ping := func(ctx context.Context) error {
			_, err := cutOff.Source().Partitions(ctx)
			return err
		}
		w.start(cutOff, w.each(nil), options{Check: ping})
		w.start(newBroker(time.Now()), w.each(nil), options{})
		pass(time.Minute)

		records := w.operator()
		require.Contains(t, w.owners(records), "p1")

		cutOff.isDown.Store(true)
		took := w.await("the other member owns all", func() bool {
			return slices.Equal(w.owners(records), slices.Repeat([]string{"p2"}, 6))
		})
		require.Less(t, took, time.Minute)
	})
}

// A deploy in the middle of a page must store the new generation too, or the next owner would start over again.
func TestStart_InNewGenerationStampsEveryCheckpoint(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.store(tenure.Checkpoint{Position: at("a", 500)})
		s := newTopic("b", 0, 99)

		for _, events := range []int{30, 60, 100} {
			p := w.start(s, w.each(takes(time.Second)), options{})
			w.awaitHandled(events)
			require.NoError(t, p.stop())
			require.Equal(t, "b", w.checkpoint().Stream)
		}

		require.Equal(t, upTo(100), w.handled())
	})
}

// The version before a deploy that added the bounds must not take the generation out of the checkpoint.
func TestStart_WithoutBoundsKeepsGenerationOfCheckpoint(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.store(tenure.Checkpoint{Position: at("a", 4)})

		w.start(backlog(10), consumer.Each(func(_ context.Context, e event) error {
			assert.Equal(t, at("a", e.Value), e.Position)
			return nil
		}), options{})

		w.await("all events are covered", func() bool { return w.checkpoint().SequenceNumber == 9 })
		require.Equal(t, "a", w.checkpoint().Stream)
	})
}

// startingOver returns a stream like an event hub after a geo-replication: a reader that is given a position in it goes
// back to the beginning. The first reader fails after the events 0 to 4.
func startingOver() stating {
	var opens atomic.Int64
	s := stream{open: func(ctx context.Context, id string, after tenure.Position) (reader, error) {
		if opens.Add(1) == 1 {
			return failsAfter(5, func() error { return errBroken }).open(ctx, id, after)
		}
		return pages(page{End: tenure.Earliest()}, numbered(upTo(10)...)).open(ctx, id, after)
	}}

	hub := newTopic("a", 0, 9)
	hub.neverTruncated = true
	return stating{s, func(source *consumer.Source) { source.Bounds = hub.bounds }}
}

func TestStart_GoesBackOnlyInNewRun(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.start(startingOver(), w.each(nil), options{})

		w.awaitHandled(15)
		require.Equal(t, append(upTo(5), upTo(10)...), w.handled())
		require.Len(t, w.logged("handler failed"), 1)
		require.Empty(t, w.logged("partition paused"))
	})
}

func TestStart_DoesNotDelayDrainIfBoundsHang(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		stuck := make(chan struct{})
		defer close(stuck)

		p := w.start(stating{backlog(1), func(source *consumer.Source) {
			source.Lag = func(context.Context, string, tenure.Position) (int64, error) { return 0, nil }
			source.Bounds = func(context.Context, string) (consumer.Bounds, error) {
				<-stuck
				return consumer.Bounds{}, errBroken
			}
		}}, w.each(nil), options{})
		w.await("it owns the partition", func() bool { return w.Value(keyOf("ownership", "0")) != nil })

		p.cancel()
		took := w.await("it is released", func() bool { return w.Value(keyOf("ownership", "0")) == nil })
		require.Less(t, took, time.Second)
	})
}

// Event Hubs rejects the offset after a geo-replication. These are the pages of its reader, which starts over.
func TestStart_GoingBackCountsNothingAsExpired(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.store(tenure.Checkpoint{Position: at("a", 904).WithOffset("90400")})

		retained := numbered(between(900, 909)...)
		retained.Expired = 900
		s := likeHub(pages(page{End: tenure.Earliest().WithOffset("-1")}, retained), newTopic("a", 900, 909))

		p := w.start(s, w.each(nil), options{})
		w.awaitHandled(10)
		require.Zero(t, p.expired(t))
	})
}

// The handler is slower than the retention. The bounds, which are fetched after each page, show the loss.
func TestBounds_ShowEventsThatExpireAheadOfReader(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("a", 0, 9)
		dense := stating{s, func(source *consumer.Source) { source.Dense = true }}
		p := w.start(dense, w.each(takes(time.Minute)), options{ReadAhead: 5})
		w.awaitHandled(1)

		s.set("a", 100, 109)
		w.awaitHandled(20)

		require.Equal(t, 90, p.expired(t))
	})
}

func TestStart_WithoutCheckpointIsLoggedOnce(t *testing.T) {
	t.Parallel()

	for name, test := range map[string]struct {
		start consumer.Start
		last  int64
		want  zapcore.Level
	}{
		"at the earliest event": {consumer.StartAtEarliest, 9, zap.InfoLevel},
		"after no events":       {consumer.StartAtLatest, -1, zap.InfoLevel},
		"after ten events":      {consumer.StartAtLatest, 9, zap.WarnLevel},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			s := newTopic("a", 0, test.last)
			s.start = test.start

			// Only the first process finds no checkpoint.
			for range 2 {
				p := w.start(s, w.each(nil), options{})
				pass(time.Minute)
				require.NoError(t, p.stop())
			}

			logged := w.logged("group has no checkpoint")
			require.Len(t, logged, 1)
			require.Equal(t, test.want, logged[0].Level)
			require.Contains(t, logged[0].ContextMap()["remedy"], "etcd has lost its data")
		})
	}
}

// Another client deletes the checkpoint of a running consumer that has a backlog.
func TestStart_WarnsEachTimeItPassesOverEvents(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("a", 0, 9)
		s.start = consumer.StartAtLatest
		w.start(s, w.each(takes(time.Second)), options{})
		w.requireCheckpoint(9)

		s.set("a", 0, 999)
		w.awaitHandled(3)

		client, _ := w.Client()
		_, err := client.Delete(w.ctx, keyOf("checkpoint", "0"))
		require.NoError(t, err)

		w.await("it has started again", func() bool { return w.checkpoint().SequenceNumber == 999 })
		require.Less(t, len(w.handled()), 990)
		require.Len(t, w.logged("group has no checkpoint, passing over"), 2)
	})
}

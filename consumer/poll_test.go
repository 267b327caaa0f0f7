package consumer_test

import (
	"context"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
)

// everyThird returns a stream whose events have every third sequence number. size returns that of the next page.
func everyThird(events int64, size func() int) consumer.Stream[int64] {
	return consumer.Poll(onePartition(), time.Second,
		func(_ context.Context, _ string, after tenure.Position) (p page, _ error) {
			most := size()
			for n := (after.SequenceNumber() + 3) / 3; n < events && len(p.Events) < most; n++ {
				p.Events = append(p.Events, event{Value: n, Position: tenure.At(3 * n)})
			}
			return p, nil
		})
}

func tenEach() int { return 10 }

func TestPoll_DeploysRepeatNothing(t *testing.T) {
	t.Parallel()
	const events = 100
	for _, concurrency := range []int{1, 3} {
		subtest(t, strconv.Itoa(concurrency), func(t *testing.T, w *world) {
			// The pages vary in size, the calls vary in length, and one event is skipped.
			var fetches atomic.Int64
			s := everyThird(events, func() int { return []int{10, 2, 7}[fetches.Add(1)%3] })
			h := w.each(func(n int64) error {
				pass(time.Duration(1+n%4) * 100 * time.Millisecond)
				return failsAt(tenure.Permanent(errBroken), 13)(n)
			})

			// Each process stops at a random time, mostly inside a page.
			for range 40 {
				p := w.start(s, h, options{Concurrency: concurrency})
				pass(1500*time.Millisecond + time.Duration(w.random.Int64N(int64(time.Second))))
				require.NoError(t, p.stop())
			}

			require.Empty(t, w.logged("handler failed"))
			require.ElementsMatch(t, upTo(events, 13), w.handled())
			require.Equal(t, []int64{3 * 13}, w.skipped())
			require.Less(t, fetches.Load(), int64(40*events/2), "an idle stream waits for the interval")
		})
	}
}

func TestPoll_ShutdownDuringRetryRepeatsNothing(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The process stops while an event in the middle of the page waits for its retry.
		p := w.start(everyThird(10, tenEach), w.each(failsAt(tenure.RetryAfter(time.Second, errBroken), 5)), options{})
		w.awaitHandled(5)
		require.NoError(t, p.stop())

		// The next one begins with that event.
		w.start(everyThird(10, tenEach), w.each(nil), options{})
		pass(time.Minute)
		require.Equal(t, upTo(10), w.handled())
	})
}

func TestPoll_FollowsReset(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// An operator has set the checkpoint into the last page.
		w.rewrite(3 * 24)
		w.start(everyThird(30, tenEach), w.each(nil), options{})
		w.await("all events are covered", func() bool { return w.checkpoint().SequenceNumber == 3*29 })

		// A reset to the earliest event replays them all.
		w.rewrite(-1)
		w.await("all events are covered again", func() bool { return w.checkpoint().SequenceNumber == 3*29 })
		require.Equal(t, slices.Concat(upTo(30)[25:], upTo(30)), w.handled())
	})
}

// Whichever page of a source with only cursors comes first, the error says what to write instead.
func TestPoll_SourceWithOnlyCursorsIsPointedToExample(t *testing.T) {
	t.Parallel()
	const example = "examples/polling"
	require.DirExists(t, "../"+example)

	cursor := tenure.AtOffset("c_1")
	for name, first := range map[string]page{
		"events and a cursor":     {Events: []event{{Value: 7}}, End: cursor},
		"a cursor for each event": {Events: []event{{Value: 7, Position: cursor}}},
		"a last page":             {Events: []event{{Value: 7}}},
		"an empty page":           {End: cursor},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			fetch := func(context.Context, string, tenure.Position) (page, error) { return first, nil }
			w.start(consumer.Poll(onePartition(), time.Second, fetch), w.each(nil), options{})
			w.await("the run fails", func() bool { return len(w.logged("handler failed")) > 0 })

			require.Contains(t, w.logged("handler failed")[0].ContextMap()["error"], example)
			require.Empty(t, w.handled())
			require.Nil(t, w.Value(keyOf("checkpoint", "0")))
		})
	}
}

// Empty pages move the checkpoint, and errors between them do not add up.
func TestPoll_EmptyPagesMoveCheckpoint(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var fetches atomic.Int64
		fetch := func(context.Context, string, tenure.Position) (page, error) {
			pass(time.Second)

			n := fetches.Add(1)
			if n%4 == 0 {
				return page{}, errBroken
			}
			return page{End: tenure.At(n)}, nil
		}

		w.start(consumer.Poll(onePartition(), time.Second, fetch), w.each(nil), options{})
		pass(time.Minute)

		require.InDelta(t, fetches.Load(), w.checkpoint().SequenceNumber, 10)
		require.Empty(t, w.logged("handler failed"))
	})
}

// The log goes on, but only every twentieth page has an event.
func TestPoll_EmptyPageThatAdvancesDoesNotWait(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		const interval = 5 * time.Second
		fetch := func(_ context.Context, _ string, after tenure.Position) (page, error) {
			n := after.SequenceNumber() + 1
			if n == 100 {
				return page{}, nil
			}

			p := page{End: tenure.At(n)}
			if n%20 == 19 {
				p.Events = []event{{Value: n / 20, Position: p.End}}
			}
			return p, nil
		}

		w.start(consumer.Poll(onePartition(), interval, fetch), w.each(nil), options{})

		took := w.awaitHandled(5)
		t.Log("100 pages took", took)
		require.Less(t, took, 2*interval)
	})
}

func TestPoll_IdleSourceIsFetchedOncePerInterval(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(fetches int64) tenure.Position{
		"no End":                func(int64) tenure.Position { return tenure.Position{} },
		"the same End":          func(int64) tenure.Position { return tenure.At(0) },
		"a later End each time": tenure.At,
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			var fetches atomic.Int64
			fetch := func(context.Context, string, tenure.Position) (page, error) {
				return page{End: end(fetches.Add(1))}, nil
			}

			w.start(consumer.Poll(onePartition(), time.Second, fetch), w.each(nil), options{})
			pass(10 * time.Second)
			first := fetches.Load()
			require.Less(t, first, int64(45))

			pass(time.Minute)
			require.InDelta(t, 60, fetches.Load()-first, 1)
		})
	}
}

func TestPoll_PausesIfPageEndsBeyondBounds(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The source fails right after it has returned the events 0 to 19.
		s := newTopic("g", 0, 19)
		fetch := func(ctx context.Context, id string, at tenure.Position) (page, error) {
			defer s.isDown.Store(true)
			return s.fetch(ctx, id, at)
		}
		w.start(consumer.Poll(s.Source(), time.Second, fetch), w.each(nil), options{})
		pass(5 * time.Second)

		// It comes back from a replica that ends at 14. If the page were handled, the next five events would be lost.
		s.set("g", 0, 14)
		s.isDown.Store(false)
		pass(time.Minute)

		require.NotNil(t, w.Value(keyOf("control", "pause/0")))
		require.Empty(t, w.handled())
	})
}

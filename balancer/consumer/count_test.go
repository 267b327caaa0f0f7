package consumer_test

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/consumer"
	"github.com/tenure-go/tenure/internal/counted"
	"github.com/tenure-go/tenure/internal/testkit"
)

// inboxCursor begins each cursor of an inbox. It resembles the offsets of Poll, which must not be confused by that.
const inboxCursor = "#page:1:2@"

// inbox is a source with cursors and IDs, but without sequence numbers. A cursor leads to all items from a value on.
type inbox struct {
	sizes        []int // of the pages, in turn
	endsOpen     bool  // the last page has no End
	eventCursors bool  // each event has a cursor
	newTokens    bool  // no two cursors are equal

	mu      sync.Mutex
	items   []int64
	fetches int
}

func (b *inbox) stream() consumer.Stream[int64] {
	return consumer.PollCursor(group, balancer.Fixed("0"), time.Second, b.fetch)
}

func (b *inbox) fetch(_ context.Context, _ string, after tenure.Position) (p page, _ error) {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.fetches++
	next := inboxValue(after)
	first, _ := slices.BinarySearch(b.items, next)
	end := min(first+b.sizes[b.fetches%len(b.sizes)], len(b.items))

	for _, n := range b.items[first:end] {
		next = n + 1
		e := event{Value: n, ID: strconv.FormatInt(n, 10), Key: strconv.FormatInt(n%7, 10)}
		if b.eventCursors {
			e.Position = b.cursor(next)
		}
		p.Events = append(p.Events, e)
	}

	if end < len(b.items) || !b.endsOpen {
		p.End = b.cursor(next)
	}
	return p, nil
}

func (b *inbox) cursor(next int64) tenure.Position {
	cursor := inboxCursor + strconv.FormatInt(next, 10)
	if b.newTokens {
		cursor += "/" + strconv.Itoa(b.fetches)
	}
	return tenure.AtOffset(cursor)
}

// inboxValue returns the value from which a cursor leads to all items.
func inboxValue(at tenure.Position) int64 {
	value, _, _ := strings.Cut(strings.TrimPrefix(at.Offset(), inboxCursor), "/")
	n, _ := strconv.ParseInt(value, 10, 64)
	return n
}

func (b *inbox) add(items ...int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.items = append(b.items, items...)
}

func (b *inbox) remove(item int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.items = slices.DeleteFunc(b.items, func(n int64) bool { return n == item })
}

// distinct returns the events that were handled at least once, in order.
func (w *world) distinct() []int64 { return slices.Compact(slices.Sorted(slices.Values(w.handled()))) }

// deployUntil replaces the process every few seconds, until a number of distinct events are handled.
func (w *world) deployUntil(events int, s consumer.Stream[int64], h handler, o options, stop func(*process)) {
	w.t.Helper()
	for deploys := 0; len(w.distinct()) < events; deploys++ {
		require.Less(w.t, deploys, 300, "events are lost")

		p := w.start(s, h, o)
		pass(2*time.Second + time.Duration(w.random.Int64N(int64(3*time.Second))))
		stop(p)
	}
}

func (w *world) drain(p *process) { require.NoError(w.t, p.stop()) }

// limitedOnce returns work that takes 100 ms, and is told to retry later on the first call for every 13th event.
func limitedOnce() func(n int64) error {
	var tried sync.Map
	return func(n int64) error {
		pass(100 * time.Millisecond)

		if _, wasTried := tried.LoadOrStore(n, true); n%13 == 5 && !wasTried {
			return tenure.RetryAfter(time.Second, errBroken)
		}
		return nil
	}
}

func TestPoll_ShutdownDuringRetryRepeatsNothing(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		p := w.start(cursors(10), w.each(failsAt(tenure.RetryAfter(time.Second, errBroken), 5)), options{})
		w.awaitHandled(5)
		w.drain(p)

		w.start(cursors(10), w.each(nil), options{})
		pass(time.Minute)
		require.Equal(t, upTo(10), w.handled())
	})
}

func TestPoll_DeploysRepeatNothing(t *testing.T) {
	t.Parallel()
	for _, concurrency := range []int{1, 4} {
		for name, source := range map[string]*inbox{
			"equal pages":             {sizes: []int{25}},
			"page size changes":       {sizes: []int{25, 2, 7}},
			"no End on the last page": {sizes: []int{25, 2, 7}, endsOpen: true},
			"a new token each time":   {sizes: []int{25, 0, 0, 7}, newTokens: true},
			"a cursor for each event": {sizes: []int{25}, eventCursors: true},
		} {
			subtest(t, name+"/"+strconv.Itoa(concurrency), func(t *testing.T, w *world) {
				source.add(upTo(300)...)
				w.deployUntil(300, source.stream(), w.each(limitedOnce()), options{Concurrency: concurrency}, w.drain)

				require.Equal(t, upTo(300), slices.Sorted(slices.Values(w.handled())))
				require.Empty(t, w.logged("page has changed"))
			})
		}
	}
}

// The source deletes each item that is handled, so a page that is fetched again begins with other events.
func TestPoll_DeletedItemsLoseNothing(t *testing.T) {
	t.Parallel()
	for i := range testkit.Trials(16) {
		subtest(t, strconv.Itoa(i), func(t *testing.T, w *world) {
			source := &inbox{sizes: []int{25, 7, 400}[:1+i%3], endsOpen: i&1 != 0, newTokens: i&2 != 0, items: upTo(300)}
			o := options{Concurrency: 1 + 3*(i/4%2)}
			stop := []func(*process){w.drain, (*process).crash}[i/8%2]

			work := limitedOnce()
			h := w.each(func(n int64) error {
				err := work(n)
				if err == nil {
					source.remove(n)
				}
				return err
			})

			w.deployUntil(300, source.stream(), h, o, stop)
			t.Log("repeated", len(w.handled())-300)
			require.Empty(t, w.logged("reading failed"))
		})
	}
}

// Events 0 to 2 are handled, and then event 1 is deleted. The third event of the page is now event 3.
func TestPoll_ChangedPageIsRepeated(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		source := &inbox{sizes: []int{10}, items: upTo(6)}
		p := w.start(source.stream(), w.each(failsAt(tenure.Transient(errBroken), 3)), options{})
		w.awaitHandled(3)
		w.drain(p)

		source.remove(1)
		w.start(source.stream(), w.each(nil), options{})
		pass(time.Minute)

		require.Equal(t, []int64{0, 1, 2, 0, 2, 3, 4, 5}, w.handled())
		require.Len(t, w.logged("page has changed"), 1)
	})
}

// Events 1 and 4 fail, so the checkpoint is at event 0 and lists the others. Then event 2 is deleted, and event 4 takes
// the place of event 3, which is listed.
func TestPoll_DigestCoversList(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		source := &inbox{sizes: []int{3}, items: upTo(7)}
		o := options{Concurrency: 4}
		p := w.start(source.stream(), w.each(failsAt(tenure.Transient(errBroken), 1, 4)), o)
		w.awaitHandled(5)
		w.drain(p)

		source.remove(2)
		w.start(source.stream(), w.each(nil), o)
		pass(time.Minute)

		require.Equal(t, upTo(7), w.distinct())
	})
}

// Event 1 is delayed for an hour, and then deleted. Event 2 takes its place, but must not inherit its delay.
func TestPoll_DelayDoesNotPassToAnotherEvent(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		source := &inbox{sizes: []int{3}, items: upTo(3)}
		p := w.start(source.stream(), w.each(failsAt(tenure.RetryAfter(time.Hour, errBroken), 1)), options{})
		pass(10 * time.Second)
		w.drain(p)

		source.remove(1)
		w.start(source.stream(), w.each(nil), options{})
		pass(time.Minute)

		require.Equal(t, []int64{0, 2}, w.distinct())
	})
}

// The source deletes the items that are handled, so each owner finds the failing one under another number.
func TestPoll_AttemptsFollowID(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		err   error
		calls int64
	}{
		"RetryAfter": {tenure.RetryAfter(time.Hour, errBroken), 1},
		"SkipAfter":  {errBroken, 6},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			source := &inbox{sizes: []int{25}, items: upTo(5)}
			var calls atomic.Int64
			h := w.each(func(n int64) error {
				if n == 2 {
					calls.Add(1)
					return test.err
				}
				source.remove(n)
				return nil
			})

			for deploy := range int64(5) {
				source.add(7 * (deploy + 1))
				p := w.start(source.stream(), h, options{Concurrency: 4, SkipAfter: 6})
				pass(14 * time.Second)
				w.drain(p)

				if len(w.skipped()) > 0 {
					break
				}
			}
			require.Equal(t, test.calls, calls.Load())
		})
	}
}

// The source has a single page without a cursor, deletes the items that are handled, and rejects every third fetch.
func TestPoll_FailedFetchRepeatsNothing(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		source := &inbox{sizes: []int{100}, endsOpen: true}
		var fetches atomic.Int64
		fetch := func(ctx context.Context, partition string, after tenure.Position) (page, error) {
			if fetches.Add(1)%3 == 0 {
				return page{}, tenure.RetryAfter(time.Second, errBroken)
			}
			return source.fetch(ctx, partition, after)
		}

		w.start(consumer.PollCursor(group, balancer.Fixed("0"), time.Second, fetch), w.each(func(n int64) error {
			pass(700 * time.Millisecond)
			source.remove(n)
			return nil
		}), options{})
		for items := range slices.Chunk(upTo(60), 5) {
			source.add(items...)
			pass(2 * time.Second)
		}

		pass(5 * time.Minute)
		require.Equal(t, upTo(60), w.handled())
	})
}

// The checkpoint lists far more handled events than it takes for the consumer to jump over them by number, and the
// source allows only five fetches in a row.
func TestPoll_LongListIsComparedDespiteRateLimit(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		source := &inbox{sizes: []int{100}, items: upTo(3000)}
		var fetches atomic.Int64
		fetch := func(ctx context.Context, partition string, after tenure.Position) (page, error) {
			if fetches.Add(1)%6 == 0 {
				return page{}, tenure.RetryAfter(time.Second, errBroken)
			}

			p, err := source.fetch(ctx, partition, after)
			for i := range p.Events {
				p.Events[i].Key = ""
			}
			return p, err
		}
		s := consumer.PollCursor(group, balancer.Fixed("0"), time.Second, fetch)

		p := w.start(s, w.each(failsAt(tenure.Transient(errBroken), 0)), options{Concurrency: 4})
		w.awaitHandled(2999)
		w.drain(p)

		w.start(s, w.each(nil), options{Concurrency: 4})
		pass(time.Minute)
		require.Equal(t, upTo(3000), slices.Sorted(slices.Values(w.handled())))
	})
}

// The source has a single page without a cursor. It changes while some of its events wait in the buffer.
func TestPoll_LastPageThatChangesRepeatsNothing(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		source := &inbox{sizes: []int{100}, endsOpen: true}
		w.start(source.stream(), w.each(func(n int64) error {
			pass(700 * time.Millisecond)
			source.remove(n)
			return nil
		}), options{})

		for items := range slices.Chunk(upTo(30), 5) {
			source.add(items...)
			pass(2 * time.Second)
		}
		pass(time.Minute)

		require.Equal(t, upTo(30), w.handled())
		require.Empty(t, w.logged("page has changed"))
	})
}

// While event 0 fails, the last page changes, and its events get new numbers without being delivered again. The
// checkpoint lists those numbers as handled, so the next owner must not use them for new events.
func TestPoll_DigestCoversOmittedEvents(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		source := &inbox{sizes: []int{100}, endsOpen: true, items: upTo(5)}
		o := options{Concurrency: 4}
		p := w.start(source.stream(), w.each(func(n int64) error {
			// The last success causes the last checkpoint, so it must come after the change.
			if n == 4 {
				pass(5 * time.Second)
			}
			return failsAt(tenure.Transient(errBroken), 0)(n)
		}), o)

		w.awaitHandled(3)
		source.remove(1)
		w.awaitHandled(4)
		w.drain(p)

		w.start(source.stream(), w.each(nil), o)
		pass(time.Minute)
		require.Equal(t, upTo(5), w.distinct())
	})
}

func TestPoll_SkipsAndRecordsEventWithOnlyID(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var calls atomic.Int64
		w.start(cursors(30), w.each(func(n int64) error {
			if n != 13 {
				return nil
			}
			calls.Add(1)
			return errBroken
		}), options{SkipAfter: 3})
		w.awaitHandled(29)

		require.Equal(t, upTo(30, 13), w.handled())
		require.EqualValues(t, 3, calls.Load())
		require.Equal(t, []int64{13}, w.skipped())
	})
}

func TestPoll_RecreatedSourceIsNotCompared(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		incarnation := func(generation string) consumer.Stream[int64] {
			source := &inbox{sizes: []int{10}, items: upTo(5)}
			fetch := func(ctx context.Context, partition string, after tenure.Position) (page, error) {
				if after.Generation() != generation {
					return page{End: source.cursor(0).WithGeneration(generation)}, nil
				}
				return source.fetch(ctx, partition, after)
			}
			return consumer.PollCursor(group, balancer.Fixed("0"), time.Second, fetch)
		}

		p := w.start(incarnation("first"), w.each(failsAt(tenure.Transient(errBroken), 3)), options{})
		w.awaitHandled(3)
		w.drain(p)

		w.start(incarnation("second"), w.each(nil), options{})
		pass(time.Minute)
		require.Equal(t, slices.Concat(upTo(3), upTo(5)), w.handled())
		require.Equal(t, "second", w.checkpoint().Stream)
	})
}

func TestPoll_PrefersSequenceNumbersToIDs(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		fetch := func(_ context.Context, _ string, after tenure.Position) (page, error) {
			if after.SequenceNumber() == 70 {
				return page{}, nil
			}
			return page{Events: []event{{ID: "a", Position: tenure.At(70)}}}, nil
		}

		p := w.start(consumer.PollCursor(group, balancer.Fixed("0"), time.Second, fetch), w.each(nil), options{})
		w.awaitHandled(1)
		w.drain(p)
		require.Equal(t, stored{SequenceNumber: 70}, w.checkpoint())
	})
}

func TestPoll_ReportsInvalidPage(t *testing.T) {
	t.Parallel()
	withID := []event{{ID: "a"}}
	mixed := []event{{ID: "a", Position: tenure.At(0)}, {ID: "b"}}
	counting := counted.Restart(tenure.At(4), "c")

	for want, test := range map[string]struct {
		after tenure.Position
		page  page
	}{
		"otherwise set Event.ID":     {page: page{Events: []event{{}}, End: atCursor(1)}},
		"number all events or none":  {page: page{Events: mixed}},
		"use a new group":            {after: counting, page: numbered(7)},
		"set Page.End to":            {page: page{Events: withID, End: tenure.At(1)}},
		"ends where it began":        {after: counting, page: page{Events: withID, End: tenure.AtOffset("c")}},
		"--to offset:CURSOR or --to": {after: tenure.At(4), page: page{Events: withID}},
	} {
		fetch := func(context.Context, string, tenure.Position) (page, error) { return test.page, nil }
		s := consumer.PollCursor(group, balancer.Fixed("0"), time.Second, fetch)
		r, err := s.Open(t.Context(), &consumer.Partition{ID: "0"}, test.after)
		require.NoError(t, err)

		_, err = r.Read(t.Context(), 1)
		require.ErrorContains(t, err, want)
	}
}

func TestPoll_LedgerRejectsItsNumbers(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		db := newDatabase(w)
		w.start(cursors(10), db.handler(), options{})
		w.await("the partition fails", func() bool { return len(w.logged("handler failed")) > 0 })

		require.Contains(t, w.logged("handler failed")[0].ContextMap()["error"], "unique index on the ID")
		require.Empty(t, db.effects())
	})
}

func TestPoll_LagGetsCursor(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var asked atomic.Value
		var o options
		o.Lag = func(_ context.Context, _ string, after tenure.Position) (int64, error) {
			asked.Store(after)
			return 0, nil
		}

		w.start(cursors(30), w.each(failsAt(tenure.RetryAfter(time.Hour, errBroken), 13)), o)
		pass(2 * time.Minute)
		require.Equal(t, atCursor(10), asked.Load())
	})
}

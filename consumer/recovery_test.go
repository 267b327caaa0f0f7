package consumer_test

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/groups"
)

// bulkAPI is a dependency that takes batches of up to 100 events. It needs 200 ms for one, and 10 ms to refuse one.
type bulkAPI struct {
	*world

	err               error
	refused, accepted atomic.Int64
}

func (api *bulkAPI) handler(refuses func([]event) bool) handler {
	return consumer.Batch(100, 5*time.Millisecond, func(ctx context.Context, events []event) error {
		assert.True(api.t, slices.IsSortedFunc(events, func(a, b event) int { return int(a.Value - b.Value) }))

		if refuses(events) {
			api.refused.Add(1)
			pass(10 * time.Millisecond)
			return api.err
		}

		pass(200 * time.Millisecond)
		api.accepted.Add(1)
		return api.record(ctx, events)
	})
}

// withEachError runs a test for each error, with and without concurrency.
func withEachError(t *testing.T, errs map[string]error, test func(t *testing.T, api *bulkAPI, o options)) {
	t.Helper()
	t.Parallel()

	for name, err := range errs {
		for _, calls := range []int{1, 4} {
			subtest(t, fmt.Sprintf("%s/%d calls", name, calls), func(t *testing.T, w *world) {
				test(t, &bulkAPI{world: w, err: err}, options{Concurrency: calls})
			})
		}
	}
}

// splittingErrors returns the errors after which even a batch of one key is split in the end.
func splittingErrors() map[string]error {
	return map[string]error{"unmarked": errBroken, "Transient": tenure.Transient(errBroken)}
}

func retriedErrors() map[string]error {
	errs := splittingErrors()
	errs["RetryAfter"] = tenure.RetryAfter(2*time.Second, errBroken)

	return errs
}

func has(events []event, n int64) bool {
	return slices.ContainsFunc(events, func(e event) bool { return e.Value == n })
}

// named returns the event that partition 0 reports as failing, or nil.
func (w *world) named(records *groups.Store) *int64 {
	return w.snapshot(records).Failures["0"].SequenceNumber
}

func TestBatch_GrowsAgainAfterOutage(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.
	t.Parallel()

	for _, outage := range []time.Duration{2 * time.Second, 10 * time.Minute} {
		t.Run(outage.String(), func(t *testing.T) {
			withEachError(t, retriedErrors(), func(t *testing.T, api *bulkAPI, o options) {
				ends := time.Now().Add(outage)
				api.start(backlog(2000, keys(2000)), api.handler(func([]event) bool { return time.Now().Before(ends) }), o)

				api.awaitHandled(2000)
				t.Log(api.accepted.Load(), "requests after the outage")
				require.Less(t, api.accepted.Load(), int64(100))
			})
		})
	}
}

// Each event takes 15 ms, and the statement timeout is 1 s.
func TestBatch_ShrinksUntilItFits(t *testing.T) {
	withEachError(t, splittingErrors(), func(t *testing.T, api *bulkAPI, o options) {
		api.start(backlog(2000, keys(2000)), api.handler(func(all []event) bool { return len(all) > 66 }), o)

		api.awaitHandled(2000)
		require.ElementsMatch(t, upTo(2000), api.handled())
	})
}

func TestBatch_NamesOnlyEventThatHasFailedAlone(t *testing.T) {
	withEachError(t, splittingErrors(), func(t *testing.T, api *bulkAPI, o options) {
		api.start(backlog(200, keys(200)), api.handler(func(all []event) bool { return has(all, 60) }), o)

		// Whichever event is named first, an operator may skip it.
		records := api.operator()
		api.await("an event is named", func() bool { return api.named(records) != nil })
		require.Equal(t, new(int64(60)), api.named(records))

		// The good events of its batch are not held back.
		api.awaitHandled(map[int]int{1: 60, 4: 199}[o.Concurrency])
	})
}

// Smaller batches would only need more of the requests that the limit allows.
func TestBatch_StaysWholeUnderRateLimit(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		api := &bulkAPI{world: w, err: tenure.RetryAfter(2*time.Second, errBroken)}

		var last time.Time
		w.start(backlog(2000), api.handler(func([]event) bool {
			if time.Since(last) < 20*time.Second {
				return true
			}

			last = time.Now()
			return false
		}), options{})

		// The partition is shown as waiting, but no event is to blame.
		pass(15 * time.Second)
		failure := w.snapshot(w.operator()).Failures["0"]
		require.NotZero(t, failure.Count)
		require.Nil(t, failure.SequenceNumber)

		w.awaitHandled(2000)
		require.LessOrEqual(t, api.accepted.Load(), int64(21))
	})
}

func TestOutage_IsProbedWithoutLoad(t *testing.T) {
	t.Parallel()

	for name, test := range map[string]struct {
		options   options
		keys      int64
		perMinute int64
	}{
		"one call":      {options{}, 5, 10},
		"a short delay": {options{RetryDelay: 10 * time.Millisecond}, 5, 10},
		"5 keys":        {options{Concurrency: 16}, 5, 10},
		"20 keys":       {options{Concurrency: 16}, 20, 21},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			var isDown atomic.Bool
			var failed atomic.Int64
			isDown.Store(true)

			w.start(backlog(100, keys(test.keys)), w.each(func(int64) error {
				if !isDown.Load() {
					return nil
				}

				failed.Add(1)
				return errBroken
			}), test.options)

			// The keys back off.
			pass(5 * time.Minute)
			failed.Store(0)
			pass(10 * time.Minute)
			require.LessOrEqual(t, failed.Load(), 10*test.perMinute)

			// All of them notice the end within one probe, and that is no longer than 8 s away.
			isDown.Store(false)
			require.LessOrEqual(t, w.awaitHandled(100), 8200*time.Millisecond)
		})
	}
}

func TestOutage_DoesNotUseAttemptsSooner(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		ends := time.Now().Add(40 * time.Second)
		w.start(backlog(1000, keys(20)), w.each(func(int64) error {
			if pass(10 * time.Millisecond); time.Now().Before(ends) {
				return errBroken
			}

			return nil
		}), options{Concurrency: 16, SkipAfter: 3})

		pass(3 * time.Minute)
		require.LessOrEqual(t, len(w.skipped()), 1)
	})
}

// So many bad events look like an outage, in which only the oldest uses attempts.
func TestOutage_OldestEventDoesNotWaitForAllOthers(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.start(backlog(1000, keys(1000)), w.each(alwaysFails), options{Concurrency: 4, SkipAfter: 3})

		pass(3 * time.Minute)
		require.Contains(t, w.skipped(), int64(0))
	})
}

// Key a has an event that is retried forever, which in a quiet partition looks like an outage.
func TestFailingKey_DoesNotBlockSkipOfAnother(t *testing.T) {
	t.Parallel()

	for name, test := range map[string]struct {
		err       error
		skipAfter int
	}{
		"it is never skipped": {tenure.Permanent(errBroken), 0},
		"its OnSkip fails":    {errBroken, 3},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			// Ten minutes later, key b gets a bad event, and then good ones.
			quiet := &timetable{began: time.Now(), arrivals: []arrival{{0, "a"}}}
			for n := range 11 {
				quiet.arrivals = append(quiet.arrivals, arrival{time.Duration(10+n) * time.Minute, "b"})
			}

			h := w.each(func(n int64) error { return map[int64]error{0: errBroken, 1: test.err}[n] })
			h = h.OnSkip(func(_ context.Context, e event, _ error) error { return failsAt(errBroken, 0)(e.Value) })
			w.start(quiet.stream(), h, options{Concurrency: 4, SkipAfter: test.skipAfter})

			w.awaitHandled(10)
			require.Equal(t, []int64{1}, w.skipped())
		})
	}
}

// One small event is failing, and an event of another key is larger than the partition's share.
func TestFailingKey_OthersContinueAfterLargeEvent(t *testing.T) {
	simulate(t, func(_ *testing.T, w *world) {
		began := time.Now()
		s := consumer.Poll(onePartition(), time.Second, func(_ context.Context, _ string, at tenure.Position) (page, error) {
			n := at.SequenceNumber() + 1
			if n >= 20 || time.Since(began) < time.Duration(n)*10*time.Second {
				return page{}, nil
			}

			e := event{Value: n, Position: tenure.At(n), Key: strconv.FormatInt(n, 10), Size: 100}
			if n == 5 {
				e.Size = 900 << 10
			}

			return page{Events: []event{e}}, nil
		})

		w.start(s, w.each(failsAt(errBroken, 0)), options{Concurrency: 4, BufferBytes: 640 << 10})
		w.awaitHandled(19)
	})
}

// One tenant has a burst of 5,000 events, which take 50 ms each. 100 events of other tenants follow.
func TestSlowKey_HoldsBackNoOther(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		tenants := func(e *event) { e.Key = strconv.FormatInt(max(0, e.Value-4999), 10) }
		w.start(backlog(5100, tenants), w.each(takes(50*time.Millisecond)), options{Concurrency: 16})

		took := w.await("the last event is handled", func() bool { return slices.Contains(w.handled(), 5099) })
		require.Less(t, took, 2*time.Second)

		w.awaitHandled(5100)
		require.Empty(t, w.logged(allKeysWait))
	})
}

// 15 slow keys leave one of 16 calls idle, and their shares leave little of ReadAhead.
func TestSlowKey_LeavesLastCallToOthers(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		lastIsOther := func(e *event) { e.Key = strconv.FormatInt(e.Value%15+e.Value/5000*100, 10) }
		w.start(backlog(5001, lastIsOther, func(*event) { pass(100 * time.Microsecond) }), w.each(takes(time.Second)),
			options{Concurrency: 16})

		took := w.await("the last event is handled", func() bool { return slices.Contains(w.handled(), 5000) })
		require.Less(t, took, 10*time.Second)
		require.Empty(t, w.logged(allKeysWait))
	})
}

func TestSlowKey_ReportOutlastsSingleFailures(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// Every 50th event has no key, and fails once.
		s := backlog(1e6, func(e *event) { e.Key = map[bool]string{true: "slow"}[e.Value%50 != 0] })

		var failed sync.Map
		w.start(s, w.each(func(n int64) error {
			pass(100 * time.Millisecond)
			if _, isRetry := failed.LoadOrStore(n, true); n%50 == 0 && !isRetry {
				return tenure.Transient(errBroken)
			}

			return nil
		}), options{Concurrency: 4, BufferBytes: 4 << 20})

		pass(5 * time.Minute)
		require.Len(t, w.logged(allKeysWait), 1)
	})
}

func TestSlowKey_LimitIsPublished(t *testing.T) {
	t.Parallel()

	// Half of the events belong to key "0", so each of the others adds a range to the checkpoint's list.
	hot := func(e *event) { e.Key = strconv.FormatInt(e.Value%2*e.Value, 10) }

	for limit, bufferBytes := range map[groups.Limit]int64{groups.LimitSkew: 0, groups.LimitBufferBytes: 1 << 20} {
		subtest(t, string(limit), func(t *testing.T, w *world) {
			o := options{Concurrency: 16, BufferBytes: bufferBytes}
			w.start(backlog(12_000, hot), w.each(takes(50*time.Millisecond)), o)
			pass(90 * time.Second)

			// The list has stopped growing, and the key is named once. Nothing has failed.
			records := w.operator()
			condition := w.snapshot(records).Failures["0"]
			require.Equal(t, limit, condition.Limit)
			require.Equal(t, "0", condition.Key)
			require.Zero(t, condition.Count)
			require.Less(t, len(w.checkpoint().Ahead), 20<<10)
			require.Len(t, w.logged(allKeysWait), 1)

			// The report ends with the backlog.
			w.awaitHandled(12_000)
			pass(2 * time.Second)
			require.Empty(t, w.snapshot(records).Failures)
		})
	}
}

// One webhook never responds.
func TestStallLimit_CancelsNoOtherCall(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		o := options{Concurrency: 16, StallLimit: 3 * time.Second}

		w.start(backlog(500, keys(500)), consumer.Each(func(ctx context.Context, e event) error {
			deadline, _ := ctx.Deadline()
			assert.Equal(t, o.StallLimit, time.Until(deadline))

			if e.Value == 0 {
				<-ctx.Done()
				return ctx.Err()
			}

			pass(700 * time.Millisecond)
			assert.NoError(t, ctx.Err()) //nolint:testifylint // require must not be called outside the test's goroutine.
			return w.record(ctx, []event{e})
		}), o)

		require.Less(t, w.awaitHandled(499), 25*time.Second)
		require.Equal(t, new(int64(0)), w.named(w.operator()))
	})
}

// The machine is suspended during a call. No timer has noticed that yet when the call looks at its context (G2).
func TestStallLimit_ContextReadsTrustClock(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var suspended atomic.Int64
		now := w.clock
		w.clock = func() time.Duration { return now() + time.Duration(suspended.Load()) }

		results := make(chan error, 10)
		w.start(backlog(1), consumer.Each(func(ctx context.Context, _ event) error {
			suspended.Store(int64(time.Hour))
			results <- ctx.Err()
			return nil
		}), options{StallLimit: time.Minute})

		require.ErrorIs(t, <-results, context.Canceled)
	})
}

// An event hangs in a library that takes no context.
func TestStallLimit_RestartsAddUpToSkip(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		killed := make(chan struct{})
		defer close(killed)

		h := w.each(func(n int64) error {
			if n == 5 {
				<-killed
			}

			return nil
		})
		o := options{SkipAfter: 3, StallLimit: 2 * time.Second}

		// Each process fails its liveness probe, and is replaced.
		for range 3 {
			p := w.start(backlog(20), h, o)
			took := w.await("the process is not alive", func() bool { return p.Alive(w.ctx) != nil })
			require.Greater(t, took, time.Minute)
			p.crash()
		}

		p := w.start(backlog(20), h, o)
		w.awaitHandled(19)
		require.Equal(t, []int64{5}, w.skipped())
		require.NoError(t, p.Alive(w.ctx))
	})
}

func TestStallLimit_AppliesToOnSkipSeparately(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The call uses nearly all of its time. The first OnSkip uses all of its own, so its nil does not count.
		var calls atomic.Int64
		h := w.each(func(int64) error {
			pass(9 * time.Second)
			return tenure.Permanent(errBroken)
		}).OnSkip(func(ctx context.Context, _ event, _ error) error {
			if calls.Add(1) == 1 {
				<-ctx.Done()
				return nil
			}

			pass(9 * time.Second)
			return ctx.Err()
		})
		w.start(backlog(1), h, options{StallLimit: 10 * time.Second})

		w.await("the event is covered", func() bool { return w.checkpoint().SequenceNumber == 0 })
		require.EqualValues(t, 2, calls.Load())
		require.Empty(t, w.logged("handler failed"))
	})
}

func TestAlive_FailsWhileReaderIgnoresItsContext(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		freed := make(chan struct{})
		free := sync.OnceFunc(func() { close(freed) })
		defer free()

		deaf := stream{open: func(ctx context.Context, partition string, after tenure.Position) (reader, error) {
			<-freed
			return backlog(5).open(ctx, partition, after)
		}}
		p := w.start(withBounds(deaf, "", 4), w.each(nil), options{})

		// The reader is blocked although there are events, so it is canceled. No other can replace it.
		w.await("the process is not alive", func() bool { return p.Alive(w.ctx) != nil })
		require.ErrorContains(t, p.Alive(w.ctx), "a reader of the stream is still running")

		free()
		w.awaitHandled(5)
		require.NoError(t, p.Alive(w.ctx))
	})
}

func TestEvent_AttemptCountsAcrossMoves(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		attempts := make(chan int, 10)
		var calls atomic.Int64
		h := consumer.Each(func(_ context.Context, e event) error {
			attempts <- e.Attempt
			if calls.Add(1) == 2 {
				return tenure.Transient(errBroken)
			}

			return errBroken
		}).OnSkip(func(_ context.Context, e event, _ error) error {
			attempts <- e.Attempt
			return nil
		})

		// The second call fails with a transient error, which is no attempt.
		first := w.start(backlog(1), h, options{SkipAfter: 3})
		require.Equal(t, []int{1, 2, 2}, []int{<-attempts, <-attempts, <-attempts})
		require.NoError(t, first.stop())

		// The next owner makes the last attempt, and OnSkip gets its number too.
		w.start(backlog(1), h, options{SkipAfter: 3})
		require.Equal(t, []int{3, 3}, []int{<-attempts, <-attempts})
	})
}

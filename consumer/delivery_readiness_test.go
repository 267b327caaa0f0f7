package consumer_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/semaphore"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/consumertest"
)

func (w *world) awaitReady(p *process) time.Duration {
	w.t.Helper()
	return w.await("the process is ready", func() bool { return p.Ready() == nil })
}

func (w *world) requireNeverReady(p *process) {
	w.t.Helper()

	for range 300 {
		pass(time.Second)
		require.Error(w.t, p.Ready())
	}
}

func polling(fetch func() error) consumer.Stream[int64] {
	return consumer.Poll(onePartition(), time.Second, func(context.Context, string, tenure.Position) (page, error) {
		return page{}, fetch()
	})
}

// trickle returns a stream that is empty at first, and then has an event every two seconds.
func trickle() consumer.Stream[int64] {
	events := &timetable{began: time.Now()}
	for n := range 1000 {
		events.arrivals = append(events.arrivals, arrival{at: time.Duration(n+1) * 2 * time.Second})
	}

	return events.stream()
}

// fillingUp states bounds that are empty at first, and gain an event every second.
func fillingUp(s consumer.Stream[int64]) stating {
	began := time.Now()

	return stating{s, func(source *consumer.Source) {
		source.Bounds = func(context.Context, string) (consumer.Bounds, error) {
			last := int64(time.Since(began)/time.Second) - 1
			return consumer.Bounds{Earliest: tenure.Earliest(), Latest: tenure.At(last)}, nil
		}
	}}
}

func TestReady_NotIfNothingCanBeProcessed(t *testing.T) {
	t.Parallel()

	failsAfter := func(took time.Duration) error {
		pass(took)
		return errBroken
	}

	oneIdle := stream{ids: []string{"0", "1"}}
	oneIdle.open = func(ctx context.Context, id string, at tenure.Position) (reader, error) {
		return backlog(map[string]int64{"0": 50}[id]).open(ctx, id, at)
	}

	for name, start := range map[string]func(w *world) *process{
		"one partition is idle": func(w *world) *process {
			return w.start(oneIdle, w.each(alwaysFails), options{})
		},
		"calls time out": func(w *world) *process {
			return w.start(backlog(50), w.each(func(int64) error { return failsAfter(40 * time.Second) }), options{})
		},
		"batches wait": func(w *world) *process {
			h := consumer.Batch(100, 40*time.Second, func(context.Context, []event) error { return errBroken })
			return w.start(backlog(50), h, options{})
		},
		"fetches time out": func(w *world) *process {
			return w.start(polling(func() error { return failsAfter(10 * time.Second) }), w.each(nil), options{})
		},
		"the reader hangs before a backlog": func(w *world) *process {
			return w.start(withBounds(backlog(0), "", 49), w.each(nil), options{})
		},
		"the reader hangs after a handover": func(w *world) *process {
			return w.start(fillingUp(backlog(0)), w.each(nil), options{})
		},
		"nothing can be decoded": func(w *world) *process {
			return w.start(backlog(50, func(e *event) { e.Err = errBroken }), w.each(nil), options{})
		},
		"it is idle at first": func(w *world) *process {
			return w.start(trickle(), w.each(alwaysFails), options{})
		},
		"it is idle between skips": func(w *world) *process {
			return w.start(trickle(), w.each(alwaysFails), options{SkipAfter: 1})
		},
	} {
		subtest(t, name, func(_ *testing.T, w *world) { w.requireNeverReady(start(w)) })
	}
}

func TestReady_IfThereIsNothingToDo(t *testing.T) {
	t.Parallel()

	startsInOpen := stating{withBounds(pages(), "", 49), func(source *consumer.Source) {
		source.Start = func(string) consumer.Start { return consumer.StartInOpen }
	}}

	for name, test := range map[string]struct {
		stream consumer.Stream[int64]
		after  time.Duration
	}{
		"a poll finds nothing":        {polling(func() error { return nil }), 5 * time.Second},
		"the position is at the end":  {withBounds(backlog(0), "", -1), 5 * time.Second},
		"a read waits":                {backlog(0), 30 * time.Second},
		"it waits without a position": {startsInOpen, 30 * time.Second},
		"the only event is skipped":   {backlog(1), 30 * time.Second},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			p := w.start(test.stream, w.each(alwaysFails), options{SkipAfter: 1})
			require.InDelta(t, test.after.Seconds(), w.awaitReady(p).Seconds(), 1)
		})
	}
}

func TestReady_IfIdleSourceIsThrottled(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The source refuses every third poll.
		var polls atomic.Int64
		p := w.start(polling(func() error {
			if polls.Add(1)%3 == 0 {
				return tenure.RetryAfter(2*time.Second, errBroken)
			}

			return nil
		}), w.each(nil), options{})

		require.Less(t, w.awaitReady(p), 10*time.Second)
	})
}

func TestReady_IfAllKeysAreDelayed(t *testing.T) {
	t.Parallel()

	for _, delay := range []time.Duration{time.Second, time.Hour} {
		subtest(t, delay.String(), func(t *testing.T, w *world) {
			later := w.each(func(int64) error { return tenure.RetryAfter(delay, errBroken) })

			// So is the successor, which inherits the delays.
			for range 2 {
				p := w.start(backlog(20, keys(4)), later, options{Concurrency: 4})
				require.Less(t, w.awaitReady(p), 6*time.Second)
				require.NoError(t, p.stop())
			}
		})
	}
}

func TestReady_PoisonEventBlocksNoRollout(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The old version has worked, and is now blocked.
		old := w.start(backlog(10), w.each(failsAt(errBroken, 5)), options{})
		w.await("the partition is blocked", func() bool { return len(w.logged("event failed")) >= 3 })
		require.NoError(t, old.stop())

		// Its successors fail on the same event, and pass that on.
		for range 2 {
			next := w.start(backlog(10), w.each(failsAt(errBroken, 5)), options{})
			require.Less(t, w.awaitReady(next), 6*time.Second)
			require.NoError(t, next.stop())
		}

		// Once a fix has got past the event, a broken version has no excuse.
		fixed := w.start(backlog(10), w.each(nil), options{})
		w.awaitHandled(10)
		require.NoError(t, fixed.stop())

		w.requireNeverReady(w.start(backlog(20), w.each(alwaysFails), options{}))
	})
}

func TestReady_PendingRetryExcusesNoSuccessor(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The old version hands over while one event waits for its first retry.
		old := w.start(backlog(10), w.each(failsAt(errBroken, 5)), options{})
		w.await("the event has failed", func() bool { return len(w.logged("event failed")) > 0 })
		require.NoError(t, old.stop())

		w.requireNeverReady(w.start(backlog(10), w.each(alwaysFails), options{}))
	})
}

func TestReady_BrokenProcessesDoNotExcuseEachOther(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		for range 2 {
			p := w.start(backlog(10), w.each(alwaysFails), options{SkipAfter: 1000})
			w.requireNeverReady(p)
			require.NoError(t, p.stop())
		}
	})
}

func TestReady_OutlastsOutage(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var isDown atomic.Bool
		p := w.start(polling(func() error {
			if isDown.Load() {
				return errBroken
			}

			return nil
		}), w.each(nil), options{})
		w.awaitReady(p)

		isDown.Store(true)
		pass(10 * time.Minute)
		require.NoError(t, p.Ready())
		require.NoError(t, p.Alive(w.ctx))
	})
}

func TestReady_IfBoundsQueueForQuota(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The client sends one query a second. If all 40 quiet partitions queue for that, some time out.
		quota := semaphore.NewWeighted(1)
		quiet := stating{consumertest.NewStream[int64](group, 40), func(source *consumer.Source) {
			source.Bounds = func(ctx context.Context, _ string) (consumer.Bounds, error) {
				if err := quota.Acquire(ctx, 1); err != nil {
					return consumer.Bounds{}, err
				}

				time.AfterFunc(time.Second, func() { quota.Release(1) })
				return consumer.Bounds{Earliest: tenure.Earliest(), Latest: tenure.Earliest()}, nil
			}
			source.Lag = func(context.Context, string, tenure.Position) (int64, error) { return 0, nil }
		}}

		// Those that have had their turn leave room for the others.
		p := w.start(quiet, w.each(nil), options{})
		pass(4 * time.Minute)
		require.NoError(t, p.Ready())
	})
}

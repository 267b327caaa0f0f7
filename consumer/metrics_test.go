package consumer_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/integration/testkit"
)

const lagSeconds = `tenure_partition_lag_seconds{group="local/orders/billing",partition="0"}`

func (p *process) requireOutcomes(t *testing.T, want map[string]float64) {
	t.Helper()
	for outcome, events := range want {
		require.InDelta(t, events, p.counter(t, "tenure_events_handled_total", outcome), 0, outcome)
	}
}

// publishedEachSecond gives event n the time n seconds after first.
func publishedEachSecond(first time.Time) func(*event) {
	return func(e *event) { e.Time = first.Add(time.Duration(e.Value) * time.Second) }
}

func TestMetrics_CountEventsAndCalls(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		p := w.start(backlog(10), w.each(failsAt(errBroken, 4)), options{SkipAfter: 3})
		pass(time.Minute)

		p.requireOutcomes(t, map[string]float64{"succeeded": 9, "failed": 3, "skipped": 1})

		const calls = `tenure_handler_call_duration_seconds{group="local/orders/billing"}`
		require.Equal(t, 12, testkit.ReadMetrics(t, p.Metrics())[calls])
	})
}

func TestMetrics_CountEachAcknowledgementOnce(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		p := w.start(backlog(10), consumer.Loop(time.Minute, func(ctx context.Context, r *consumer.Receiver[int64]) error {
			for {
				events, err := r.Receive(ctx, 1)
				if err != nil {
					return err
				}

				if e := events[0]; e.Value == 4 {
					e.Nack(tenure.Permanent(errBroken))
				} else {
					e.Ack()
					e.Ack()
				}

				r.AckAll()
			}
		}), options{})
		pass(time.Minute)

		p.requireOutcomes(t, map[string]float64{"succeeded": 9, "failed": 1, "skipped": 1})
	})
}

func TestLagSeconds_IsAgeOfOldestUnhandledEvent(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// Event 4 fails, and those of the other keys pass it.
		events := backlog(10, keys(10), publishedEachSecond(time.Now().Add(-time.Hour)))
		p := w.start(events, w.each(failsAt(errBroken, 4)), options{Concurrency: 4})
		pass(100 * time.Second)

		const age = 3600 - 4 + 100
		require.Equal(t, age, testkit.ReadMetrics(t, p.Metrics())[lagSeconds])

		// The command gets that figure too, although the stream cannot count its events.
		published := w.snapshot(w.operator()).LagOf("0")
		require.InDelta(t, age, *published.Seconds, 31)
		require.Negative(t, published.Events)
	})
}

func TestLagSeconds_IsZeroWithoutWritesAfterCatchingUp(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		p := w.start(backlog(10, publishedEachSecond(time.Now().Add(-time.Hour))), w.each(nil), options{})
		pass(2 * time.Minute)
		_, before := w.List("/")

		pass(10 * time.Minute)
		require.Subset(t, testkit.ReadMetrics(t, p.Metrics()), map[string]int{lagSeconds: 0})

		_, after := w.List("/")
		require.Equal(t, before, after)
	})
}

func TestLagSeconds_IsAbsentWithoutTimes(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		p := w.start(backlog(10), w.each(alwaysFails), options{})
		pass(time.Minute)

		require.NotContains(t, testkit.ReadMetrics(t, p.Metrics()), lagSeconds)
	})
}

func TestLagSeconds_OfLoopOmitsIdleTime(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// An event arrives every 10 minutes, and is flushed after 2.
		events, arrival := steady(10*time.Minute, func(e *event) { e.Time = time.Now() })
		p := w.start(events, consumer.Loop(time.Hour, func(ctx context.Context, r *consumer.Receiver[int64]) error {
			for {
				if _, err := r.Receive(ctx, 1); err != nil {
					return err
				}

				pass(2 * time.Minute)
				r.AckAll()
			}
		}), options{})

		pass(time.Until(arrival(1)) + time.Minute)
		require.Equal(t, 60, testkit.ReadMetrics(t, p.Metrics())[lagSeconds])

		pass(2 * time.Minute)
		require.Subset(t, testkit.ReadMetrics(t, p.Metrics()), map[string]int{lagSeconds: 0})
	})
}

// The partition has caught up, and then the stream refuses all requests. Any number of events may be waiting.
func TestLagSeconds_IsAbsentWhileStreamIsThrottled(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var isThrottled atomic.Bool
		s := consumer.Poll(onePartition(), time.Second, func(_ context.Context, _ string, at tenure.Position) (page, error) {
			switch {
			case isThrottled.Load():
				return page{}, tenure.RetryAfter(10*time.Second, errBroken)
			case at.SequenceNumber() < 0:
				return page{Events: []event{{Position: tenure.At(0), Time: time.Now()}}}, nil
			}

			return page{}, nil
		})

		p := w.start(s, w.each(nil), options{})
		pass(time.Minute)

		isThrottled.Store(true)
		pass(10 * time.Minute)
		require.NotContains(t, testkit.ReadMetrics(t, p.Metrics()), lagSeconds)

		isThrottled.Store(false)
		pass(time.Minute)
		require.Subset(t, testkit.ReadMetrics(t, p.Metrics()), map[string]int{lagSeconds: 0})
	})
}

// The database goes down. The first run fails at an event, and the later ones while they load their snapshot.
func TestLagSeconds_GrowsWhileRunsFailBeforeReading(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var isDown atomic.Bool
		p := w.start(backlog(10, publishedEachSecond(time.Now())), consumer.Loop(time.Minute,
			func(ctx context.Context, r *receiver) error {
				if !isDown.Swap(true) {
					_, _ = r.Receive(ctx, 1)
				}

				return errBroken
			}), options{})

		pass(30 * time.Minute)
		require.Equal(t, 30*60, testkit.ReadMetrics(t, p.Metrics())[lagSeconds])
	})
}

func TestStandstill_IsNotHiddenByDelayOfOneKey(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var isDown atomic.Bool
		s, _ := steady(time.Second, keys(20))
		p := w.start(withBounds(s, "g", 1e6), w.each(func(n int64) error {
			switch {
			case n == 5:
				return tenure.RetryAfter(24*time.Hour, errors.New("too many requests"))
			case isDown.Load():
				return errBroken
			}

			return nil
		}), options{Concurrency: 8})

		// One merchant has asked for a delay of a day.
		pass(10 * time.Minute)
		require.Zero(t, p.gauge(t, "tenure_standstill_seconds"))

		// The database goes down. The monitor would excuse a partition whose record has a RetryAt.
		isDown.Store(true)
		pass(30 * time.Minute)
		require.Greater(t, p.gauge(t, "tenure_standstill_seconds"), 1700.0)
		require.Zero(t, w.report().RetryAt)

		// It is back, and only the delay remains.
		isDown.Store(false)
		pass(5 * time.Minute)
		require.Zero(t, p.gauge(t, "tenure_standstill_seconds"))
		w.requireBlamed(5, "too many requests")
	})
}

func TestStandstill_CountsRetryThatHangsAfterDelay(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var hasAsked atomic.Bool
		p := w.start(newTopic("g", 0, 99), consumer.Each(func(ctx context.Context, _ event) error {
			if !hasAsked.Swap(true) {
				return tenure.RetryAfter(time.Second, errBroken)
			}

			<-ctx.Done()
			return ctx.Err()
		}), options{})

		pass(30 * time.Minute)
		require.Greater(t, p.gauge(t, "tenure_standstill_seconds"), 1700.0)
	})
}

package consumer_test

import (
	"context"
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

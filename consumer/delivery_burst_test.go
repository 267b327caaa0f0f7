package consumer_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin/edit"
)

// allowSkips is "tenure partition retry --allow-skips".
func (w *world) allowSkips(count int) {
	w.t.Helper()
	w.edit(func(since *groups.Snapshot, r edit.Request) (tenure.Checkpoint, error) {
		c, isEdited := edit.Retry(since, r, count)
		require.True(w.t, isEdited)

		return c, nil
	})
}

// requireStopsAt checks that the partition stays at its limit, with that many events skipped.
func (w *world) requireStopsAt(event int64, skipped int) {
	w.t.Helper()
	pass(10 * time.Minute)

	w.requireBlamed(event, groups.SkipLimitRemedy)
	require.Len(w.t, w.skipped(), skipped)
}

// rejectBursts accepts only the events 0 and 41.
func rejectBursts(n int64) error {
	if n == 0 || n == 41 {
		return nil
	}

	return errRejected
}

// settleEach returns a Loop that acknowledges or rejects each event immediately, after it has called prepare.
func settleEach(prepare func(*consumer.Receiver[int64]) error, work func(int64) error) handler {
	return consumer.Loop(time.Minute, func(ctx context.Context, r *consumer.Receiver[int64]) error {
		if err := prepare(r); err != nil {
			return err
		}

		for {
			events, err := r.Receive(ctx, 100)
			if err != nil {
				return err
			}

			for _, e := range events {
				if err := work(e.Value); err != nil {
					e.Nack(err)
				} else {
					e.Ack()
				}
			}
		}
	})
}

func withoutSnapshot(*consumer.Receiver[int64]) error { return nil }

func fromEmptySnapshot(r *consumer.Receiver[int64]) error { return r.StartAfter(tenure.At(-1)) }

func TestAllowSkips_EndsAtItsCountOrFirstSuccess(t *testing.T) {
	t.Parallel()

	batch := consumer.Batch(20, 0, func(_ context.Context, events []event) error {
		if slices.ContainsFunc(events, func(e event) bool { return rejectBursts(e.Value) != nil }) {
			return errRejected
		}

		return nil
	})

	for name, h := range map[string]handler{
		"Each":       consumer.Each(func(_ context.Context, e event) error { return rejectBursts(e.Value) }),
		"Batch":      batch,
		"Loop":       settleEach(withoutSnapshot, rejectBursts),
		"StartAfter": settleEach(fromEmptySnapshot, rejectBursts),
	} {
		subtest(t, name, func(_ *testing.T, w *world) {
			w.start(newTopic("g", 0, 99), h, options{})
			w.requireStopsAt(11, 10)

			// The allowance is shorter than the burst.
			w.allowSkips(5)
			w.requireStopsAt(16, 15)

			// Event 41 ends this one, so the next burst stops after ten.
			w.allowSkips(1000)
			w.requireStopsAt(52, 50)
		})
	}
}

func TestAllowSkips_SurvivesMove(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		first := w.start(backlog(15), w.each(rejectBursts), options{})
		w.requireStopsAt(11, 10)

		// The first owner uses a part of the allowance.
		w.allowSkips(20)
		w.requireCheckpoint(14)
		require.NoError(t, first.stop())

		w.start(backlog(40), w.each(rejectBursts), options{})
		w.requireStopsAt(31, 30)
	})
}

// The report decides what "tenure doctor" advises. Without the remedy, that is "event skip", which calls no OnSkip.
func TestAllowSkips_IsAdvisedWithConcurrency(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		rejectBurst := func(n int64) error {
			if n >= 1 && n <= 1000 {
				return errRejected
			}

			return nil
		}

		stream := newTopic("g", 0, 1000)
		w.start(stream, w.each(rejectBurst).OnSkip(deadLetterIn(10*time.Millisecond)), options{Concurrency: 4})

		// Each good event that arrives lets ten more of the burst through.
		for last := int64(1001); last <= 1060; last++ {
			pass(2 * time.Second)
			stream.set("g", 0, last)

			if report := w.report(); report.SequenceNumber != nil {
				require.Contains(t, report.Error, groups.SkipLimitRemedy)
			}
		}
	})
}

package consumer_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
)

// startOpened starts a consumer, waits until it has handled two events, and returns the partition that its stream got.
func (w *world) startOpened() (*process, *consumer.Partition) {
	w.t.Helper()

	s := &recordingStream{stream: backlog(2)}
	p := w.start(s, consumer.Batch(1, 0, w.record), options{})
	w.awaitHandled(2)
	return p, s.opened
}

type recordingStream struct {
	stream

	opened *consumer.Partition
}

func (s *recordingStream) Open(
	ctx context.Context, p *consumer.Partition, after tenure.Position,
) (consumer.Reader[int64], error) {
	s.opened = p
	return s.stream.Open(ctx, p, after)
}

func TestPartition_LoggerNamesOwnership(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		_, partition := w.startOpened()

		partition.Logger().Info("from the stream")
		want := map[string]any{"group": group.String(), "owner": "p1", "partition": "0"}
		require.Equal(t, want, w.logged("from the stream")[0].ContextMap())
	})
}

func TestPartition_CountDuplicates(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		p, partition := w.startOpened()

		partition.CountDuplicates(3)
		partition.CountDuplicates(-1)
		partition.CountDuplicates(4)
		require.InDelta(t, 7, p.counter(t, "tenure_events_duplicate_total", group.String()), 0)
	})
}

func TestPartition_FailConsumerDrainsAndEndsRun(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		p, partition := w.startOpened()
		require.NoError(t, p.Alive(t.Context()))

		copied := *partition
		copied.FailConsumer(errBroken)
		<-p.ended

		require.ErrorIs(t, p.err, errBroken)
		require.ErrorIs(t, p.Alive(t.Context()), errBroken)
		require.EqualValues(t, 1, w.checkpoint().SequenceNumber)
	})
}

func TestPartition_FailConsumerWithNilStillFails(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		p, partition := w.startOpened()

		partition.FailConsumer(nil)
		<-p.ended
		require.ErrorContains(t, p.err, "FailConsumer was called with a nil error")
	})
}

func TestPartition_WorksWithoutConsumer(t *testing.T) {
	t.Parallel()

	partition := &consumer.Partition{ID: "0"}
	partition.Logger().Warn("discarded")
	partition.CountDuplicates(1)
	partition.FailConsumer(errBroken)
	require.False(t, partition.HasOutsideOwners())
	require.False(t, partition.WantsBatches())
}

func TestPartition_WantsBatches(t *testing.T) {
	t.Parallel()

	loop := func(w *world) handler {
		return consumer.Loop(time.Minute, func(ctx context.Context, r *consumer.Receiver[int64]) error {
			for {
				events, err := r.Receive(ctx, 1)
				if err != nil {
					return err
				}

				_ = w.record(ctx, []consumer.Event[int64]{events[0].Event})
				r.AckAll()
			}
		})
	}

	for name, test := range map[string]struct {
		handler func(*world) handler
		want    bool
	}{
		"single events":          {func(w *world) handler { return consumer.Batch(1, 0, w.record) }, false},
		"a batch with a wait":    {func(w *world) handler { return consumer.Batch(10, time.Second, w.record) }, false},
		"a batch without a wait": {func(w *world) handler { return consumer.Batch(10, 0, w.record) }, true},
		"a loop":                 {loop, true},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, w *world) {
				s := &recordingStream{stream: backlog(2)}
				w.start(s, test.handler(w), options{})
				w.awaitHandled(2)

				require.Equal(t, test.want, s.opened.WantsBatches())
			})
		})
	}
}

func TestAlive_AsksStream(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		rejected := stating{backlog(1), func(source *consumer.Source) {
			source.Alive = func(context.Context) error { return errBroken }
		}}

		p := w.start(rejected, consumer.Batch(1, 0, w.record), options{})
		require.ErrorIs(t, p.Alive(t.Context()), errBroken)
	})
}

func TestPartition_FailConsumerSkipsNoEvent(t *testing.T) {
	t.Parallel()
	for name, err := range map[string]error{"plain": errBroken, "permanent": tenure.Permanent(errBroken)} {
		subtest(t, name, func(t *testing.T, w *world) {
			misconfigured := consumer.Each(func(_ context.Context, e event) error {
				e.Partition.FailConsumer(err)
				return err
			})

			for range 4 {
				p := w.start(backlog(2), misconfigured, options{SkipAfter: 2})
				<-p.ended
				require.ErrorIs(t, p.err, errBroken)
			}
			require.Empty(t, w.skipped())

			w.start(backlog(2), consumer.Batch(1, 0, w.record), options{})
			w.awaitHandled(2)
		})
	}
}

func TestPartition_FailConsumerForgivesStall(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		misconfigured := consumer.Each(func(ctx context.Context, e event) error {
			e.Partition.FailConsumer(errBroken)
			<-ctx.Done() // It waits for the shutdown that it has asked for.
			return errBroken
		})
		o := options{SkipAfter: 2, StallLimit: 10 * time.Second}
		for range 6 {
			<-w.start(backlog(5), misconfigured, o).ended
		}
		require.Empty(t, w.skipped())
	})
}

// The dead-letter queue does not exist. The first OnSkip ends the consumer, while the second event waits for its turn.
func TestPartition_FailConsumerStopsQueuedSkip(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		var calls atomic.Int64
		h := consumer.Each(func(context.Context, event) error {
			pass(time.Second)
			return tenure.Permanent(errBroken)
		}).OnSkip(func(_ context.Context, e event, _ error) error {
			if calls.Add(1) > 1 {
				return nil
			}
			pass(time.Second)
			e.Partition.FailConsumer(errBroken)
			return errBroken
		})
		<-w.start(backlog(2, keys(2)), h, options{Concurrency: 2}).ended
		require.Empty(t, w.skipped())
	})
}

// A delay that a call requests during the drain must reach the next owner, as it does after a canceled context.
func TestPartition_FailConsumerKeepsRequestedDelay(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"cancel", "FailConsumer"} {
		subtest(t, how, func(t *testing.T, w *world) {
			begun := make(chan *consumer.Partition, 1)
			p := w.start(backlog(1), consumer.Each(func(_ context.Context, e event) error {
				begun <- e.Partition
				pass(time.Second)
				return tenure.RetryAfter(30*time.Minute, errBroken)
			}), options{})
			if partition := <-begun; how == "cancel" {
				p.cancel()
			} else {
				partition.FailConsumer(errBroken)
			}
			<-p.ended

			w.start(backlog(1), consumer.Batch(1, 0, w.record), options{})
			require.Greater(t, w.awaitHandled(1), 29*time.Minute)
		})
	}
}

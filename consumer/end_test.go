package consumer_test

import (
	"context"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/time/rate"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/consumertest"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/identity"
)

// runToEnd starts a process with a deadline of five minutes. The channel gets the result of RunToEnd.
func (w *world) runToEnd(s consumer.Stream[int64], h handler) <-chan error {
	w.t.Helper()
	return w.callRunToEnd(w.newNightly(s, h, options{}))
}

func (w *world) newNightly(s consumer.Stream[int64], h handler, o options) *consumer.Consumer {
	w.t.Helper()
	w.count++

	o.OwnerID = "p" + strconv.Itoa(w.count)
	o.Logger = w.logger
	o.Driver = &driver.Config{Lock: new(identity.Lock), Clock: w.clock}

	client, _ := w.Client()
	c, err := consumer.New(client, s, h, &o)
	require.NoError(w.t, err)

	return c
}

func (w *world) callRunToEnd(c *consumer.Consumer) <-chan error {
	ctx, cancel := context.WithTimeout(w.ctx, 5*time.Minute)
	w.t.Cleanup(cancel)

	result := make(chan error, 1)
	go func() { result <- c.RunToEnd(ctx) }()

	return result
}

func TestRunToEnd_WaitsForWholeGroup(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// Two processes share four partitions, of which only one has events.
		s := consumertest.NewStream[int64](group, 4)
		s.Append("2", upTo(30)...)
		a := w.runToEnd(s, w.each(takes(time.Second)))
		b := w.runToEnd(s, w.each(takes(time.Second)))
		require.NoError(t, <-a)
		require.Equal(t, upTo(30), w.handled())
		require.NoError(t, <-b)

		// The next run has nothing to do.
		require.NoError(t, <-w.runToEnd(s, w.each(nil)))
		require.Equal(t, upTo(30), w.handled())
	})
}

func TestRunToEnd_EndsWhileEventsKeepArriving(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := consumertest.NewStream[int64](group, 1)
		s.Append("0", upTo(10)...)

		require.NoError(t, <-w.runToEnd(s, w.each(func(n int64) error {
			s.Append("0", n+10)
			pass(time.Second)
			return nil
		})))
		require.Equal(t, upTo(10), w.handled()[:10])
	})
}

func TestRunToEnd_PassesSkippedLastEvent(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		require.NoError(t, <-w.runToEnd(withBounds(backlog(5), "a", 4), w.each(failsAt(tenure.Permanent(errBroken), 4))))
	})
}

func TestRunToEnd_PassesLastNumberThatIsNoEvent(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := pages(page{Events: []event{{Position: tenure.At(0)}}, End: tenure.At(1)})
		require.NoError(t, <-w.runToEnd(withBounds(s, "a", 1), w.each(nil)))
	})
}

func TestRunToEnd_NamesFailingPartition(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		err := <-w.runToEnd(withBounds(backlog(5), "a", 4), w.each(failsAt(errBroken, 3)))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, `["0"]`)
	})
}

func TestRunToEnd_IgnoresCheckpointOfEarlierGeneration(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.store(tenure.Checkpoint{Position: tenure.At(100).WithGeneration("a")})
		require.NoError(t, <-w.runToEnd(withBounds(backlog(20), "b", 19), w.each(takes(time.Second))))
		require.Equal(t, upTo(20), w.handled())
	})
}

func TestRunToEnd_NamesCheckpointOfEarlierGeneration(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The stream was recreated while its partition was paused. "At 100 of 19" would make no sense.
		w.store(tenure.Checkpoint{Position: tenure.At(100).WithGeneration("a")})
		require.NoError(t, admin.SetControl(w.ctx, w.operator(), group, groups.Pause, groups.Control{}, "0"))

		err := <-w.runToEnd(withBounds(backlog(20), "b", 19), w.each(nil))
		require.ErrorContains(t, err, `"0" has a checkpoint of another generation`)
	})
}

func TestRunToEnd_FailsForTruncatedPartition(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.store(tenure.Checkpoint{Position: tenure.At(100).WithGeneration("a")})
		require.ErrorAs(t, <-w.runToEnd(withBounds(backlog(5), "a", 4), w.each(nil)), new(*consumer.TruncatedError))
	})
}

func TestRunToEnd_ResolvesLatestOnlyOnce(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		memory := consumertest.NewStream[int64](group, 1)
		s := stating{memory, func(s *consumer.Source) {
			s.Start = func(string) consumer.Start { return consumer.StartAtLatest }
		}}
		require.NoError(t, <-w.runToEnd(s, w.each(nil)))

		memory.Append("0", upTo(3)...)
		require.NoError(t, <-w.runToEnd(s, w.each(nil)))
		require.Equal(t, upTo(3), w.handled())
	})
}

func TestRunToEnd_NeedsBounds(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		require.ErrorIs(t, <-w.runToEnd(backlog(5), w.each(nil)), tenure.ErrInvalidArgument)
	})
}

func TestRunToEnd_RejectsLedger(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		err := <-w.runToEnd(newTopic("a", 0, 9), newDatabase(w).handler())
		require.ErrorIs(t, err, tenure.ErrInvalidArgument)
		require.ErrorContains(t, err, "cannot prove")
	})
}

func TestRunToEnd_RejectsStartInFuture(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("a", 0, 9)
		s.start = consumer.StartInFuture
		require.ErrorIs(t, <-w.runToEnd(s, w.each(nil)), tenure.ErrInvalidArgument)

		// With a checkpoint, the start does not matter.
		w.rewrite(4)
		require.NoError(t, <-w.runToEnd(s, w.each(nil)))
	})
}

func TestRunToEnd_AtEndDoesNotJoin(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.rewrite(9)

		began := time.Now()
		require.NoError(t, <-w.runToEnd(newTopic("a", 0, 9), w.each(nil)))
		require.Less(t, time.Since(began), time.Second)
		require.Empty(t, w.logged("joined the group"))
	})
}

func TestRunToEnd_FailsIfStreamIsRecreated(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The stream is recreated right after its end was found. The new generation is longer, so its checkpoint would
		// pass the old end.
		topic := newTopic("a", 0, 9)
		s := stating{topic, func(s *consumer.Source) {
			s.Bounds = func(ctx context.Context, id string) (consumer.Bounds, error) {
				defer topic.set("b", 0, 19)

				return topic.bounds(ctx, id)
			}
		}}

		err := <-w.runToEnd(s, w.each(nil))
		require.ErrorContains(t, err, "was recreated")
		require.NotErrorIs(t, err, context.DeadlineExceeded)
	})
}

func TestRunToEnd_FailsIfBrokerIsDownAtCall(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := stating{backlog(5), func(s *consumer.Source) {
			s.Bounds = func(context.Context, string) (consumer.Bounds, error) { return consumer.Bounds{}, errBroken }
		}}

		require.ErrorIs(t, <-w.runToEnd(s, w.each(nil)), errBroken)
	})
}

func TestRunToEnd_WaitsForThrottledBounds(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The broker answers one request a second, and is asked for the ends of both partitions concurrently.
		limiter := rate.NewLimiter(1, 1)
		memory := consumertest.NewStream[int64](group, 2)
		s := stating{memory, func(s *consumer.Source) {
			s.Bounds = func(ctx context.Context, id string) (consumer.Bounds, error) {
				if !limiter.Allow() {
					return consumer.Bounds{}, tenure.RetryAfter(time.Second, errBroken)
				}

				return memory.Source().Bounds(ctx, id)
			}
		}}

		require.NoError(t, <-w.runToEnd(s, w.each(nil)))
	})
}

func TestRunToEnd_WaitsForPausedPartition(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		require.NoError(t, admin.SetControl(w.ctx, w.operator(), group, groups.Pause, groups.Control{}, "1"))
		s := consumertest.NewStream[int64](group, 2)
		s.Append("1", 0)

		require.ErrorContains(t, <-w.runToEnd(s, w.each(nil)), `1 of 2 partitions are behind: ["1"]`)
	})
}

func TestRunToEnd_WaitsForFlush(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		began := time.Now()
		onTimer := consumer.Loop(2*time.Minute, flushing(time.Minute, func(received) {}, func() {}))

		require.NoError(t, <-w.runToEnd(newTopic("a", 0, 9), onTimer))
		require.WithinRange(t, time.Now(), began.Add(time.Minute), began.Add(70*time.Second))
	})
}

func TestRunToEnd_SucceedsIfDrainReachesEnd(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The only call outlasts the deadline.
		require.NoError(t, <-w.runToEnd(newTopic("a", 0, 0), w.each(takes(5*time.Minute+time.Second))))
	})
}

func TestRunToEnd_PassesExpiredEvents(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.rewrite(4)

		require.NoError(t, <-w.runToEnd(newTopic("a", 10, 9), w.each(nil)))
		w.requireCheckpoint(9)
	})
}

func TestRunToEnd_DoesNotAwaitAddedPartition(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		memory := consumertest.NewStream[int64](group, 2)
		memory.Append("0", 0)
		memory.Append("1", 1)

		// Partition 1 appears after the call, and keeps failing.
		var wasListed atomic.Bool
		s := stating{memory, func(s *consumer.Source) {
			s.Partitions = func(context.Context) ([]string, error) {
				if wasListed.Swap(true) {
					return []string{"0", "1"}, nil
				}

				return []string{"0"}, nil
			}
		}}

		require.NoError(t, <-w.runToEnd(s, w.each(failsAt(errBroken, 1))))
	})
}

func TestRunToEnd_SucceedsAlthoughLaterCallOutlastsDrain(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := consumertest.NewStream[int64](group, 1)
		s.Append("0", 0)

		// Event 1 arrives during the run. Its call takes a minute, and ignores its context.
		require.NoError(t, <-w.runToEnd(s, consumer.Each(func(ctx context.Context, e event) error {
			if e.Value == 0 {
				s.Append("0", 1)
				return nil
			}

			pass(time.Minute)
			return ctx.Err()
		})))
		require.Len(t, w.logged("reached the end, but did not stop cleanly"), 1)

		// The next night repeats it.
		pass(time.Minute)
		require.NoError(t, <-w.runToEnd(s, w.each(nil)))
		require.Equal(t, []int64{1}, w.handled())
	})
}

func TestRunToEnd_FailsIfDrainTimesOutBeforeEnd(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		hangs := consumer.Each(func(ctx context.Context, _ event) error {
			<-ctx.Done()
			return ctx.Err()
		})

		require.ErrorIs(t, <-w.runToEnd(newTopic("g", 0, 9), hangs), balancer.ErrDrainTimeout)
	})
}

func TestRunToEnd_WarnsOfPartitionsWithoutOwner(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := consumertest.NewStream[int64](group, 4)
		small := w.newNightly(s, w.each(nil), options{Capacity: 2})

		require.ErrorContains(t, <-w.callRunToEnd(small), "partitions had no owner: 2")
		require.Len(t, w.logged("waiting for partitions that have no owner"), 1)
	})
}

func TestRunToEnd_RejectsSecondCall(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("g", 0, 9)

		// The first consumer handles the events. The second has nothing to do, and never joins.
		for range 2 {
			c := w.newNightly(s, w.each(nil), options{})
			require.NoError(t, <-w.callRunToEnd(c))

			require.ErrorContains(t, <-w.callRunToEnd(c), "already called")
			require.ErrorContains(t, c.Run(w.ctx), "already called")
		}
	})
}

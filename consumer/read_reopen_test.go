package consumer_test

import (
	"context"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/groups"
)

// failure returns what "tenure partition list" shows for partition 0.
func (w *world) failure(records *groups.Store) groups.Failure {
	return w.snapshot(records).Failures["0"]
}

func TestReopen_OutageIsReportedWithoutRestart(t *testing.T) {
	t.Parallel()

	for name, downAfter := range map[string]int{"before the run": 0, "during the run": 10} {
		subtest(t, name, func(t *testing.T, w *world) {
			records := w.operator()
			s := newTopic("a", 0, 9)
			s.isDown.Store(downAfter == 0)
			w.start(s, w.each(nil), options{})
			w.awaitHandled(downAfter)

			// The fifth failure is reported, and the ownership stays.
			s.isDown.Store(true)
			w.await("it is failing", func() bool { return w.failure(records).Count >= 5 })
			require.Contains(t, w.failure(records).Error, "reading the stream failed")
			pass(10 * time.Minute)

			// The delay between readers is at most 10 s.
			s.set("a", 0, 19)
			s.isDown.Store(false)
			require.Less(t, w.awaitHandled(20), 11*time.Second)

			w.await("the report ends", func() bool { return w.failure(records).Count == 0 })
			require.Equal(t, upTo(20), w.handled())
			require.Empty(t, w.logged("handler failed"))
		})
	}
}

// A member starts during an outage, and its partition has no event with which the handler could prove itself.
func TestReopen_MemberBecomesReadyAfterOutage(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("a", 0, -1)
		s.isDown.Store(true)

		p := w.start(s, w.each(nil), options{})
		pass(10 * time.Minute)
		require.Error(t, p.Ready())

		s.isDown.Store(false)
		require.Less(t, w.await("it is ready", func() bool { return p.Ready() == nil }), 20*time.Second)
	})
}

// No page shows that the new reader works, because the partition has no events.
func TestReopen_ReportEndsWhileReaderWaits(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		records := w.operator()
		var opens atomic.Int64
		w.start(stream{open: func(ctx context.Context, id string, after tenure.Position) (reader, error) {
			if opens.Add(1) <= 8 {
				return nil, errBroken
			}
			return backlog(0).open(ctx, id, after)
		}}, w.each(nil), options{})

		w.await("it is failing", func() bool { return w.failure(records).Count > 0 })
		took := w.await("the report ends", func() bool { return w.failure(records).Count == 0 })
		require.Less(t, took, 3*time.Minute)
	})
}

// A broker is away for 10 s and comes back shorter, while a slow handler has an hour's work in its buffer.
func TestReopen_TruncationAfterOutagePauses(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("a", 0, 399)
		w.start(s, w.each(takes(10*time.Second)), options{})
		w.awaitHandled(1)

		s.isDown.Store(true)
		pass(10 * time.Second)
		s.set("a", 0, 299)
		s.isDown.Store(false)

		require.Less(t, w.await("it is paused", func() bool { return len(w.logged("partition paused")) > 0 }), time.Minute)
	})
}

// The reader has ended for good, and the run only handles its buffer.
func TestReopen_BoundsAreCheckedWithoutReader(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		log := newTopic("a", 0, 399)
		failing := failsAfter(400, func() error { return tenure.Permanent(errBroken) })
		s := stating{failing, func(source *consumer.Source) { source.Bounds = log.bounds }}

		w.start(s, w.each(takes(10*time.Second)), options{})
		w.await("the reader fails", func() bool { return len(w.logged("restarting after the buffered events")) > 0 })

		log.set("a", 0, 299)
		require.Less(t, w.await("it is paused", func() bool { return len(w.logged("partition paused")) > 0 }), time.Minute)
	})
}

// busyWithRetries returns a handler for which the events before 20 time out, so that some retry is always running.
func (w *world) busyWithRetries() handler {
	return w.each(func(n int64) error {
		if n >= 20 {
			return nil
		}

		pass(5 * time.Second)
		return tenure.RetryAfter(time.Second, errBroken)
	})
}

func TestReopen_DoesNotWaitForRetries(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("a", 0, 19)
		w.start(s, w.busyWithRetries(), options{Concurrency: 4})
		pass(time.Minute)

		s.isDown.Store(true)
		pass(5 * time.Second)
		s.set("a", 0, 119)
		s.isDown.Store(false)

		require.Less(t, w.awaitHandled(100), 20*time.Second)
	})
}

func TestReopen_RecreationDoesNotWaitForRetries(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("a", 0, 19)
		w.start(s, w.busyWithRetries(), options{Concurrency: 4})
		pass(time.Minute)

		s.set("b", 20, 29)
		require.Less(t, w.awaitHandled(10), 20*time.Second)
	})
}

// dropping is a stream whose first readers never return anything.
type dropping struct {
	consumer.Stream[int64]

	dropped int

	mu     sync.Mutex
	opened []time.Time
}

func (s *dropping) Open(
	ctx context.Context, p *consumer.Partition, at tenure.Position,
) (consumer.Reader[int64], error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.opened = append(s.opened, time.Now())
	if len(s.opened) <= s.dropped {
		return silent{}.Open(ctx, p, at)
	}
	return s.Stream.Open(ctx, p, at)
}

func (s *dropping) opens() []time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()

	return s.opened
}

func TestReopen_BlockedReaderIsReplacedWithGrowingPatience(t *testing.T) {
	t.Parallel()

	for _, isHub := range []bool{false, true} {
		subtest(t, "like a hub: "+strconv.FormatBool(isHub), func(t *testing.T, w *world) {
			log := newTopic("a", 0, 9)
			log.neverTruncated = isHub
			s := &dropping{Stream: stating{log, func(s *consumer.Source) { s.ChecksGeneration = isHub }}, dropped: 3}

			w.start(s, w.each(nil), options{})
			w.awaitHandled(10)

			opened := s.opens()
			for i, limit := range []time.Duration{time.Minute, 2 * time.Minute, 4 * time.Minute} {
				require.WithinRange(t, opened[i+1], opened[i].Add(limit), opened[i].Add(limit+62*time.Second))
			}

			require.Contains(t, w.logged("reading failed")[0].ContextMap()["error"], "the partition ends at 9")
		})
	}
}

func TestReopen_IdleReaderStays(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		log := newTopic("a", 0, 9)
		s := &dropping{Stream: blocking{log}}
		w.start(s, w.each(nil), options{})

		for last := range int64(5) {
			pass(10*time.Minute + 7*time.Second)
			log.set("a", 0, 10+last)
		}

		w.awaitHandled(15)
		require.Len(t, s.opens(), 1)
	})
}

// Events wait for the next poll, and so does the reader.
func TestReopen_LongPollIntervalIsNotBlocked(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		log := newTopic("a", 0, -1)
		w.start(consumer.Poll(log.Source(), 10*time.Minute, log.fetch), w.each(nil), options{})
		w.await("it fetches", func() bool { return len(log.fetched()) > 0 })

		log.set("a", 0, 9)
		require.Greater(t, w.awaitHandled(10), 9*time.Minute)
		require.Empty(t, w.logged("reading failed"))
	})
}

// everFails reports whether partition 0 is shown as failing at any time within a period, and its error.
func (w *world) everFails(within time.Duration) (text string, fails bool) {
	records := w.operator()
	for began := time.Now(); time.Since(began) < within; pass(20 * time.Second) {
		if failure := w.failure(records); failure.Count > 0 {
			return failure.Error, true
		}
	}

	return "", false
}

// likeHub gives a stream the bounds of a topic, and the capabilities of an event hub.
func likeHub(s consumer.Stream[int64], log *topic) stating {
	log.neverTruncated = true

	return stating{s, func(source *consumer.Source) {
		source.Bounds = log.bounds
		source.AcceptsOffsets = true
		source.ChecksGeneration = true
	}}
}

// The network drops all packets. The reader waits without an error, and each request for the bounds times out.
func TestReopen_SilentOutageIsReported(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		log := newTopic("a", 0, 9)
		w.start(likeHub(backlog(10), log), w.each(nil), options{})
		w.awaitHandled(10)

		log.set("a", 0, 99)
		log.isDown.Store(true)

		_, fails := w.everFails(time.Hour)
		require.True(t, fails, "the bounds have failed for an hour, and 90 events wait")
	})
}

// The events after the checkpoint have all expired, and no new one arrives. The reader is right to wait.
func TestReopen_ReaderOfExpiredPartitionIsNotBlocked(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.

	simulate(t, func(t *testing.T, w *world) {
		w.store(tenure.Checkpoint{Position: at("a", 49).WithOffset("4900")})
		w.start(likeHub(pages(), newTopic("a", 100, 99)), w.each(nil), options{})

		text, fails := w.everFails(2 * time.Hour)
		require.False(t, fails, text)
	})
}

// A proxy closes the connection of an idle partition every 10 minutes. Each reader has worked until then.
func TestReopen_RareDisconnectsAreNoOutage(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.

	simulate(t, func(t *testing.T, w *world) {
		w.start(stream{open: func(context.Context, string, tenure.Position) (reader, error) {
			return func(ctx context.Context, _ int) (page, error) {
				select {
				case <-time.After(10 * time.Minute):
				case <-ctx.Done():
				}

				return page{}, errBroken
			}, nil
		}}, w.each(nil), options{})

		text, fails := w.everFails(2 * time.Hour)
		require.False(t, fails, text)
	})
}

// quota returns a request to an API that allows one in each period.
func quota(period time.Duration) func() error {
	var granted atomic.Int64

	return func() error {
		pass(20 * time.Millisecond)

		began := time.Now().Truncate(period)
		if granted.Swap(began.Unix()) == began.Unix() {
			return tenure.RetryAfter(time.Until(began.Add(period)), errBroken)
		}

		return nil
	}
}

func TestRead_ProgressesUnderRateLimit(t *testing.T) {
	t.Parallel()

	for _, period := range []time.Duration{time.Second, 5 * time.Second, time.Minute} {
		subtest(t, period.String(), func(t *testing.T, w *world) {
			// Open, Read and Bounds all use the same quota.
			request := quota(period)
			limited := stream{open: func(ctx context.Context, id string, after tenure.Position) (reader, error) {
				read, _ := backlog(1000).open(ctx, id, after)

				return func(ctx context.Context, limit int) (page, error) {
					if err := request(); err != nil {
						return page{}, err
					}

					return read(ctx, limit)
				}, request()
			}}

			w.start(stating{limited, func(source *consumer.Source) {
				source.Bounds = func(context.Context, string) (consumer.Bounds, error) {
					return consumer.Bounds{Earliest: tenure.Earliest(), Latest: tenure.At(999)}, request()
				}
			}}, w.each(nil), options{})

			require.Less(t, w.awaitHandled(1000), 12*period)
			require.Zero(t, w.report())
		})
	}
}

func TestRead_ResumesSoonAfterLongBlock(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// Each new connection hangs, while the bounds work.
		var isUp atomic.Bool
		source := onePartition()
		s := consumer.Poll(source, time.Second, func(ctx context.Context, _ string, at tenure.Position) (page, error) {
			if !isUp.Load() {
				<-ctx.Done()
			}

			return numbered(between(at.SequenceNumber()+1, 9)...), ctx.Err()
		})
		w.start(withBounds(s, "g", 9), w.each(nil), options{})

		// Once it is reported, a reader that lasts for minutes is no recovery.
		w.await("it is reported", func() bool { return w.report().Count > 0 })
		pass(3 * time.Minute)
		require.Contains(t, w.report().Error, "the reader is blocked")

		isUp.Store(true)
		require.Less(t, w.awaitHandled(10), 2*time.Minute)
	})
}

func TestRead_KeepsPageWhileBoundsFail(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The API rejects a request that directly follows a read, and names no delay.
		var hasRead atomic.Bool
		s := stating{backlog(10, func(*event) { hasRead.Store(true) }), func(source *consumer.Source) {
			source.Bounds = func(context.Context, string) (consumer.Bounds, error) {
				if hasRead.Swap(false) {
					return consumer.Bounds{}, errBroken
				}

				return consumer.Bounds{Earliest: tenure.Earliest(), Latest: tenure.At(9)}, nil
			}
		}}

		w.start(s, w.each(nil), options{})
		require.Less(t, w.awaitHandled(10), 10*time.Second)
	})
}

package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
)

// tokenBucket is the rate limit of a destination that gets one request at a time.
type tokenBucket struct {
	rate, burst float64

	tokens   float64
	filledAt time.Time
}

// take returns the error of a request that costs so many tokens.
func (b *tokenBucket) take(cost int) error {
	b.tokens = min(b.burst, b.tokens+b.rate*time.Since(b.filledAt).Seconds())
	b.filledAt = time.Now()

	if b.tokens < float64(cost) {
		return errRateLimit
	}

	b.tokens -= float64(cost)
	return nil
}

// filtering keeps one event of every oneIn, and sends those of each Receive in one request.
func filtering(limit int, oneIn int64, send func(count int) error) handler {
	return consumer.Loop(time.Minute, inBatchesOf(limit, func(all []received) {
		var batch []received
		for _, e := range all {
			if e.Value%oneIn == oneIn/2 {
				batch = append(batch, e)
			} else {
				e.Ack()
			}
		}

		if len(batch) > 0 {
			pass(50 * time.Millisecond)
			settle(batch, send(len(batch)))
		}
	}))
}

// settle passes the result of a request to its events.
func settle(batch []received, err error) {
	for _, e := range batch {
		if err != nil {
			e.Nack(err)
		} else {
			e.Ack()
		}
	}
}

// timeUntilCheckpoint returns how long the checkpoint takes to reach an event.
func (w *world) timeUntilCheckpoint(sequenceNumber int64) time.Duration {
	w.t.Helper()
	return w.await("the end is reached", func() bool { return w.checkpoint().SequenceNumber == sequenceNumber })
}

// receiveAll returns all events that the loop can get without acknowledging any.
func (c *loopCall) receiveAll() (all []received) {
	for {
		events, err := c.receiveWithin(time.Second)
		if err != nil {
			return all
		}

		all = append(all, events...)
	}
}

func TestThrottle_HalvesUntilWindowPassesAndThenDoubles(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		_, call, calls := w.startLoop(backlog(2000), options{})

		// Two windows are refused.
		settle(call.receive(320), errRateLimit)
		half := (<-calls).receiveAll()
		require.Len(t, half, 160)
		settle(half, errRateLimit)

		// A quarter gets through. That may be the end of an outage, so the loop may try as many as it wants.
		call = <-calls
		quarter := call.receiveAll()
		require.Len(t, quarter, 80)
		ack(quarter...)
		settle(call.receive(320), errRateLimit)

		// It was no outage. The window that has worked now doubles each time.
		call = <-calls
		for _, size := range []int{80, 160, 320} {
			window := call.receiveAll()
			require.Len(t, window, size)
			ack(window...)
		}
	})
}

func TestThrottle_OutlastsOperatorsSkip(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		_, call, calls := w.startLoop(backlog(1000), options{})

		// A window is refused, and the partition waits for the delay.
		settle(call.receive(320), tenure.RetryAfter(time.Hour, errors.New("busy")))
		pass(time.Minute)

		// An operator skips its first event. The next run has yet to receive anything when the second is skipped too.
		w.skip(0)
		<-calls
		pass(time.Second)
		w.skip(1)

		// The destination is as busy as before.
		require.Len(t, (<-calls).receiveAll(), 160)
	})
}

// The event may belong to a tenant that is over its quota. Halves would repeat the other events many times.
func TestThrottle_SingleDelayedEventIsSuspect(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		_, call, calls := w.startLoop(backlog(1000), options{})

		events := call.receive(1000)
		ack(events[:100]...)
		events[100].Nack(errRateLimit)
		events[100].Nack(errRateLimit)
		ack(events[101:]...)

		require.Equal(t, []int64{100}, valuesOf((<-calls).receiveAll()))
	})
}

// An HTTP client returns the cause of its context, which here has the delay of the first Nack.
func TestThrottle_InterruptedRequestsAreNoFurtherDelays(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		_, call, calls := w.startLoop(backlog(1000), options{})

		events := call.receive(1000)
		ack(events[:100]...)
		events[100].Nack(errRateLimit)
		settle(events[101:], context.Cause(call.ctx))

		require.Equal(t, []int64{100}, valuesOf((<-calls).receiveAll()))
	})
}

// Both events may belong to a tenant that is over its quota. Each half would cost the other tenants a whole delay.
func TestThrottle_DelaysInSeparateRunsLeaveSuspects(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		_, call, calls := w.startLoop(backlog(1000), options{})

		for range 2 {
			// The delay interrupts the requests for the later events.
			events := call.receive(400)
			ack(events[:100]...)
			events[100].Nack(errRateLimit)
			settle(events[101:], context.Cause(call.ctx))

			call = <-calls
			suspect := call.receiveAll()
			require.Equal(t, valuesOf(events[100:101]), valuesOf(suspect))
			ack(suspect...)
		}
	})
}

func TestThrottle_CountsNacksBeforeRunIsCanceled(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The log is slow, so both Nacks arrive before the first has canceled the run.
		w.logger = w.logger.WithOptions(zap.Hooks(func(entry zapcore.Entry) error {
			if entry.Message == "event failed (will retry)" {
				pass(time.Millisecond)
			}

			return nil
		}))

		_, call, calls := w.startLoop(backlog(300), options{})
		events := call.receive(100)
		go events[0].Nack(errRateLimit)
		events[1].Nack(errRateLimit)

		// A suspect would be followed by a second half.
		call = <-calls
		ack(call.receiveAll()...)
		require.Len(t, call.receiveAll(), 250)
	})
}

// A client may pass its delay only to the first event, and tell the others that their batch has failed.
func TestThrottle_BatchWithOneDelayIsBisected(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.start(newTopic("g", 0, 999), bulk(func(first, last, n int64) error {
			hasBad := first <= 400 && 400 <= last
			if hasBad && n == first {
				return errRateLimit
			}

			return brokenIf(hasBad)
		}), options{})

		require.Less(t, w.timeUntilCheckpoint(399), 2*time.Minute)
	})
}

// The loop has no snapshot yet. So each run begins at the first event, and acknowledges those that it has sent before.
func TestThrottle_ReplayedEventsAreNoProgress(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		bucket := &tokenBucket{rate: 100, burst: 300}
		var sent atomic.Int64
		sent.Store(1999)

		w.start(newTopic("g", 0, 3999), consumer.Loop(time.Minute, func(ctx context.Context, r *receiver) error {
			if err := r.StartAfter(tenure.Earliest()); err != nil {
				return err
			}

			return inBatchesOf(500, func(events []received) {
				old := min(len(events), max(0, int(sent.Load()+1-events[0].Value)))
				ack(events[:old]...)

				pass(50 * time.Millisecond)
				err := bucket.take(len(events) - old)
				settle(events[old:], err)

				if err == nil {
					sent.Store(max(sent.Load(), events[len(events)-1].Value))
				}
			})(ctx, r)
		}), options{})

		require.Less(t, w.await("all are sent", func() bool { return sent.Load() == 3999 }), 5*time.Minute)
	})
}

func TestThrottle_AckWakesReceive(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		_, call, calls := w.startLoop(backlog(1000), options{})
		settle(call.receive(100), errRateLimit)

		// The next run's window is full, and Receive waits.
		call = <-calls
		window := call.receiveAll()
		go func() {
			pass(10 * time.Second)
			window[0].Ack()
		}()

		// The Ack makes room for one event, although the window is not empty.
		began := time.Now()
		require.Equal(t, []int64{50}, valuesOf(call.receive(1)))
		require.Equal(t, 10*time.Second, time.Since(began))
	})
}

func TestThrottle_KeepsRunningBisection(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// A batch fails as a whole, and the destination throttles its first half.
		_, call, calls := w.startLoop(backlog(1000), options{})
		settle(call.receive(100), errBroken)
		settle((<-calls).receiveAll(), errRateLimit)

		// Once the throttle has ended, the steps still lead up to the suspect.
		call = <-calls
		for _, last := range []int64{24, 49, 98, 99} {
			step := call.receiveAll()
			require.Equal(t, last, step[len(step)-1].Value)
			ack(step...)
		}
	})
}

func TestThrottle_RefusedSkipStillLeavesSuspect(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		h, calls := w.loop()
		w.start(backlog(1000), h.OnSkip(func(context.Context, event, error) error {
			pass(time.Second)
			return errBroken
		}), options{})

		// The first event is rejected. Before its skip is refused, the others meet a rate limit.
		events := (<-calls).receive(100)
		events[0].Nack(errRejected)
		synctest.Wait()
		settle(events[1:], errRateLimit)

		require.Equal(t, []int64{0}, valuesOf((<-calls).receiveAll()))
	})
}

// The destination accepts 20 events a second, and bursts of 150. So the 800 that the loop keeps need at least 33 s.
func TestThrottle_FilteringLoopKeepsUpWithLimitOnEvents(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		bucket := &tokenBucket{rate: 20, burst: 150}
		w.start(newTopic("g", 0, 7999), filtering(1000, 10, bucket.take), options{})

		require.Less(t, w.timeUntilCheckpoint(7999), 80*time.Second)
	})
}

// If each delay halved the window, these 50 requests would become thousands.
func TestThrottle_KeepsWindowUnderLimitOnRequests(t *testing.T) {
	t.Parallel()

	for _, oneIn := range []int64{1, 10} {
		subtest(t, fmt.Sprint("keeps one in ", oneIn), func(t *testing.T, w *world) {
			bucket := &tokenBucket{rate: 1, burst: 1}
			w.start(newTopic("g", 0, 4999), filtering(100, oneIn, func(int) error { return bucket.take(1) }), options{})

			require.Less(t, w.timeUntilCheckpoint(4999), 75*time.Second)
		})
	}
}

func TestThrottle_RecoversIfRequestsAreRefusedAtRandom(t *testing.T) {
	t.Parallel()

	for _, oneIn := range []int64{1, 10} {
		subtest(t, fmt.Sprint("keeps one in ", oneIn), func(t *testing.T, w *world) {
			random := rand.New(rand.NewPCG(1, 2))
			w.start(newTopic("g", 0, 4999), filtering(100, oneIn, func(int) error {
				if random.IntN(2) == 0 {
					return errRateLimit
				}

				return nil
			}), options{})

			require.Less(t, w.timeUntilCheckpoint(4999), 15*time.Minute)
		})
	}
}

// A loop writes a file every 30 s. Its destination is down, and asks for a delay meanwhile.
func TestThrottle_EndsWithOutage(t *testing.T) {
	t.Parallel()

	for _, outage := range []time.Duration{40 * time.Second, 2 * time.Minute, 10 * time.Minute} {
		subtest(t, outage.String(), func(t *testing.T, w *world) {
			upAt := time.Now().Add(outage)

			w.start(newTopic("g", 0, 4999), consumer.Loop(time.Minute, func(ctx context.Context, r *receiver) error {
				for {
					var held []received
					filling, cancel := context.WithTimeout(ctx, 30*time.Second)
					err := inBatchesOf(1000, func(events []received) { held = append(held, events...) })(filling, r)
					cancel()

					switch {
					case errors.Is(err, consumer.ErrClosed):
						return err
					case time.Now().Before(upAt):
						settle(held, tenure.RetryAfter(time.Second, errBroken))
					default:
						ack(held...)
					}
				}
			}), options{})

			// That is a backoff of up to a minute, a small file, a file with all other events, and a checkpoint.
			pass(outage)
			require.Less(t, w.timeUntilCheckpoint(4999), 130*time.Second)
		})
	}
}

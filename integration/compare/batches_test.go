package compare_test

import (
	"context"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// benchBatches compares concurrent batches with what the destination allows, in virtual time.
func benchBatches(t *testing.T, m mode) figures {
	remote := destination{perCall: 30 * time.Millisecond, perEvent: 200 * time.Microsecond}
	proportional := destination{perEvent: 10 * time.Millisecond}

	s := interleave(t, m.longRounds(),
		remote.receiving(traffic{partitions: 1, keys: 20, perSecond: 1e9}),
		remote.receiving(traffic{partitions: 1, keys: 20, perSecond: 2000}),
		proportional.receiving(traffic{partitions: 1, keys: 100, perSecond: 1200}))

	// 16 calls of 100 events take 50 ms, and no event is faster than a call that has only it.
	return figures{
		"backlog":      moreIsBetter(s[0][rate], []float64{32_000}),
		"steady":       lessIsBetter(s[1][latency], []float64{30.2}),
		"proportional": lessIsBetter(s[2][latency], []float64{10}),
	}
}

// traffic is a stream whose events arrive at a steady rate, with pseudorandom keys.
type traffic struct {
	partitions int
	keys       uint64
	perSecond  float64 // in each partition
}

// polledEvery returns the stream, which begins now. An event's value is the time of its arrival.
func (tr traffic) polledEvery(interval time.Duration) consumer.Stream[time.Time] {
	began := time.Now()
	fetch := func(_ context.Context, _ string, after tenure.Position) (page consumer.Page[time.Time], _ error) {
		now := time.Now()
		for n := after.SequenceNumber() + 1; len(page.Events) < 1000; n++ {
			arrival := began.Add(time.Duration(float64(n) / tr.perSecond * float64(time.Second)))
			if !arrival.Before(now) {
				break
			}

			key := strconv.FormatUint(rand.NewPCG(uint64(n), 0).Uint64()%tr.keys, 10)
			page.Events = append(page.Events, consumer.Event[time.Time]{Value: arrival, Position: tenure.At(n), Key: key})
		}
		return page, nil
	}

	ids := harness.Partitions(tr.partitions)
	source := consumer.Source{Group: groupOf("traffic"), Partitions: balancer.Fixed(ids...)}
	return consumer.Poll(source, interval, fetch)
}

// destination is how long a call takes.
type destination struct{ perCall, perEvent time.Duration }

// receiving measures the rate, and the median milliseconds from the arrival of an event to the end of its call. The
// options are those of docs/exactly-once.md.
func (d destination) receiving(tr traffic) candidate {
	const warmUp, period = 5 * time.Second, 3 * time.Second

	return inVirtualTime(func(t *testing.T) measures {
		from := time.Now().Add(warmUp)
		var mu sync.Mutex
		var latencies []float64
		handler := consumer.Batch(100, batchWait, func(_ context.Context, batch []consumer.Event[time.Time]) error {
			<-time.After(d.perCall + time.Duration(len(batch))*d.perEvent)

			mu.Lock()
			defer mu.Unlock()
			if time.Now().After(from) {
				for _, e := range batch {
					latencies = append(latencies, time.Since(e.Value).Seconds()*1000)
				}
			}
			return nil
		})

		defer joinSimulated(t, etcdsim.New(t, rand.Uint64()), tr.polledEvery(time.Millisecond), handler, 16)()
		<-time.After(warmUp + period)

		mu.Lock()
		defer mu.Unlock()
		return measures{rate: float64(len(latencies)) / period.Seconds(), latency: median(latencies)}
	})
}

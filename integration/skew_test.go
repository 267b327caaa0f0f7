//go:build integration

package integration_test

import (
	"context"
	"hash/fnv"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/eventhubs"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// The parameters of TestSkewedKeys. Each consumer can handle 25 % more events than arrive for it on average.
const (
	skewedPartitions = 32
	skewedConsumers  = 8
	skewedRate       = 2_000 // events a second
	skewedCapacity   = skewedRate * 5 / 4 / skewedConsumers

	warmUp  = 4 * time.Minute // Members measure the arrival rates.
	skewFor = 4 * time.Minute
)

// TestSkewedKeys compares rebalancing by count and by load. Eight consumers read an event hub with skewed keys. When no
// more events arrive, the test logs how long they need for the backlog.
func TestSkewedKeys(t *testing.T) {
	testkit.SkipUnlessSoak(t) // It takes 20 minutes.
	for _, by := range []balancer.Balance{balancer.ByCount, balancer.ByLoad} {
		s := newSkewTest(t, by)
		stop := s.consume()
		s.produce(warmUp)
		stop() // as in a rollout
		stop = s.consume()
		s.produce(skewFor)
		lag, began := s.produced.Load()-s.handled.Load(), time.Now()
		require.Eventually(t, func() bool { return s.handled.Load() >= s.produced.Load() }, time.Hour, 10*time.Millisecond)
		t.Logf("by %s: the lag was %d events at the end of the stream, and 0 after another %.1f s",
			by, lag, time.Since(began).Seconds())
		stop()
		s.hub.Stop() // to free its events, which are in memory
	}
}

type skewTest struct {
	t         *testing.T
	by        balancer.Balance
	hub       *hubsim.Server
	endpoints []string

	shares            [skewedPartitions]float64
	produced, handled atomic.Int64
}

func newSkewTest(t *testing.T, by balancer.Balance) *skewTest {
	t.Helper()
	s := &skewTest{
		t: t, by: by, hub: hubsim.Start(t, hubsim.Options{Partitions: skewedPartitions}),
		endpoints: etcdtest.Start(t).Endpoints(),
	}
	const keys = 10_000
	sum := 0.0
	for k := 1; k <= keys; k++ {
		sum += 1 / float64(k)
	}
	for k := 1; k <= keys; k++ {
		hash := fnv.New32a()
		_, _ = hash.Write([]byte("device-" + strconv.Itoa(k)))
		s.shares[hash.Sum32()%skewedPartitions] += 1 / float64(k) / sum
	}
	return s
}

// produce appends events for a while.
func (s *skewTest) produce(during time.Duration) {
	s.t.Helper()
	every := time.NewTicker(100 * time.Millisecond)
	defer every.Stop()
	began, appended := time.Now(), [skewedPartitions]int{}
	for at := range every.C {
		for p, share := range s.shares {
			if due := int(at.Sub(began).Seconds()*share*skewedRate) - appended[p]; due > 0 {
				s.hub.Append(strconv.Itoa(p), due)
				appended[p] += due
				s.produced.Add(int64(due))
			}
		}
		if at.Sub(began) >= during {
			return
		}
	}
}

// consume starts the consumers, and returns a function that stops them.
func (s *skewTest) consume() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for i := range skewedConsumers {
		etcd := etcdtest.NewClient(s.t, s.endpoints)
		stream, err := eventhubs.FromConnectionString(s.hub.HubConnectionString(), "", "billing", nil)
		require.NoError(s.t, err)
		c, err := consumer.New(etcd, stream, s.handler(),
			&consumer.Options{OwnerID: "pod-" + strconv.Itoa(i), BalanceBy: s.by})
		require.NoError(s.t, err)
		running.Go(func() {
			defer func() { _ = stream.Close() }()
			if err := c.Run(ctx); err != nil {
				s.t.Errorf("consume: %v", err)
			}
		})
	}
	return func() {
		cancel()
		running.Wait()
	}
}

// handler returns a handler that limits a consumer to skewedCapacity.
func (s *skewTest) handler() consumer.Handler[*azeventhubs.ReceivedEventData] {
	var mu sync.Mutex
	var until time.Time // when the consumer has handled the events that it has
	return consumer.Batch(20, 0, func(_ context.Context, events []eventhubs.Event) error {
		mu.Lock()
		if now := time.Now(); until.Before(now) {
			until = now
		}
		until = until.Add(time.Duration(len(events)) * time.Second / skewedCapacity)
		done := time.Until(until)
		mu.Unlock()
		<-time.After(done)
		s.handled.Add(int64(len(events)))
		return nil
	})
}

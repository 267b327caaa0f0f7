package compare_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/driver"
)

// Names of the measures of an outage.
const (
	failedCalls = "failed calls" // per partition and minute
	etcdWrites  = "etcd writes"  // transactions per second
	requests    = "requests"
)

var errDown = errors.New("connection refused")

// benchOutages measures recoveries. The cases run in virtual time, so their results do not depend on the machine.
func benchOutages(t *testing.T, m mode) figures {
	var short []time.Duration
	for length := time.Minute; length < 2*time.Minute; length += 10 * time.Second {
		short = append(short, length)
	}
	long := pick(m, 15*time.Minute, time.Minute)

	all := make(figures)
	for name, o := range map[string]outage{
		"handler": {concurrency: 1, handlerErr: errDown},
		"5 keys":  {concurrency: 16, handlerErr: tenure.Transient(errDown)},
		"broker":  {concurrency: 1, fetchErr: tenure.Transient(errDown)},
	} {
		s := interleave(t, m.longRounds(), o.lasting(short...), o.lasting(long))
		all[name] = alone(s[0][duration]...)
		all[name+", calls"] = alone(s[1][failedCalls]...)
		all[name+", etcd"] = alone(s[1][etcdWrites]...)
	}

	s := interleave(t, m.longRounds(), inVirtualTime(requestsAfterOutage))
	all["batches"] = alone(s[0][requests]...)
	return all
}

func inVirtualTime(measure candidate) candidate {
	return func(t *testing.T) (m measures) {
		synctest.Test(t, func(t *testing.T) { m = measure(t) })
		return m
	}
}

// joinSimulated runs a consumer on a simulated etcd until stop is called.
func joinSimulated[T any](
	t *testing.T, etcd *etcdsim.Etcd, stream consumer.Stream[T], handler consumer.Handler[T], concurrency int,
) (stop func()) {
	t.Helper()
	return joinSimulatedWith(t, etcd, stream, handler, consumer.Options{Concurrency: concurrency})
}

// joinSimulatedWith is joinSimulated with any options but the member's.
func joinSimulatedWith[T any](
	t *testing.T, etcd *etcdsim.Etcd, stream consumer.Stream[T], handler consumer.Handler[T], options consumer.Options,
) (stop func()) {
	t.Helper()
	client, _ := etcd.Client()
	options.Options = balancer.Options{
		OwnerID: strconv.FormatUint(rand.Uint64(), 36),
		Logger:  zap.NewNop(),
		Driver:  &driver.Config{Clock: testkit.Clock()},
	}
	c, err := consumer.New(client, stream, handler, &options)
	require.NoError(t, err)
	return inBackground(t, c.Run)
}

// outage is a failure of the handler or of the broker. It affects 4 members with 16 partitions, each of which has 5
// keys and gets an event every second.
type outage struct {
	concurrency int

	// These are returned during the outage. One of them is nil.
	handlerErr error
	fetchErr   error
}

// lasting measures consecutive outages of the given lengths: the load during them, and the mean time from the end of
// one until all events that had arrived by then are handled.
func (o outage) lasting(lengths ...time.Duration) candidate {
	const (
		members    = 4
		partitions = 16
	)

	return inVirtualTime(func(t *testing.T) measures {
		var mu sync.Mutex
		var ends, caughtUp time.Time // for the latest outage
		var failed float64
		fail := func(err error) error {
			mu.Lock()
			defer mu.Unlock()
			if err == nil || !time.Now().Before(ends) {
				return nil
			}

			failed++
			return err
		}

		// An event's value is the time of its arrival.
		began := time.Now()
		arrival := func(n int64) time.Time { return began.Add(time.Duration(n) * time.Second) }
		fetch := func(_ context.Context, _ string, after tenure.Position) (page consumer.Page[time.Time], _ error) {
			for n := after.SequenceNumber() + 1; arrival(n).Before(time.Now()); n++ {
				key := strconv.FormatInt(n%5, 10)
				event := consumer.Event[time.Time]{Value: arrival(n), Position: tenure.At(n), Key: key}
				page.Events = append(page.Events, event)
			}
			return page, fail(o.fetchErr)
		}

		var handled int
		handler := consumer.Each(func(_ context.Context, e consumer.Event[time.Time]) error {
			<-time.After(2 * time.Millisecond)
			if err := fail(o.handlerErr); err != nil {
				return err
			}

			mu.Lock()
			defer mu.Unlock()
			handled++
			if e.Value.Before(ends) {
				caughtUp = time.Now()
			}
			return nil
		})

		etcd := etcdsim.New(t, rand.Uint64())
		ids := harness.Partitions(partitions)
		source := consumer.Source{Group: groupOf("outage"), Partitions: balancer.Fixed(ids...)}
		for range members {
			defer joinSimulated(t, etcd, consumer.Poll(source, time.Second, fetch), handler, o.concurrency)()
		}
		<-time.After(time.Minute)

		client, _ := etcd.Client()
		revision := func() int64 {
			response, err := client.Get(t.Context(), "any")
			require.NoError(t, err)
			return response.Header.Revision
		}

		var down, recovering time.Duration
		var writes int64
		for _, length := range lengths {
			// The dependency is down.
			before := revision()
			mu.Lock()
			ends = time.Now().Add(length)
			mu.Unlock()
			<-time.After(length)
			down += length
			writes += revision() - before

			// It is back. A partition that never caught up would not show in caughtUp, so we count the events too.
			<-time.After(3 * time.Minute)
			mu.Lock()
			recovering += caughtUp.Sub(ends)
			behind := time.Since(began).Seconds() - float64(handled)/partitions
			mu.Unlock()
			require.Less(t, behind, 5.0, "events that are not yet handled, per partition")
		}

		return measures{
			duration:    recovering.Seconds() / float64(len(lengths)),
			failedCalls: failed / partitions / down.Minutes(),
			etcdWrites:  float64(writes) / down.Seconds(),
		}
	})
}

// requestsAfterOutage counts the requests for a backlog with distinct keys, after all have failed for 10 minutes.
func requestsAfterOutage(t *testing.T) measures {
	const events = 2000
	fetch := func(_ context.Context, _ string, after tenure.Position) (page consumer.Page[int], _ error) {
		for n := after.SequenceNumber() + 1; n < events; n++ {
			key := strconv.FormatInt(n, 10)
			page.Events = append(page.Events, consumer.Event[int]{Position: tenure.At(n), Key: key})
		}
		return page, nil
	}

	ends := time.Now().Add(10 * time.Minute)
	var accepted, handled atomic.Int64
	handler := consumer.Batch(100, batchWait, func(_ context.Context, batch []consumer.Event[int]) error {
		if time.Now().Before(ends) {
			<-time.After(10 * time.Millisecond)
			return errDown
		}

		<-time.After(200 * time.Millisecond)
		accepted.Add(1)
		handled.Add(int64(len(batch)))
		return nil
	})

	source := consumer.Source{Group: groupOf("outage"), Partitions: balancer.Fixed("0")}
	defer joinSimulated(t, etcdsim.New(t, rand.Uint64()), consumer.Poll(source, time.Second, fetch), handler, 4)()
	<-time.After(time.Until(ends) + 10*time.Minute)

	require.EqualValues(t, events, handled.Load())
	return measures{requests: float64(accepted.Load())}
}

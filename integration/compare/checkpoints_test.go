package compare_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
)

const megabytesPerHour = "MB per hour" // of keys and values

// benchCheckpoints measures what consumers write to etcd, in virtual time. Each case has millions of events, and varies
// little, so it runs once.
func benchCheckpoints(t *testing.T, m mode) figures {
	failsFor := pick(m, 15*time.Minute, time.Minute)
	s := interleave(t, 1, writesOfFleet(pick(m, 1000, 100)), writesBehindFailingKey(failsFor))

	return figures{
		"fleet":        alone(s[0][etcdWrites]...),
		"fleet, bytes": alone(s[0][megabytesPerHour]...),
		"failing key":  alone(s[1][megabytesPerHour]...),
	}
}

// writesOfFleet measures 10 members with the default options, whose partitions each get 100 events a second.
func writesOfFleet(partitions int) candidate {
	return inVirtualTime(func(t *testing.T) measures {
		etcd := etcdsim.New(t, rand.Uint64())
		stream := traffic{partitions: partitions, keys: 1, perSecond: 100}.polledEvery(time.Second)

		// Calls take different times, as real ones do. Otherwise all partitions would reach CheckpointCount in the same
		// instant, and share a transaction.
		handler := consumer.Batch(100, 0, func(context.Context, []consumer.Event[time.Time]) error {
			<-time.After(rand.N(500 * time.Millisecond))
			return nil
		})

		for range 10 {
			defer joinSimulated(t, etcd, stream, handler, 1)()
		}

		<-time.After(11 * time.Second)
		return writesDuring(t, etcd, 20*time.Second)
	})
}

// writesBehindFailingKey measures a partition with 1,000 events a second, once one of its 100 keys has failed for a
// while.
func writesBehindFailingKey(failsFor time.Duration) candidate {
	return inVirtualTime(func(t *testing.T) measures {
		handler := consumer.Each(func(_ context.Context, e consumer.Event[time.Time]) error {
			if e.Key == "7" {
				return errors.New("no such customer")
			}
			return nil
		})

		etcd := etcdsim.New(t, rand.Uint64())
		stream := traffic{partitions: 1, keys: 100, perSecond: 1000}.polledEvery(200 * time.Millisecond)
		options := consumer.Options{Concurrency: 16}
		defer joinSimulatedWith(t, etcd, stream, handler, options)()

		<-time.After(failsFor)
		return writesDuring(t, etcd, time.Minute)
	})
}

// writesDuring measures the transactions that write to etcd, and their size.
func writesDuring(t *testing.T, etcd *etcdsim.Etcd, period time.Duration) measures {
	ctx, cancel := context.WithTimeout(t.Context(), period)
	defer cancel()

	client, _ := etcd.Client()
	revisions := make(map[int64]bool)
	var bytes int
	for response := range client.Watch(ctx, "/", clientv3.WithPrefix()) {
		for _, e := range response.Events {
			revisions[e.Kv.ModRevision] = true
			bytes += len(e.Kv.Key) + len(e.Kv.Value)
		}
	}

	return measures{
		etcdWrites:       float64(len(revisions)) / period.Seconds(),
		megabytesPerHour: float64(bytes) / 1e6 / period.Hours(),
	}
}

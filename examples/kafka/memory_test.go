//go:build kafka && unix

package main

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/examples/kafka/kafkastream"
	"github.com/tenure-go/tenure/integration/testkit/kafkatest"
)

// BufferBytes does not count what a reader has fetched but not yet returned. This test measures the heap of the whole
// process, so it is not parallel.
func TestStream_HoldsLittleOfBacklog(t *testing.T) {
	const topic, partitions = "backlog", 8
	broker := kafkatest.Start(t)
	produceBacklog(t, broker, topic, partitions)

	stream, err := kafkastream.New("eu", topic, "slow", kgo.SeedBrokers(broker.Addr()))
	require.NoError(t, err)
	defer stream.Close()

	// The handler is slow, so the consumer takes one event from each reader, and then has no room for more.
	for partition := range partitions {
		id := fmt.Sprint(partition)
		bounds, err := stream.Source().Bounds(t.Context(), id)
		require.NoError(t, err)

		start := bounds.Earliest.WithGeneration(bounds.Generation)
		reader, err := stream.Open(t.Context(), &consumer.Partition{ID: id}, start)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, reader.Close()) })

		page, err := reader.Read(t.Context(), 1)
		require.NoError(t, err)
		require.Len(t, page.Events, 1)
	}

	// Each reader holds less than 1 MiB. With the client's default limit, it would hold 12 MiB.
	require.Less(t, liveHeap(), int64(partitions*3<<20))
}

// produceBacklog creates a topic with 30,000 JSON records in each partition, compressed with zstd.
func produceBacklog(t *testing.T, broker *kafkatest.Broker, topic string, partitions int32) {
	t.Helper()
	client, err := kgo.NewClient(kgo.SeedBrokers(broker.Addr()), kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.ZstdCompression()), kgo.ProducerBatchMaxBytes(128<<10),
		kgo.MetadataMinAge(poll), kgo.UnknownTopicRetries(-1))
	require.NoError(t, err)
	defer client.Close()

	_, err = kadm.NewClient(client).CreateTopic(t.Context(), partitions, 1, nil, topic)
	require.NoError(t, err)

	const order = `{"type":"com.example.order.created","source":"/shop/checkout","id":"%x%x","customer":%d,` +
		`"amount":%d,"currency":"EUR","status":"pending","shipping":{"method":"standard","country":"DE"}}`
	for partition := range partitions {
		records := make([]*kgo.Record, 30_000)
		for i := range records {
			value := fmt.Appendf(nil, order, rand.Uint64(), rand.Uint64(), rand.IntN(1e6), rand.IntN(1e4))
			records[i] = &kgo.Record{Topic: topic, Partition: partition, Value: value}
		}
		require.NoError(t, client.ProduceSync(t.Context(), records...).FirstErr())
	}
}

func liveHeap() int64 {
	runtime.GC()
	runtime.GC() // This empties the pools.

	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

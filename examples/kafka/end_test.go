//go:build kafka && unix

package main

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/examples/kafka/kafkastream"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/kafkatest"
)

// RunToEnd returns although no handler ever gets the last offsets of the partitions.
func playRunToEnd(t *testing.T, broker *kafkatest.Broker) {
	p := newPlay(t, broker, 2)
	client := p.client(kgo.TransactionalID(p.topic))

	// Each partition ends with the marker of a commit.
	p.transact(client, 10, kgo.TryCommit)
	p.awaitStableOffsets(10 + 1)
	require.Equal(t, p.want, p.runToEnd())

	// The next run finds new records, and an aborted transaction after them.
	clear(p.want)
	p.transact(client, 10, kgo.TryCommit)
	p.transact(client, 10, kgo.TryAbort)
	p.awaitStableOffsets(3 * (10 + 1))
	require.Equal(t, p.want, p.runToEnd())

	// The last one finds nothing but an aborted transaction. The checkpoints still pass it.
	p.transact(client, 10, kgo.TryAbort)
	p.awaitStableOffsets(4 * (10 + 1))
	require.Empty(t, p.runToEnd())

	p.awaitPartitions(func(c *assert.CollectT, all []partition) {
		for _, partition := range all {
			assert.EqualValues(c, 4*(10+1)-1, partition.Checkpoint.SequenceNumber)
		}
	})
}

// awaitStableOffsets waits for each partition's last stable offset. Kafka writes a marker only after it has confirmed
// the end of the transaction.
func (p *play) awaitStableOffsets(want int64) {
	p.t.Helper()
	admin := p.admin()

	require.EventuallyWithT(p.t, func(c *assert.CollectT) {
		ends, err := admin.ListCommittedOffsets(p.t.Context(), p.topic)
		require.NoError(c, err)

		for partition := range int32(p.partitions) {
			require.Equal(c, want, ends[p.topic][partition].Offset)
		}
	}, patience, poll)
}

// runToEnd runs a new consumer to the end of the topic, and returns the values that it has handled, by key.
func (p *play) runToEnd() map[string][]string {
	p.t.Helper()
	stream, err := kafkastream.New("eu", p.topic, "billing", kgo.SeedBrokers(p.broker.Addr()))
	require.NoError(p.t, err)
	defer stream.Close()

	var mu sync.Mutex
	handled := make(map[string][]string)
	handler := consumer.Each(func(_ context.Context, e kafkastream.Event) error {
		mu.Lock()
		defer mu.Unlock()

		handled[e.Key] = append(handled[e.Key], string(e.Value.Value))
		return nil
	})

	etcd := etcdtest.NewClient(p.t, etcdtest.Shared())
	c, err := consumer.New(etcd, stream, handler, &consumer.Options{Prefix: "/" + p.topic})
	require.NoError(p.t, err)

	ctx, cancel := context.WithTimeout(p.t.Context(), patience)
	defer cancel()

	require.NoError(p.t, c.RunToEnd(ctx))
	require.NoError(p.t, ctx.Err(), "it has returned only at its deadline")

	return handled
}

package compare_test

import (
	"context"
	"fmt"
	"iter"
	"sync"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/etcdstore/sdkadapter"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/record"
)

// processors is a fleet of Event Hubs SDK Processors on the simulated hub, each with its own store and lease.
type processors struct {
	t        *testing.T
	w        *environment
	hub      *hubsim.Server
	strategy azeventhubs.ProcessorStrategy
	interval time.Duration
	group    *group // without members; watches the ownerships

	running sync.WaitGroup
	stop    context.CancelFunc
	ctx     context.Context //nolint:containedctx // It is canceled when the Processors stop.
}

func (w *environment) newProcessors(
	t *testing.T, hub *hubsim.Server, strategy azeventhubs.ProcessorStrategy, interval time.Duration, partitions int,
) *processors {
	t.Helper()
	parsed, err := azeventhubs.ParseConnectionString(hub.HubConnectionString())
	require.NoError(t, err)
	w.groups++
	id := record.FoldGroup(tenure.Group{
		Namespace: parsed.FullyQualifiedNamespace, Stream: *parsed.EntityPath,
		Name: fmt.Sprintf("processors-%d", w.groups),
	})
	p := &processors{
		t: t, w: w, hub: hub, strategy: strategy, interval: interval,
		group: newGroup(t, w.store, w.endpoints, id, partitions, 0),
	}
	p.ctx, p.stop = context.WithCancel(context.WithoutCancel(t.Context()))
	return p
}

// add starts n more Processors.
func (p *processors) add(n int) {
	p.t.Helper()
	for range n {
		client := etcdtest.NewClient(p.t, p.w.endpoints)
		store, err := etcdstore.NewCheckpointStore(p.t.Context(), client, nil)
		require.NoError(p.t, err)
		consumer, err := azeventhubs.NewConsumerClientFromConnectionString(p.hub.HubConnectionString(), "",
			p.group.spec.Group.Name, nil)
		require.NoError(p.t, err)
		processor, err := azeventhubs.NewProcessor(consumer, sdkadapter.New(store), &azeventhubs.ProcessorOptions{
			LoadBalancingStrategy: p.strategy, UpdateInterval: p.interval,
		})
		require.NoError(p.t, err)
		p.running.Go(func() {
			defer func() {
				ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
				defer cancel()
				_ = store.Close(ctx)
				_ = consumer.Close(ctx)
			}()
			_ = processor.Run(p.ctx) // A failed processor would own no partitions.
		})
		p.running.Go(func() {
			for partition := range nextPartitions(p.ctx, processor) {
				// The Processor considers the partition active until its client is closed.
				defer func() { _ = partition.Close(context.Background()) }()
			}
		})
	}
}

// nextPartitions yields a Processor's clients until ctx is canceled or the Processor has stopped.
func nextPartitions[C anyPartitionClient](ctx context.Context, processor anyProcessor[C]) iter.Seq[C] {
	return func(yield func(C) bool) {
		var none C
		for {
			partition := processor.NextPartitionClient(ctx)
			if partition == none || !yield(partition) {
				return
			}
		}
	}
}

func (p *processors) end() {
	p.stop()
	p.running.Wait()
	p.group.end()
}

// coldStartsOfProcessors returns the seconds until the SDK's Processors are balanced, for each strategy. The two fleets
// run concurrently, because they mostly wait for the interval.
func (w *environment) coldStartsOfProcessors(
	t *testing.T, partitions, members int, interval time.Duration,
) (balanced, greedy float64) {
	t.Helper()
	hub := hubsim.Start(t, hubsim.Options{Partitions: partitions})
	var running sync.WaitGroup
	for strategy, took := range map[azeventhubs.ProcessorStrategy]*float64{
		azeventhubs.ProcessorStrategyBalanced: &balanced,
		azeventhubs.ProcessorStrategyGreedy:   &greedy,
	} {
		p := w.newProcessors(t, hub, strategy, interval, partitions)
		defer p.end()
		p.add(members)
		running.Go(func() { *took = p.group.awaitBalance(members) })
	}
	running.Wait()
	return balanced, greedy
}

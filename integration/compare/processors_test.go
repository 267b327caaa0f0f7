package compare_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore/checkpointstore"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/internal/hubrules"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
)

// processors is a fleet of Event Hubs SDK Processors on the simulated hub, each with its own store and lease.
type processors struct {
	t        *testing.T
	w        *environment
	hub      *hubsim.Server
	strategy azeventhubs.ProcessorStrategy
	interval time.Duration // 0 means the SDK's default
	group    *group        // without members; watches the ownerships

	running sync.WaitGroup
	stop    context.CancelFunc
	ctx     context.Context //nolint:containedctx // It is canceled when the Processors stop.

	mu     sync.Mutex
	rounds []int             // by processor
	owners map[string]string // by partition
	moves  int
}

// countingStore counts a Processor's rounds and the partitions that it steals.
type countingStore struct {
	azeventhubs.CheckpointStore

	processors *processors
	processor  int
}

func (r countingStore) ListOwnership(
	ctx context.Context, namespace, hub, group string, options *azeventhubs.ListOwnershipOptions,
) ([]azeventhubs.Ownership, error) {
	r.processors.mu.Lock()
	r.processors.rounds[r.processor]++
	r.processors.mu.Unlock()
	return r.CheckpointStore.ListOwnership(ctx, namespace, hub, group, options)
}

func (r countingStore) ClaimOwnership(
	ctx context.Context, claims []azeventhubs.Ownership, options *azeventhubs.ClaimOwnershipOptions,
) ([]azeventhubs.Ownership, error) {
	won, err := r.CheckpointStore.ClaimOwnership(ctx, claims, options)
	r.processors.mu.Lock()
	defer r.processors.mu.Unlock()
	for _, o := range won {
		if before := r.processors.owners[o.PartitionID]; before != "" && before != o.OwnerID {
			r.processors.moves++
		}
		r.processors.owners[o.PartitionID] = o.OwnerID
	}
	return won, err
}

func (w *environment) newProcessors(
	t *testing.T, hub *hubsim.Server, strategy azeventhubs.ProcessorStrategy, interval time.Duration, partitions int,
) *processors {
	t.Helper()
	parsed, err := azeventhubs.ParseConnectionString(hub.HubConnectionString())
	require.NoError(t, err)
	w.groups++
	id := hubrules.Fold(tenure.Group{
		Namespace: parsed.FullyQualifiedNamespace, Stream: *parsed.EntityPath,
		Name: fmt.Sprintf("processors-%d", w.groups),
	})
	p := &processors{
		t: t, w: w, hub: hub, strategy: strategy, interval: interval,
		group: newGroup(t, w.store, w.endpoints, id, partitions, 0), owners: make(map[string]string),
	}
	p.ctx, p.stop = context.WithCancel(context.WithoutCancel(t.Context()))
	return p
}

// add starts n more Processors.
func (p *processors) add(n int) {
	p.t.Helper()
	for range n {
		client := etcdtest.NewClient(p.t, p.w.endpoints)
		store, err := checkpointstore.New(p.t.Context(), client, nil)
		require.NoError(p.t, err)
		consumer, err := azeventhubs.NewConsumerClientFromConnectionString(p.hub.HubConnectionString(), "",
			p.group.spec.Group.Name, nil)
		require.NoError(p.t, err)
		p.mu.Lock()
		counting := countingStore{CheckpointStore: store, processors: p, processor: len(p.rounds)}
		p.rounds = append(p.rounds, 0)
		p.mu.Unlock()
		processor, err := azeventhubs.NewProcessor(consumer, counting, &azeventhubs.ProcessorOptions{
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

func nextPartitions(
	ctx context.Context, processor *azeventhubs.Processor,
) func(yield func(*azeventhubs.ProcessorPartitionClient) bool) {
	return func(yield func(*azeventhubs.ProcessorPartitionClient) bool) {
		for {
			partition := processor.NextPartitionClient(ctx)
			if partition == nil || !yield(partition) {
				return
			}
		}
	}
}

// takeCounts returns the highest round count of any Processor and the number of stolen partitions, and resets both.
func (p *processors) takeCounts() (rounds, moves float64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	rounds, moves = float64(slices.Max(p.rounds)), float64(p.moves)
	clear(p.rounds)
	p.moves = 0
	return rounds, moves
}

func (p *processors) end() {
	p.stop()
	p.running.Wait()
	p.group.end()
}

// rebalancing measures how the SDK's Processor balances partitions.
func (w *environment) rebalancing(t *testing.T, partitions, members, rounds int, interval time.Duration) []figure {
	t.Helper()
	hub := hubsim.Start(t, hubsim.Options{Partitions: partitions})
	var all []figure
	for _, strategy := range []azeventhubs.ProcessorStrategy{
		azeventhubs.ProcessorStrategyBalanced, azeventhubs.ProcessorStrategyGreedy,
	} {
		var cold, coldMoves, joined, joinedMoves []float64
		for range rounds {
			p := w.newProcessors(t, hub, strategy, interval, partitions)
			p.add(members)
			p.group.awaitBalance(members)
			made, moved := p.takeCounts()
			cold, coldMoves = append(cold, made), append(coldMoves, moved)
			p.add(1)
			p.group.awaitBalance(members + 1)
			made, moved = p.takeCounts()
			joined, joinedMoves = append(joined, made), append(joinedMoves, moved)
			p.end()
		}
		what := fmt.Sprintf("%s, %d partitions, %d Processors: ", strategy, partitions, members)
		all = append(all,
			figure{name: what + "rounds until balanced after a cold start", values: cold},
			figure{name: what + "partitions stolen during the cold start", values: coldMoves},
			figure{name: what + "rounds until balanced after one more joins", values: joined},
			figure{name: what + "partitions stolen after the join", values: joinedMoves},
		)
	}
	return all
}

// rebalancingByDefault measures both strategies concurrently, with the default interval.
func (w *environment) rebalancingByDefault(t *testing.T, partitions, members int) []figure {
	t.Helper()
	hub := hubsim.Start(t, hubsim.Options{Partitions: partitions})
	strategies := []azeventhubs.ProcessorStrategy{
		azeventhubs.ProcessorStrategyBalanced, azeventhubs.ProcessorStrategyGreedy,
	}
	all := make([]figure, len(strategies))
	var running sync.WaitGroup
	for i, strategy := range strategies {
		p := w.newProcessors(t, hub, strategy, 0, partitions)
		p.add(members)
		running.Go(func() {
			name := fmt.Sprintf("%s, %d partitions, %d Processors, every 10 s: cold start until balanced", strategy,
				partitions, members)
			all[i] = figure{name: name, values: []float64{p.group.awaitBalance(members)}, unit: "s"}
		})
		defer p.end()
	}
	running.Wait()
	return all
}

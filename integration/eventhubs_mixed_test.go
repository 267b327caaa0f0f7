//go:build integration

package integration_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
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
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/internal/record"
)

// startProcessor starts a Processor of the SDK that uses the same records, with the loop of a typical program.
func (s *hubTest) startProcessor(name string, endpoints ...string) *runningConsumer {
	s.t.Helper()
	if len(endpoints) == 0 {
		endpoints = s.etcd
	}
	store, err := etcdstore.NewCheckpointStore(s.t.Context(), etcdtest.NewClient(s.t, endpoints),
		&etcdstore.CheckpointStoreOptions{LeaseTTL: memberTTL})
	require.NoError(s.t, err)
	processor, err := azeventhubs.NewProcessor(s.client(name, quickRetries).SDK(), sdkadapter.New(store),
		&azeventhubs.ProcessorOptions{
			UpdateInterval:        500 * time.Millisecond,
			LoadBalancingStrategy: azeventhubs.ProcessorStrategyGreedy,
			StartPositions:        fromEarliest,
		})
	require.NoError(s.t, err)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		if err := processor.Run(ctx); err != nil {
			s.t.Errorf("%s's processor ended with: %v", name, err)
		}
	})
	running.Go(func() {
		for {
			partition := processor.NextPartitionClient(ctx)
			if partition == nil {
				return
			}
			running.Go(func() { s.readPartition(ctx, name, partition) })
		}
	})
	a := &runningConsumer{name: name, stop: sync.OnceFunc(func() {
		cancel()
		running.Wait()
		closing, cancel := context.WithTimeout(context.Background(), awaitTimeout)
		defer cancel()
		if err := store.Close(closing); err != nil {
			s.t.Errorf("close %s's store: %v", name, err)
		}
	})}
	s.t.Cleanup(a.stop)
	return a
}

func (s *hubTest) readPartition(ctx context.Context, name string, partition *azeventhubs.ProcessorPartitionClient) {
	defer func() { _ = partition.Close(context.Background()) }() // fails if the link is lost
	for {
		waiting, cancel := context.WithTimeout(ctx, 20*time.Millisecond)
		events, err := partition.ReceiveEvents(waiting, 100, nil)
		cancel()
		if err != nil && (!errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil) {
			return
		}
		if len(events) == 0 {
			continue
		}
		for _, event := range events {
			s.recordHandled(partition.PartitionID(), handledEvent{name, event.SequenceNumber}, false)
		}
		// Write the checkpoint even if the program is stopping.
		saving, cancel := context.WithTimeout(context.WithoutCancel(ctx), awaitTimeout)
		err = partition.UpdateCheckpoint(saving, events[len(events)-1], nil)
		cancel()
		switch {
		case errors.Is(err, tenure.ErrOwnershipLost):
			s.mu.Lock()
			s.events[name] = append(s.events[name], "rejected")
			s.changed.Broadcast()
			s.mu.Unlock()
			return
		case err != nil && !errors.Is(err, tenure.ErrCheckpointConflict):
			s.t.Errorf("%s cannot checkpoint: %v", name, err)
			return
		}
	}
}

// Consumers replace the SDK's Processors one by one. While Processors remain, consumers steal their share from them and
// use the same owner level. Afterwards they use a higher one.
func TestProcessor_ReplacedByConsumers(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 4, AppendRate: 400})
	x, y := s.startProcessor("x"), s.startProcessor("y")
	s.awaitOwners(map[string]int{"x": 2, "y": 2})

	a := s.join("a", program{})
	owners := s.ownersInEtcd()
	s.await("a reads a partition", func() bool { return slices.Contains(slices.Collect(maps.Values(s.readers())), "a") })
	held := owners()
	require.Equal(t, []string{"a", "x", "y"}, slices.Compact(slices.Sorted(maps.Values(held))))

	s.awaitMoreEvents(1000) // The Processors rebalance five times, and none takes a partition back.
	require.Equal(t, held, owners())
	s.await("the owners read their partitions", func() bool { return maps.Equal(held, s.readers()) })

	x.stop()
	s.awaitOwners(map[string]int{"a": 2, "y": 2})
	for _, receiver := range s.hub.Receivers() {
		require.NotNil(t, receiver.Epoch)
		require.Zero(t, *receiver.Epoch, "the owner level of partition %s", receiver.Partition)
	}

	y.stop()
	s.awaitOwners(map[string]int{"a": 4})
	b := s.join("b", program{})
	s.awaitShares(map[string]int{"a": 2, "b": 2})
	for _, receiver := range s.hub.Receivers() {
		if receiver.Name == "b" {
			require.Positive(t, *receiver.Epoch)
		}
	}
	s.awaitAll()
	a.stop()
	b.stop()
	t.Logf("%d events were repeated", s.requireNoneLost())
	require.Empty(t, s.late)
}

// A Processor cannot reach etcd for longer than the TTL, but keeps reading. Another one resumes from the last
// checkpoints, and the store rejects the first one's late checkpoints. Later the first one gets partitions again.
func TestProcessor_LateCheckpointsAreRejected(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 4, AppendRate: 400})
	proxy := faultproxy.New(t, strings.TrimPrefix(s.etcd[0], "http://"))
	x, y := s.startProcessor("x", "http://"+proxy.Addr()), s.startProcessor("y")
	s.awaitOwners(map[string]int{"x": 2, "y": 2})

	// The lease of x expires while its checkpoints wait for etcd.
	proxy.Cut()
	s.awaitOwners(map[string]int{"y": 4})
	rejected := len(s.eventsOf("x"))

	proxy.Heal(faultproxy.DropHeld)
	s.await("a late checkpoint is rejected", func() bool { return len(s.events["x"]) > rejected })

	s.awaitOwners(map[string]int{"x": 2, "y": 2})
	s.awaitAll()
	x.stop()
	y.stop()
	t.Logf("%d events were repeated", s.requireNoneLost())
}

// A Processor joins consumers and steals partitions from them, as Processors do from each other. This stops the
// handlers, and no event is lost.
func TestProcessor_JoinsConsumers(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 4, AppendRate: 400})
	a := s.join("a", program{})
	s.awaitShares(map[string]int{"a": 4})
	x := s.startProcessor("x")
	s.awaitOwners(map[string]int{"a": 2, "x": 2})
	s.await("a notices the loss", func() bool { return slices.Contains(s.events["a"], "lost") })
	a.stop()
	s.awaitShares(map[string]int{"x": 4})
	s.awaitAll()
	x.stop()
	t.Logf("%d events were repeated", s.requireNoneLost())
	require.Empty(t, s.late)
}

// ownersInEtcd returns a function that lists the owner of each owned partition.
func (s *hubTest) ownersInEtcd() func() map[string]string {
	store := s.store()

	return func() map[string]string {
		ownerships, err := store.ListOwnership(s.t.Context(), record.FoldGroup(s.group()))
		require.NoError(s.t, err)

		owners := make(map[string]string)
		for _, o := range ownerships {
			if o.OwnerID != "" {
				owners[o.PartitionID] = o.OwnerID
			}
		}
		return owners
	}
}

// awaitOwners is awaitShares for groups with Processors. A Processor keeps reading a partition that it has lost until
// it writes a checkpoint. Until then, the last event can be either reader's, so the readers must also be the owners in
// etcd.
func (s *hubTest) awaitOwners(shares map[string]int) {
	s.t.Helper()
	owners := s.ownersInEtcd()

	s.await(fmt.Sprintf("the owners read their partitions, with the shares %v", shares), func() bool {
		return maps.Equal(s.shares(), shares) && maps.Equal(s.readers(), owners())
	})
}

func (s *hubTest) eventsOf(name string) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.events[name])
}

// awaitMoreEvents waits until this many more events have been handled.
func (s *hubTest) awaitMoreEvents(events int) {
	s.t.Helper()
	total := func() (sum int) {
		for _, handled := range s.handled {
			sum += len(handled)
		}
		return sum
	}
	s.mu.Lock()
	before := total()
	s.mu.Unlock()
	s.await("some more events are handled", func() bool { return total() >= before+events })
}

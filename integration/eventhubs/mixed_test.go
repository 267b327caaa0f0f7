//go:build integration

package eventhubs_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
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

// A group can migrate from the SDK's Processors to consumers one process at a time, without losing an event.
func TestProcessor_ReplacedByConsumers(t *testing.T) {
	t.Parallel()

	s := newHubTest(t, hubsim.Options{Partitions: 4, AppendRate: 400})
	x := s.startProcessor("x")
	y := s.startProcessor("y")
	s.awaitOwners(map[string]int{"x": 2, "y": 2})

	// The first consumer joins, and steals its share from the Processors.
	a := s.join("a", program{})
	currentOwners := s.ownersInEtcd()
	s.await("a reads a partition", func() bool { return slices.Contains(slices.Collect(maps.Values(s.readers())), "a") })
	owners := currentOwners()
	require.Equal(t, []string{"a", "x", "y"}, slices.Compact(slices.Sorted(maps.Values(owners))))

	// The Processors accept that as fair. They rebalance five times during 1,000 events, and steal nothing back.
	s.awaitMoreEvents(1000)
	require.Equal(t, owners, currentOwners())
	s.await("the owners read their partitions", func() bool { return maps.Equal(owners, s.readers()) })

	// One Processor stops. While the other remains, the consumer reads at the Processors' owner level, which is 0.
	// Otherwise the hub would refuse a Processor that steals one of its partitions.
	x.stop()
	s.awaitOwners(map[string]int{"a": 2, "y": 2})
	levels := s.ownerLevels()
	require.NotEmpty(t, levels["a"])
	for name, ofReaders := range levels {
		require.Equal(t, make([]int64, len(ofReaders)), ofReaders, "the owner levels of %s", name)
	}

	// The last Processor stops. A consumer that joins now reads at a higher level.
	y.stop()
	s.awaitOwners(map[string]int{"a": 4})
	b := s.join("b", program{})
	s.awaitShares(map[string]int{"a": 2, "b": 2})
	levels = s.ownerLevels()
	require.NotEmpty(t, levels["b"])
	require.Positive(t, slices.Min(levels["b"]))

	// Every event is handled, and no consumer has begun one after its context was canceled.
	s.awaitAll()
	a.stop()
	b.stop()
	t.Logf("%d events were repeated", s.requireNoneLost())
	require.Empty(t, s.late)
}

// A Processor does not notice that it has lost a partition, and still writes checkpoints for it. The store must reject
// them, or they would move the new owner's checkpoint back (G3).
func TestProcessor_LateCheckpointsAreRejected(t *testing.T) {
	t.Parallel()

	s := newHubTest(t, hubsim.Options{Partitions: 4, AppendRate: 400})
	link := faultproxy.New(t, strings.TrimPrefix(s.etcd[0], "http://"))

	// x starts first, so that y never touches the two readers that x keeps. If they started together, y could open
	// partitions that x has already stolen. That disconnects the readers of x, which then have no checkpoint to write.
	x := s.startProcessorWith("x", []string{"http://" + link.Addr()}, expiringTTL)
	s.awaitOwners(map[string]int{"x": 4})
	y := s.startProcessor("y")
	s.awaitOwners(map[string]int{"x": 2, "y": 2})

	// The lease of x expires while its checkpoints wait for etcd, and y takes over.
	link.Cut()
	s.awaitOwners(map[string]int{"y": 4})
	earlier := s.rejections("x")

	// The link is back, and the waiting checkpoints are too late.
	link.Heal(faultproxy.DropHeld)
	s.await("a late checkpoint is rejected", func() bool { return len(s.events["x"]) > earlier })

	// The rejection is not permanent: x gets its share again, and no event is lost.
	s.awaitOwners(map[string]int{"x": 2, "y": 2})
	s.awaitAll()
	x.stop()
	y.stop()
	t.Logf("%d events were repeated", s.requireNoneLost())
}

// A Processor steals partitions from a consumer without asking, as it would from another Processor. That stops the
// consumer's handlers, and loses no event.
func TestProcessor_JoinsConsumers(t *testing.T) {
	t.Parallel()

	s := newHubTest(t, hubsim.Options{Partitions: 4, AppendRate: 400})
	a := s.join("a", program{})
	s.awaitShares(map[string]int{"a": 4})

	// A Processor joins, and steals half of the partitions.
	x := s.startProcessor("x")
	s.awaitOwners(map[string]int{"a": 2, "x": 2})
	s.await("a notices the loss", func() bool { return slices.Contains(s.events["a"], "lost") })

	// The consumer leaves, and the Processor claims the rest.
	a.stop()
	s.awaitShares(map[string]int{"x": 4})

	// Every event is handled, and the consumer has begun none after its context was canceled.
	s.awaitAll()
	x.stop()
	t.Logf("%d events were repeated", s.requireNoneLost())
	require.Empty(t, s.late)
}

// startProcessor starts a Processor of the SDK that uses the same records, with the loop of a typical program.
func (s *hubTest) startProcessor(name string) *runningConsumer {
	s.t.Helper()

	return s.startProcessorWith(name, s.etcd, lastingTTL)
}

// startProcessorWith is startProcessor with these endpoints of etcd and this lease TTL.
func (s *hubTest) startProcessorWith(name string, endpoints []string, leaseTTL time.Duration) *runningConsumer {
	s.t.Helper()

	store, err := etcdstore.NewCheckpointStore(s.t.Context(), etcdtest.NewClient(s.t, endpoints),
		&etcdstore.CheckpointStoreOptions{LeaseTTL: leaseTTL})
	require.NoError(s.t, err)

	processor := s.startProcessorOn(name, sdkadapter.New(store))

	// Closing the store releases the partitions.
	stop := sync.OnceFunc(func() {
		processor.stop()

		closing, cancel := context.WithTimeout(context.Background(), awaitTimeout)
		defer cancel()
		if err := store.Close(closing); err != nil {
			s.t.Errorf("close %s's store: %v", name, err)
		}
	})
	s.t.Cleanup(stop)

	return &runningConsumer{name: name, stop: stop}
}

// startProcessorOn is startProcessor with any checkpoint store.
func (s *hubTest) startProcessorOn(name string, store azeventhubs.CheckpointStore) *runningConsumer {
	s.t.Helper()

	processor, err := azeventhubs.NewProcessor(s.client(name, quickRetries).SDK(), store, &azeventhubs.ProcessorOptions{
		UpdateInterval:        500 * time.Millisecond,
		LoadBalancingStrategy: azeventhubs.ProcessorStrategyGreedy,
		StartPositions:        fromEarliest,
	})
	require.NoError(s.t, err)

	return runProcessor(s, name, processor.Run, processor.NextPartitionClient)
}

// partitionClient has the methods that the SDK's client of a partition shares with that of package sdkadapter.
type partitionClient interface {
	PartitionID() string
	ReceiveEvents(ctx context.Context, count int, options *azeventhubs.ReceiveEventsOptions) ([]hubEvent, error)
	UpdateCheckpoint(ctx context.Context, event hubEvent, options *azeventhubs.UpdateCheckpointOptions) error
	Close(ctx context.Context) error
}

// runProcessor runs the loop of a typical program on the methods of either kind of Processor.
func runProcessor[Client interface {
	comparable
	partitionClient
}](s *hubTest, name string, run func(context.Context) error, next func(context.Context) Client) *runningConsumer {
	// The Processor balances in one goroutine, and the program starts a reader for each partition that it claims.
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		if err := run(ctx); err != nil {
			s.t.Errorf("%s's processor ended with: %v", name, err)
		}
	})
	running.Go(func() {
		var none Client
		for partition := next(ctx); partition != none; partition = next(ctx) {
			running.Go(func() { s.readPartition(ctx, name, partition) })
		}
	})

	stop := sync.OnceFunc(func() {
		cancel()
		running.Wait()
	})
	s.t.Cleanup(stop)

	return &runningConsumer{name: name, stop: stop}
}

// readPartition handles batches of events and checkpoints each, until the partition is lost or ctx is canceled.
func (s *hubTest) readPartition(ctx context.Context, name string, partition partitionClient) {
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
		case errors.Is(err, tenure.ErrOwnershipLost), isRejectedByGateway(err):
			s.recordRejection(name)
			return
		case err != nil && !errors.Is(err, tenure.ErrCheckpointConflict):
			s.t.Errorf("%s cannot checkpoint: %v", name, err)
			return
		}
	}
}

// isRejectedByGateway reports whether the gateway has rejected the checkpoint of a former owner.
func isRejectedByGateway(err error) bool {
	response, ok := errors.AsType[*azcore.ResponseError](err)
	return ok && response.StatusCode == http.StatusPreconditionFailed
}

// recordRejection records that the store has rejected a Processor's checkpoint. The SDK's Processors have no other
// events.
func (s *hubTest) recordRejection(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.events[name] = append(s.events[name], "rejected")
	s.changed.Broadcast()
}

// rejections returns how many checkpoints of a Processor the store has rejected.
func (s *hubTest) rejections(name string) int {
	s.mu.Lock()
	defer s.mu.Unlock()

	return len(s.events[name])
}

// ownerLevels returns the owner levels of the hub's open readers, by consumer.
func (s *hubTest) ownerLevels() map[string][]int64 {
	s.t.Helper()

	levels := make(map[string][]int64)
	for _, receiver := range s.hub.Receivers() {
		require.NotNil(s.t, receiver.Epoch, "the owner level of partition %s", receiver.Partition)
		levels[receiver.Name] = append(levels[receiver.Name], *receiver.Epoch)
	}

	return levels
}

// ownersInEtcd returns a function that lists the owner of each owned partition.
func (s *hubTest) ownersInEtcd() func() map[string]string {
	store := s.store()

	return func() map[string]string {
		ownerships, err := store.ListOwnership(s.t.Context(), record.FoldGroup(s.group()))
		require.NoError(s.t, err)

		owners := make(map[string]string)
		for _, ownership := range ownerships {
			if ownership.OwnerID != "" {
				owners[ownership.PartitionID] = ownership.OwnerID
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

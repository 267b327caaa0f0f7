//go:build integration

package eventhubs_test

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/etcdstore/sdkadapter"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

const processorPrefix = "/processors"

// sdkProcessor is a running Processor of sdkadapter.NewProcessor, which has opened all partitions.
type sdkProcessor struct {
	t          *testing.T
	partitions map[string]*sdkadapter.PartitionClient
	stop       func()
}

func (s *hubTest) startSDKProcessor(starts azeventhubs.StartPositions) *sdkProcessor {
	t := s.t
	t.Helper()

	if starts.Default == (azeventhubs.StartPosition{}) {
		starts.Default.Latest = new(true)
	}

	client := s.client("", azeventhubs.RetryOptions{}).SDK()
	processor, err := sdkadapter.NewProcessor(t.Context(), etcdtest.NewClient(t, s.etcd), client, &sdkadapter.Options{
		Processor: &azeventhubs.ProcessorOptions{
			LoadBalancingStrategy: azeventhubs.ProcessorStrategyGreedy, StartPositions: starts,
		},
		Member: &balancer.Options{Prefix: processorPrefix, LeaseTTL: time.Minute},
	})
	require.NoError(t, err)

	running, cancel := context.WithTimeout(t.Context(), awaitTimeout)
	result := make(chan error, 1)
	go func() { result <- processor.Run(running) }()

	partitions := make(map[string]*sdkadapter.PartitionClient)
	p := &sdkProcessor{t: t, partitions: partitions, stop: func() {
		cancel()
		for _, partition := range partitions {
			require.NoError(t, partition.Close(t.Context()))
		}

		require.NoError(t, <-result)
		require.NoError(t, processor.Close(t.Context()))
	}}

	for range s.hub.Stats() {
		partition := processor.NextPartitionClient(running)
		require.NotNil(t, partition)
		p.partitions[partition.PartitionID()] = partition
	}

	return p
}

// handleNext checkpoints a partition's next event, and returns its sequence number.
func (p *sdkProcessor) handleNext(partition string) int64 {
	p.t.Helper()

	ctx, cancel := context.WithTimeout(p.t.Context(), awaitTimeout)
	defer cancel()

	events, err := p.partitions[partition].ReceiveEvents(ctx, 1, nil)
	require.NoError(p.t, err)
	require.NoError(p.t, p.partitions[partition].UpdateCheckpoint(ctx, events[0], nil))

	return events[0].SequenceNumber
}

func TestNewProcessor_LooksUpLatestOnce(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 2})
	s.hub.Append("0", 10)

	// A new group starts with the SDK's default position, and stops before any event arrives.
	s.startSDKProcessor(azeventhubs.StartPositions{}).stop()

	// During its restart, the hub grows and gets events.
	s.hub.Grow(3)
	for _, partition := range []string{"0", "1", "2"} {
		s.hub.Append(partition, 5)
	}

	p := s.startSDKProcessor(azeventhubs.StartPositions{})
	defer p.stop()

	require.EqualValues(t, 10, p.handleNext("0"))
	require.EqualValues(t, 0, p.handleNext("1"))
	require.EqualValues(t, 0, p.handleNext("2"))

	// All of that has used the store's prefix.
	elsewhere, err := etcdtest.NewClient(t, s.etcd).Get(t.Context(), "/tenure/v1/", clientv3.WithPrefix())
	require.NoError(t, err)
	require.Empty(t, elsewhere.Kvs)
}

func TestNewProcessor_KeepsOtherStartPositions(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 3, Events: 30})

	p := s.startSDKProcessor(azeventhubs.StartPositions{
		Default: azeventhubs.StartPosition{Earliest: new(true)},
		PerPartition: map[string]azeventhubs.StartPosition{
			"1": {SequenceNumber: new(int64(4))},
			"2": {Latest: new(true)},
		},
	})
	defer p.stop()

	s.hub.Append("2", 1)
	require.EqualValues(t, 0, p.handleNext("0"))
	require.EqualValues(t, 5, p.handleNext("1"))
	require.EqualValues(t, 10, p.handleNext("2"))
}

func TestNewProcessor_FindsRecreatedHub(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 10})

	before := s.startSDKProcessor(azeventhubs.StartPositions{})
	s.hub.Append("0", 1)
	require.EqualValues(t, 10, before.handleNext("0"))
	before.stop()

	s.hub.Recreate(1)
	s.hub.Append("0", 30)

	after := s.startSDKProcessor(azeventhubs.StartPositions{})
	defer after.stop()

	require.EqualValues(t, 0, after.handleNext("0"))
}

func TestNewProcessor_HealsItsGroup(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 10})

	// The empty etcd must not reach the old revision before the Processor has returned.
	etcd := etcdtest.StartProcesses(t, 1)
	s.etcd = etcd.Endpoints()
	client := etcd.Client(t)
	for range 100 {
		_, err := client.Put(t.Context(), "key", "")
		require.NoError(t, err)
	}

	before := s.startSDKProcessor(azeventhubs.StartPositions{})
	s.hub.Append("0", 1)
	require.EqualValues(t, 10, before.handleNext("0"))

	// Events arrive while etcd is replaced. A new group would start after them.
	etcd.Wipe(0)
	s.hub.Append("0", 5)
	etcd.Restart(0)

	require.Eventually(t, func() bool {
		found, err := client.Get(t.Context(), processorPrefix, clientv3.WithPrefix())
		isCheckpoint := func(kv *mvccpb.KeyValue) bool { return strings.HasSuffix(string(kv.Key), "/checkpoint/0") }

		return err == nil && slices.ContainsFunc(found.Kvs, isCheckpoint)
	}, awaitTimeout, 50*time.Millisecond)
	before.stop()

	after := s.startSDKProcessor(azeventhubs.StartPositions{})
	defer after.stop()

	require.EqualValues(t, 11, after.handleNext("0"))
}

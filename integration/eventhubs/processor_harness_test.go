//go:build integration

package eventhubs_test

import (
	"cmp"
	"context"
	"sync"
	"testing"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap/zapcore"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/etcdstore/sdkadapter"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// fromLatest starts after the last event.
var fromLatest = azeventhubs.StartPositions{Default: azeventhubs.StartPosition{Latest: new(true)}}

// passesOverEvents is part of the warning of a new group that starts at the latest event.
const passesOverEvents = "passing over any events"

// processorProgram holds the options of a Processor of sdkadapter.NewProcessor. For the SDK's own Processor, see
// startProcessor.
type processorProgram struct {
	starts    azeventhubs.StartPositions // none are stated by default
	member    balancer.Options
	client    *azeventhubs.ConsumerClient // defaults to a new one
	endpoints []string
	log       zapcore.Core // also receives the log; may be nil
}

// newProcessor returns a Processor that does not run yet.
func (s *hubTest) newProcessor(name string, p processorProgram) *sdkadapter.Processor {
	s.t.Helper()

	p.member.OwnerID = name
	p.member.LeaseTTL = cmp.Or(p.member.LeaseTTL, lastingTTL)
	p.member.Logger = s.logger(name, p.log)
	p.member.OnEvent = s.recordEvents(name, p.member.OnEvent)
	if p.client == nil {
		p.client = s.client(name, quickRetries).SDK()
	}
	if p.endpoints == nil {
		p.endpoints = s.etcd
	}

	// The Processor must outlive this context.
	ctx, cancel := context.WithTimeout(s.t.Context(), awaitTimeout)
	defer cancel()

	processor, err := sdkadapter.NewProcessor(ctx, etcdtest.NewClient(s.t, p.endpoints), p.client, &sdkadapter.Options{
		Processor: &azeventhubs.ProcessorOptions{StartPositions: p.starts},
		Member:    &p.member,
	})
	require.NoError(s.t, err)

	return processor
}

// joinProcessor starts a Processor with the loop of a typical program, which runs until it is stopped or the test ends.
func (s *hubTest) joinProcessor(name string, p processorProgram) *runningConsumer {
	s.t.Helper()

	processor := s.newProcessor(name, p)
	return runProcessor(s, name, processor.Run, processor.NextPartitionClient)
}

// openedProcessor is a running Processor whose program is the test.
type openedProcessor struct {
	t          *testing.T
	partitions map[string]*sdkadapter.PartitionClient
	cancel     func() // cancels the context of Run
	stop       func() // closes the clients, and waits for Run
}

// openProcessor starts a Processor, and waits until it has handed out a client for each partition of the hub.
func (s *hubTest) openProcessor(name string, p processorProgram) *openedProcessor {
	t := s.t
	t.Helper()

	processor := s.newProcessor(name, p)
	running, cancel := context.WithCancel(context.Background())
	result := make(chan error, 1)
	go func() { result <- processor.Run(running) }()

	partitions := make(map[string]*sdkadapter.PartitionClient)
	stop := sync.OnceFunc(func() {
		cancel()
		for _, partition := range partitions {
			require.NoError(t, partition.Close(context.Background()))
		}

		require.NoError(t, <-result)
	})
	t.Cleanup(stop)

	ctx, stopWaiting := context.WithTimeout(t.Context(), awaitTimeout)
	defer stopWaiting()

	hub, err := s.client("test", quickRetries).GetEventHubProperties(ctx, nil)
	require.NoError(t, err)

	for range hub.PartitionIDs {
		partition := processor.NextPartitionClient(ctx)
		require.NotNil(t, partition)
		partitions[partition.PartitionID()] = partition
	}

	return &openedProcessor{t: t, partitions: partitions, cancel: cancel, stop: stop}
}

// handleNext checkpoints a partition's next event, and returns its sequence number.
func (p *openedProcessor) handleNext(partition string) int64 {
	p.t.Helper()

	ctx, cancel := context.WithTimeout(p.t.Context(), awaitTimeout)
	defer cancel()

	events, err := p.partitions[partition].ReceiveEvents(ctx, 1, nil)
	require.NoError(p.t, err)
	require.NoError(p.t, p.partitions[partition].UpdateCheckpoint(ctx, events[0], nil))

	return events[0].SequenceNumber
}

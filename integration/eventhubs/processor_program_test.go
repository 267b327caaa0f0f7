//go:build integration

package eventhubs_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
	"github.com/tenure-go/tenure/etcdstore/sdkadapter"
	"github.com/tenure-go/tenure/integration/internal/member"
)

// processorEnv makes the test binary call runReportingProcessor, if it is not empty.
const processorEnv = "TENURE_TEST_PROCESSOR"

type reportKind string

const (
	reportStarted reportKind = "started" // the process handles SIGTERM from now on
	reportClaim   reportKind = "claim"
	reportBatch   reportKind = "batch"  // the program has handled it
	reportStored  reportKind = "stored" // UpdateCheckpoint has returned nil for event Last
)

// report is a line of runReportingProcessor. Its times are on the clock that all processes share.
type report struct {
	Kind      reportKind
	Owner     string
	Partition string
	At        time.Duration

	Token       int64 // of the process's latest claim of the partition
	First, Last int64 // sequence numbers

	Asked, Received time.Duration // before and after the call of ReceiveEvents
}

// reportingProcessor is a program that reports what it does.
type reportingProcessor struct {
	mu     sync.Mutex
	tokens map[string]int64 // by partition
}

// runReportingProcessor runs until SIGTERM. Like the SDK's example, it exits on any error but that of a move.
func runReportingProcessor() error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()

	p := &reportingProcessor{tokens: make(map[string]int64)}
	p.print(report{Kind: reportStarted})

	if err := p.run(ctx); !errors.Is(err, context.Canceled) {
		return err
	}

	return nil
}

func (p *reportingProcessor) run(ctx context.Context) error {
	client, err := azeventhubs.NewConsumerClientFromConnectionString(os.Getenv("EVENTHUB_CONNECTION_STRING"), "",
		azeventhubs.DefaultConsumerGroup, &azeventhubs.ConsumerClientOptions{RetryOptions: quickRetries})
	if err != nil {
		return err
	}
	defer func() { _ = client.Close(context.Background()) }()

	etcd, err := etcdenv.Connect(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = etcd.Close() }()

	processor, err := sdkadapter.NewProcessor(ctx, etcd, client, &sdkadapter.Options{
		Processor: &azeventhubs.ProcessorOptions{StartPositions: fromEarliest},
		Member:    &balancer.Options{OnEvent: p.noteClaim},
	})
	if err != nil {
		return err
	}

	var readers sync.WaitGroup
	defer readers.Wait()

	readers.Go(func() {
		for {
			partition := processor.NextPartitionClient(ctx)
			if partition == nil {
				return
			}

			readers.Go(func() {
				if err := p.read(ctx, partition); !isNormalEnd(err) {
					exitWith(fmt.Errorf("partition %s: %w", partition.PartitionID(), err))
				}
			})
		}
	})

	return processor.Run(ctx)
}

func isNormalEnd(err error) bool {
	if sdkErr, ok := errors.AsType[*azeventhubs.Error](err); ok {
		return sdkErr.Code == azeventhubs.ErrorCodeOwnershipLost
	}

	return errors.Is(err, context.Canceled)
}

// read handles batches until a call fails. It checkpoints only every fifth, and before it closes the client. A
// checkpoint after each batch would stop a former owner, and hide that ReceiveEvents still gives it events.
func (p *reportingProcessor) read(ctx context.Context, partition *sdkadapter.PartitionClient) error {
	defer func() { _ = partition.Close(ctx) }()

	var last hubEvent
	for batches := 1; ; batches++ {
		asked := member.Now()
		events, err := partition.ReceiveEvents(ctx, 10, nil)
		if err != nil {
			p.checkpoint(partition, last)
			return err
		}

		last = events[len(events)-1]
		batch := report{
			Kind: reportBatch, Partition: partition.PartitionID(), Token: p.token(partition.PartitionID()),
			First: events[0].SequenceNumber, Last: last.SequenceNumber, Asked: asked, Received: member.Now(),
		}

		if batch.Last-batch.First+1 != int64(len(events)) {
			return fmt.Errorf("a batch from %d to %d has %d events", batch.First, batch.Last, len(events))
		}

		// The work takes long enough that faults and moves often interrupt it.
		<-time.After(30 * time.Millisecond)
		p.print(batch)

		if batches%5 == 0 {
			p.checkpoint(partition, last)
		}
	}
}

// checkpoint stores an event unless it is nil, even after SIGTERM. It ignores the loss of the partition, so
// ReceiveEvents alone must stop the reader.
func (p *reportingProcessor) checkpoint(partition *sdkadapter.PartitionClient, event hubEvent) {
	if event == nil {
		return
	}

	switch err := partition.UpdateCheckpoint(context.Background(), event, nil); {
	case err == nil:
		p.print(report{Kind: reportStored, Partition: partition.PartitionID(), Last: event.SequenceNumber})
	case !errors.Is(err, tenure.ErrOwnershipLost):
		exitWith(fmt.Errorf("checkpoint of partition %s: %w", partition.PartitionID(), err))
	}
}

func (p *reportingProcessor) noteClaim(event balancer.Event) {
	if event.Kind != balancer.EventClaimed {
		return
	}

	p.mu.Lock()
	p.tokens[event.Partition] = event.FencingToken
	p.mu.Unlock()

	p.print(report{Kind: reportClaim, Partition: event.Partition, Token: event.FencingToken})
}

func (p *reportingProcessor) token(partition string) int64 {
	p.mu.Lock()
	defer p.mu.Unlock()

	return p.tokens[partition]
}

func (*reportingProcessor) print(r report) {
	r.Owner = os.Getenv("TENURE_OWNER_ID")
	r.At = member.Now()

	if err := json.NewEncoder(os.Stdout).Encode(r); err != nil {
		exitWith(err)
	}
}

package compare_test

import (
	"context"
	"encoding/json"
	"os"
	"os/signal"
	"sync"
	"syscall"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/checkpoints"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
)

const (
	// blobGroupEnv makes the test binary run a Processor in that consumer group.
	blobGroupEnv = "TENURE_BENCH_BLOB_GROUP"
	// blobHubEnv holds the hub's connection string. The gateway does not know this variable, so it cannot ask the hub
	// for the partition IDs.
	blobHubEnv = "TENURE_BENCH_BLOB_HUB"

	storageEnv    = "AZURE_STORAGE_CONNECTION_STRING"
	blobContainer = "checkpoints"
)

// blobReport is a line of a Processor's output.
type blobReport struct {
	Kind           blobReportKind
	PID            int
	Partition      string
	SequenceNumber int64
}

type blobReportKind string

const (
	processStarted     blobReportKind = "started"
	partitionOpened    blobReportKind = "opened"
	partitionClosed    blobReportKind = "closed"
	eventReceived      blobReportKind = "received"
	checkpointDelayed  blobReportKind = "delayed"
	checkpointWritten  blobReportKind = "written"
	checkpointRejected blobReportKind = "rejected"
)

// runBlobProcessor runs the SDK's Processor with its default options and its BlobStore, and checkpoints every event.
// After SIGUSR1, it delays the next checkpoint until SIGCONT, so a pause can fall between an event and its checkpoint.
func runBlobProcessor(group string) error {
	store, err := newBlobStore(os.Getenv(storageEnv))
	if err != nil {
		return err
	}
	hub, err := azeventhubs.NewConsumerClientFromConnectionString(os.Getenv(blobHubEnv), "", group, nil)
	if err != nil {
		return err
	}
	processor, err := azeventhubs.NewProcessor(hub, store, nil)
	if err != nil {
		return err
	}
	delay, resume := make(chan os.Signal, 1), make(chan os.Signal, 1)
	signal.Notify(delay, syscall.SIGUSR1)
	signal.Notify(resume, syscall.SIGCONT)
	printReport(processStarted, "", 0)

	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() {
		for partition := range nextPartitions(ctx, processor) {
			running.Go(func() { readPartition(ctx, partition, delay, resume) })
		}
	})
	return processor.Run(ctx)
}

// readPartition reads until receiving or a checkpoint fails, as Dapr's component does.
func readPartition(ctx context.Context, p *azeventhubs.ProcessorPartitionClient, delay, resume <-chan os.Signal) {
	printReport(partitionOpened, p.PartitionID(), 0)
	defer func() {
		printReport(partitionClosed, p.PartitionID(), 0)
		_ = p.Close(ctx) // The link may be gone already.
	}()
	for {
		events, err := p.ReceiveEvents(ctx, 1, nil)
		if err != nil {
			return
		}
		for _, event := range events {
			printReport(eventReceived, p.PartitionID(), event.SequenceNumber)
			select {
			case <-delay:
				printReport(checkpointDelayed, p.PartitionID(), event.SequenceNumber)
				select {
				case <-resume:
				case <-ctx.Done():
				}
			default:
			}
			if err := p.UpdateCheckpoint(ctx, event, nil); err != nil {
				printReport(checkpointRejected, p.PartitionID(), event.SequenceNumber)
				return
			}
			printReport(checkpointWritten, p.PartitionID(), event.SequenceNumber)
		}
	}
}

func printReport(kind blobReportKind, partition string, sequenceNumber int64) {
	report := blobReport{Kind: kind, PID: os.Getpid(), Partition: partition, SequenceNumber: sequenceNumber}
	if json.NewEncoder(os.Stdout).Encode(report) != nil {
		os.Exit(1) // The benchmark has exited.
	}
}

func newBlobStore(connectionString string) (*checkpoints.BlobStore, error) {
	client, err := container.NewClientFromConnectionString(connectionString, blobContainer, nil)
	if err != nil {
		return nil, err
	}
	return checkpoints.NewBlobStore(client, nil)
}

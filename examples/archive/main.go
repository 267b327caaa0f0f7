// Command archive writes the events of an event hub to files in the current directory, one per partition every ten
// minutes. That is more than fits in memory, so it uses a plain handler that reads the stream itself.
//
//	export EVENTHUB_CONNECTION_STRING='Endpoint=sb://...;EntityPath=orders'
//	export TENURE_ENDPOINTS=localhost:2379
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/consumer"
	"github.com/tenure-go/tenure/balancer/eventhubs"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Getenv("EVENTHUB_CONNECTION_STRING"))
	stop()
	if err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, connectionString string) error {
	stream, err := eventhubs.FromConnectionString(connectionString, "", azeventhubs.DefaultConsumerGroup, nil)
	if err != nil {
		return err
	}
	defer func() { _ = stream.Close() }()

	etcd, err := etcdenv.Connect(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = etcd.Close() }()

	member, err := balancer.New(etcd, stream.Group(), stream.Partitions,
		func(ctx context.Context, p *balancer.Partition) error {
			for ctx.Err() == nil {
				if err := writeFile(ctx, stream, p); err != nil {
					return err
				}
			}
			return nil
		}, &balancer.Options{Check: stream.Ping, Lag: stream.Source().Lag, BalanceBy: balancer.ByLoad})
	if err != nil {
		return err
	}
	return member.Run(ctx)
}

// writeFile writes events until the time is up or the partition drains, and then checkpoints them.
//
// The file gets its final name only when it is complete, and that name includes the fencing token. A former owner that
// resumes after a pause therefore cannot overwrite the next owner's file. A crash leaves a *.tmp file, which can be
// deleted. Only a failure between the rename and the checkpoint leaves the same events in two files.
func writeFile(ctx context.Context, stream *eventhubs.Stream, p *balancer.Partition) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()

	name := fmt.Sprintf("%s-%012d-%d.txt", p.ID(), p.Position().SequenceNumber()+1, p.FencingToken())
	file, err := os.CreateTemp(".", name+".*.tmp")
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(file.Name()) }() // unless it was renamed

	last, err := copyEvents(ctx, stream, p, file)
	if err = errors.Join(err, file.Sync(), file.Close()); err != nil || last == p.Position() {
		return err
	}

	// If the partition is lost, its next owner writes these events. A drain does not cancel this context.
	if err := p.Owned().Err(); err != nil {
		return err
	}
	if err := renameDurably(file.Name(), name); err != nil {
		return err
	}
	return p.Checkpoint(last) // It also works during a drain.
}

// copyEvents writes a line for each event until ctx is canceled, and returns the position of the last one.
func copyEvents(
	ctx context.Context, stream *eventhubs.Stream, p *balancer.Partition, to io.Writer,
) (last tenure.Position, _ error) {
	last = p.Position()
	reader, err := stream.Open(ctx, &consumer.Partition{ID: p.ID(), FencingToken: p.FencingToken()}, last)
	if err != nil {
		return last, err
	}
	defer func() { _ = reader.Close() }()

	lines := bufio.NewWriter(to)
	for ctx.Err() == nil {
		page, err := reader.Read(ctx, 1000)
		if err != nil && ctx.Err() == nil {
			return last, err
		}
		for _, event := range page.Events {
			_, _ = fmt.Fprintf(lines, "%d %q\n", event.Value.SequenceNumber, event.Value.Body) // Flush returns the error.
			last = event.Position
		}
	}

	return last, lines.Flush()
}

// renameDurably renames a file in the current directory, so that even a power failure cannot undo it.
func renameDurably(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}

	directory, err := os.Open(".")
	if err != nil {
		return err
	}
	return errors.Join(directory.Sync(), directory.Close())
}

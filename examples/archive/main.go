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
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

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
		}, &balancer.Options{Lag: stream.Lag})
	if err != nil {
		return err
	}
	return member.Run(ctx)
}

// writeFile writes events until the time is up or the partition drains, and then checkpoints them. The file is named
// after its first event, so the owner after a crash replaces the unfinished one.
func writeFile(ctx context.Context, stream *eventhubs.Stream, p *balancer.Partition) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	last := p.Position()
	reader, err := stream.Open(ctx, &consumer.Partition{ID: p.ID(), FencingToken: p.FencingToken()}, last)
	if err != nil {
		return err
	}
	defer func() { _ = reader.Close() }()
	file, err := os.Create(fmt.Sprintf("%s-%012d.txt", p.ID(), last.SequenceNumber()+1))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()

	lines := bufio.NewWriter(file)
	for ctx.Err() == nil {
		page, err := reader.Read(ctx, 1000)
		if err != nil && ctx.Err() == nil {
			return err
		}
		for _, event := range page.Events {
			_, _ = fmt.Fprintf(lines, "%d %s\n", event.Value.SequenceNumber, event.Value.Body) // Flush returns the error.
			last = event.Position
		}
	}
	if err := errors.Join(lines.Flush(), file.Sync()); err != nil || last == p.Position() {
		return err
	}
	return p.Checkpoint(last) // It also works during a drain.
}

// Command archive writes the events of an event hub to files in the current directory, one per partition every ten
// minutes. That is more than fits in memory, so it writes each event as it arrives, and acknowledges them all when
// their file is durable.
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
	"strings"
	"syscall"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"

	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/eventhubs"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
)

const filePeriod = 10 * time.Minute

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

	// An event waits for the end of its file, and then for the disk.
	c, err := consumer.New(etcd, stream, consumer.Loop(filePeriod+time.Minute, archive), &consumer.Options{
		Check: stream.Ping,
	})
	if err != nil {
		return err
	}
	return c.Run(ctx)
}

type receiver = consumer.Receiver[*azeventhubs.ReceivedEventData]

// archive writes the files of one partition. The first one is short, because a process becomes ready with its first
// acknowledgement, and each step of a rollout would otherwise take ten minutes.
func archive(ctx context.Context, r *receiver) error {
	for period := 10 * time.Second; ; period = filePeriod {
		if err := writeFile(ctx, r, period); err != nil {
			return err
		}
	}
}

// writeFile waits for an event, and then writes events until the period is over or the partition drains.
//
// The file gets its final name only when it is complete. A crash leaves a *.tmp file, which can be deleted. Only a
// failure between the rename and the checkpoint leaves the same events in two files.
func writeFile(ctx context.Context, r *receiver, period time.Duration) error {
	events, err := r.Receive(ctx, 1000)
	if err != nil {
		return err
	}

	name := fileName(events[0].Event)
	file, err := os.CreateTemp(".", name+".*.tmp")
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(file.Name()) }() // unless it was renamed

	// Whichever error ends this loop, we complete the file. If it was not the timeout, the next Receive returns it again.
	filling, cancel := context.WithTimeout(ctx, period)
	defer cancel()
	lines := bufio.NewWriter(file)
	for ; err == nil; events, err = r.Receive(filling, 1000) {
		for _, e := range events {
			_, _ = fmt.Fprintf(lines, "%d %q\n", e.Value.SequenceNumber, e.Value.Body) // Flush returns the error.
		}
	}

	// A drain does not cancel ctx. If it is canceled, the partition's next owner writes these events.
	if err := errors.Join(lines.Flush(), file.Sync(), file.Close(), ctx.Err()); err != nil {
		return err
	}
	if err := renameDurably(file.Name(), name); err != nil {
		return err
	}

	r.AckAll()
	return r.Checkpoint()
}

// fileName names a file after its first event. A recreated hub numbers its events from 0 again, so the name includes
// the generation, which is the hub's creation time. It also includes the fencing token, so a former owner that resumes
// after a pause cannot overwrite the next owner's file.
func fileName(first eventhubs.Event) string {
	p, at := first.Partition, first.Position
	generation := strings.ReplaceAll(at.Generation(), ":", "") // Some file systems reject colons.
	return fmt.Sprintf("%s_%s_%012d_%d.txt", p.ID, generation, at.SequenceNumber(), p.FencingToken)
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

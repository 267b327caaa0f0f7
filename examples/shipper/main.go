// Command shipper posts the events of an event hub to an HTTP endpoint, as JSON arrays. All partitions share one
// pipeline with several concurrent requests, so events arrive out of order. A rebalance or a deploy repeats none. A
// crash or a request that times out can, so each event has an ID by which the destination can deduplicate it.
//
//	export EVENTHUB_CONNECTION_STRING='Endpoint=sb://...;EntityPath=orders'
//	export TENURE_ENDPOINTS=localhost:2379
//	export DESTINATION_URL=http://localhost:8080/bulk
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"golang.org/x/sync/errgroup"

	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/eventhubs"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
)

// The consumer does not limit the events that are received and not acknowledged, so these do. The window is a batch for
// each request, one that is being filled, one in the queue, and one Receive for each partition. It must fit in memory,
// and the destination must be able to accept it within the drain timeout of 25 s.
const (
	maxRequests = 4
	batchSize   = 500
	receiveSize = 100

	batchWait      = 100 * time.Millisecond
	requestTimeout = 10 * time.Second // leaves a drain time for a retry
	ackWait        = time.Minute      // After a longer outage, partitions are shown as failing, and restart.
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Getenv("EVENTHUB_CONNECTION_STRING"), os.Getenv("DESTINATION_URL"))
	stop()
	if err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, connectionString, url string) error {
	if url == "" {
		return errors.New("DESTINATION_URL is not set")
	}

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

	// The pipeline stops after the consumer, and not at the signal: the drain waits for its acknowledgements.
	p := &pipeline{url: url, queue: make(chan entry, batchSize)}
	shipping, stop := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	running.Go(func() { p.run(shipping) })
	defer running.Wait()
	defer stop()

	c, err := consumer.New(etcd, stream, consumer.Loop(ackWait, p.feed), &consumer.Options{
		Check: stream.Ping,
	})
	if err != nil {
		return err
	}
	return c.Run(ctx)
}

// pipeline sends the events of all partitions in batches, and acknowledges those that the destination has accepted.
type pipeline struct {
	url   string
	queue chan entry
}

// entry is an event in the pipeline.
type entry struct {
	ID   string `json:"id"`
	Body []byte `json:"body"` // in Base64, because an event need not be text

	ack   func()
	owned context.Context // canceled once the partition's next owner is responsible for the event
}

// feed queues the events of one partition. In a drain, it still queues all that it has received, and then returns
// Receive's error. The consumer waits for their acknowledgements before it releases the partition.
func (p *pipeline) feed(ctx context.Context, r *consumer.Receiver[*azeventhubs.ReceivedEventData]) error {
	for {
		events, err := r.Receive(ctx, receiveSize)
		if err != nil {
			return err
		}

		for _, e := range events {
			// A recreated hub numbers its events from 0 again, but has another generation.
			id := fmt.Sprintf("%s/%s/%d", e.Position.Generation(), e.Partition.ID, e.Position.SequenceNumber())
			select {
			case p.queue <- entry{ID: id, Body: e.Value.Body, ack: e.Ack, owned: e.Context()}:
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	}
}

// run delivers batches until ctx is canceled.
func (p *pipeline) run(ctx context.Context) {
	var requests errgroup.Group
	requests.SetLimit(maxRequests)
	for ctx.Err() == nil {
		batch := p.nextBatch(ctx)
		requests.Go(func() error { // blocks at the limit
			p.deliver(ctx, batch)
			return nil
		})
	}
	_ = requests.Wait()
}

// nextBatch returns a batch when it is full, or its first event has waited long enough.
func (p *pipeline) nextBatch(ctx context.Context) (batch []entry) {
	var due <-chan time.Time
	for len(batch) < batchSize {
		select {
		case e := <-p.queue:
			if batch = append(batch, e); len(batch) == 1 {
				due = time.After(batchWait)
			}
		case <-due:
			return batch
		case <-ctx.Done():
			return nil
		}
	}
	return batch
}

// deliver retries a batch until the destination accepts it. During an outage, the window therefore fills up, and the
// other events wait in the hub. A drain then times out, and the next owner starts at the oldest unacknowledged event.
//
// No checkpoint passes an event that is never accepted. If your destination rejects some for good, call their
// Nack with a tenure.Permanent error.
func (p *pipeline) deliver(ctx context.Context, batch []entry) {
	for delay := 100 * time.Millisecond; ; delay = min(2*delay, 5*time.Second) {
		// If a partition was lost while its events waited, its next owner sends them, and we would only add duplicates.
		batch = slices.DeleteFunc(batch, func(e entry) bool { return e.owned.Err() != nil })
		if len(batch) == 0 {
			return
		}

		err := p.post(ctx, batch)
		if err == nil {
			break
		}

		log.Printf("post %d events: %v", len(batch), err)
		select {
		case <-time.After(delay):
		case <-ctx.Done():
			return
		}
	}

	for _, e := range batch {
		e.ack()
	}
}

// post sends one request. The destination must answer with a 2xx status only once all its events are durable.
func (p *pipeline) post(ctx context.Context, batch []entry) error {
	body, err := json.Marshal(batch)
	if err != nil {
		return err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, p.url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/json")

	// A redirect can turn a POST into a GET, such as of a login page, whose success would acknowledge the events.
	client := http.Client{
		Timeout:       requestTimeout,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer func() { _ = response.Body.Close() }()
	_, _ = io.Copy(io.Discard, response.Body) // so that the connection is reused

	if response.StatusCode/100 != 2 {
		return fmt.Errorf("the destination answered %s", response.Status)
	}
	return nil
}

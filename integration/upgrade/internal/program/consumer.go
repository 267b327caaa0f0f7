package program

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/exactlyonce"
)

// Keys is the number of keys in a partition. An event's key is its sequence number modulo Keys.
const Keys = 10

// Item is an event of a partition, or a step of a part.
type Item struct {
	Partition string
	Number    int64
}

// The events at which a faulty consumer fails.
var (
	SkippedEvent = Item{"0", 5} // permanently
	DelayedEvent = Item{"1", 7} // with a delay that no test outlives, even if it was frozen years ago
	FailingEvent = Item{"2", 9} // with an ordinary error
)

// Partitions are those of the consumer's stream.
var Partitions = []string{"0", "1", "2"}

// runConsumer consumes a stream whose events are their own sequence numbers.
func (p *program) runConsumer(ctx context.Context) error {
	handler := consumer.Each(p.handleEvent)
	if p.postgres != "" {
		db, err := p.openDatabase(ctx)
		if err != nil {
			return err
		}

		handler = exactlyonce.Events(db, 10, time.Millisecond, p.applyEvents)
	}

	source := consumer.Source{Group: p.group, Partitions: balancer.Fixed(Partitions...), Bounds: p.bounds, Dense: true}
	options := consumer.Options{Options: p.options(), Concurrency: 4, SkipAfter: 1000, RetryDelay: 200 * time.Millisecond}

	c, err := consumer.New(p.etcd, consumer.Poll(source, time.Second, p.fetch), handler, &options)
	if err != nil {
		return err
	}

	return c.Run(ctx)
}

func (p *program) bounds(context.Context, string) (consumer.Bounds, error) {
	return consumer.Bounds{Generation: "first", Earliest: tenure.Earliest(), Latest: at(int64(p.count) - 1)}, nil
}

func (p *program) fetch(_ context.Context, _ string, after tenure.Position) (consumer.Page[int64], error) {
	var page consumer.Page[int64]
	for n := after.SequenceNumber() + 1; n < int64(p.count); n++ {
		page.Events = append(page.Events, consumer.Event[int64]{Value: n, Position: at(n), Key: fmt.Sprint("key-", n%Keys)})
	}

	return page, nil
}

func (p *program) handleEvent(_ context.Context, e consumer.Event[int64]) error {
	if err := faultOfEvent(Item{e.Partition.ID, e.Value}); err != nil && p.isFaulty {
		p.say(Fails, e.Partition.ID, e.Value, e.Attempt)
		return err
	}

	p.say(Handles, e.Partition.ID, e.Value, e.Attempt)
	return nil
}

func faultOfEvent(event Item) error {
	const century = 100 * 365 * 24 * time.Hour

	switch event {
	case SkippedEvent:
		return tenure.Permanent(errors.New(`unknown city "Zürich"`))
	case DelayedEvent:
		return tenure.RetryAfter(century, errors.New("not due yet"))
	case FailingEvent:
		return errors.New("no such customer")
	default:
		return nil
	}
}

func (p *program) applyEvents(ctx context.Context, tx pgx.Tx, events []consumer.Event[int64]) error {
	for _, e := range events {
		if err := p.insertEffect(ctx, tx, Item{e.Partition.ID, e.Value}); err != nil {
			return err
		}
	}

	return nil
}

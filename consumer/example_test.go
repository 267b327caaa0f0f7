package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// A process follows a table by its increasing IDs. Start any number of processes: they share the partitions.
func Example() {
	ctx, stop := context.WithCancel(context.Background()) // in a program: signal.NotifyContext
	defer stop()
	etcd, err := clientv3.New(clientv3.Config{Endpoints: etcdtest.Shared()}) // in a program: the addresses of your etcd
	if err != nil {
		log.Panic(err)
	}
	defer func() { _ = etcd.Close() }()

	table := []string{"tea", "milk", "honey"}
	const whenIdle = time.Second // after a page without events; other pages follow each other immediately
	source := consumer.Source{Group: tenure.NewGroup("orders", "packing"), Partitions: balancer.Fixed("shop")}
	stream := consumer.Poll(source, whenIdle,
		func(_ context.Context, _ string, after tenure.Position) (page consumer.Page[string], _ error) {
			for id := after.SequenceNumber() + 1; id < int64(len(table)); id++ { // where id > $1 order by id limit 100
				page.Events = append(page.Events, consumer.Event[string]{Value: table[id], Position: tenure.At(id)})
			}
			return page, nil
		})
	c, err := consumer.New(etcd, stream, consumer.Each(func(_ context.Context, order consumer.Event[string]) error {
		if fmt.Println(order.Partition.ID, order.Value); order.Value == "honey" {
			stop()
		}
		return nil
	}), nil)
	if err != nil {
		log.Panic(err)
	}
	if err := c.Run(ctx); err != nil {
		log.Panic(err)
	}
	// Output:
	// shop tea
	// shop milk
	// shop honey
}

// wordStream returns a stream with one partition.
func wordStream(name string, words ...string) consumer.Stream[string] {
	source := consumer.Source{Group: tenure.NewGroup("words", name), Partitions: balancer.Fixed("0")}

	return consumer.Poll(source, time.Second,
		func(_ context.Context, _ string, after tenure.Position) (page consumer.Page[string], _ error) {
			for n := after.SequenceNumber() + 1; n < int64(len(words)); n++ {
				page.Events = append(page.Events, consumer.Event[string]{Value: words[n], Position: tenure.At(n)})
			}
			return page, nil
		})
}

// consume runs a consumer until ctx is canceled.
func consume(ctx context.Context, stream consumer.Stream[string], h consumer.Handler[string], o *consumer.Options) {
	etcd, err := clientv3.New(clientv3.Config{Endpoints: etcdtest.Shared()})
	if err != nil {
		log.Panic(err)
	}
	defer func() { _ = etcd.Close() }()

	c, err := consumer.New(etcd, stream, h, o)
	if err == nil {
		err = c.Run(ctx)
	}
	if err != nil {
		log.Panic(err)
	}
}

// consumeWords is consume for a stream of words, without a log.
func consumeWords(ctx context.Context, name string, h consumer.Handler[string], o *consumer.Options, words ...string) {
	o.Logger = zap.NewNop()
	consume(ctx, wordStream(name, words...), h, o)
}

// A bulk load fails as a whole if one row is invalid. The consumer finds that row, and skips it after three attempts.
func ExampleBatch() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	load := consumer.Batch(4, 5*time.Second, func(_ context.Context, events []consumer.Event[string]) error {
		var rows []string
		for _, event := range events {
			if len(event.Value) > 5 {
				return errors.New("value too long")
			}
			rows = append(rows, event.Value)
		}
		if fmt.Println("loaded", rows); rows[0] == "rice" {
			stop()
		}
		return nil
	}).OnSkip(func(_ context.Context, event consumer.Event[string], cause error) error {
		fmt.Printf("skipped %s: %v\n", event.Value, cause)
		return nil
	})
	options := &consumer.Options{SkipAfter: 3, RetryDelay: 10 * time.Millisecond}
	consumeWords(ctx, "load", load, options, "tea", "milk", "marmalade", "rice")
	// Output:
	// loaded [tea milk]
	// skipped marmalade: value too long
	// loaded [rice]
}

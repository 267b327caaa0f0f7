package consumer_test

import (
	"context"
	"fmt"
	"log"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/consumertest"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// A nightly program exports the orders that have arrived since its last run.
func ExampleConsumer_RunToEnd() {
	etcd, err := clientv3.New(clientv3.Config{Endpoints: etcdtest.Shared()}) // in a program: the addresses of your etcd
	if err != nil {
		log.Panic(err)
	}
	defer func() { _ = etcd.Close() }()

	orders := consumertest.NewStream[string](tenure.NewGroup("orders", "export"), 2)
	orders.Append("0", "tea", "milk")

	fmt.Println(exportOrders(context.Background(), etcd, orders))
	// Output:
	// tea
	// milk
	// <nil>
}

func exportOrders(ctx context.Context, etcd *clientv3.Client, orders consumer.Stream[string]) error {
	c, err := consumer.New(etcd, orders, consumer.Each(exportOrder), nil)
	if err != nil {
		return err
	}

	// Without a deadline, one event that keeps failing would keep the program running.
	ctx, cancel := context.WithTimeout(ctx, 2*time.Hour)
	defer cancel()

	return c.RunToEnd(ctx)
}

func exportOrder(_ context.Context, order consumer.Event[string]) error {
	fmt.Println(order.Value)
	return nil
}

package tenuretest_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/consumertest"
	"github.com/tenure-go/tenure/consumer/tenuretest"
)

func TestBilling_SurvivesCrash(t *testing.T) {
	t.Parallel()

	group := tenure.NewGroup("orders", "billing")
	orders := consumertest.NewStream[string](group, 4)
	billed := make(chan string, 10)
	serve := func(ctx context.Context, client *clientv3.Client) error {
		c, err := consumer.New(client, orders, consumer.Each(func(_ context.Context, e consumer.Event[string]) error {
			billed <- e.Value
			return nil
		}), nil)
		if err != nil {
			return err
		}
		return c.Run(ctx)
	}

	etcd := tenuretest.Start(t, nil)
	a := etcd.Go("a", serve)
	etcd.Go("b", serve)
	shares := etcd.WaitBalanced(group, 2)

	a.Crash()
	etcd.WaitBalanced(group, 1)
	orders.Append(shares["a"][0], "tea")
	require.Equal(t, "tea", <-billed)
}

// Command service is a production-ready consumer: it is configured by environment variables, serves probes and metrics,
// and drains on SIGTERM. Copy this directory, and replace fetch, check and handle. docs/go/deploy.md shows how to
// deploy it to Kubernetes. Its stream is simulated, so it needs only etcd:
//
//	tenure dev &
//	TENURE_METRICS_ADDR=localhost:9090 go run ./examples/service
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/health"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil {
		log.Fatal(err)
	}
}

// run returns when ctx is canceled, the current calls have returned, and their checkpoints are stored.
func run(ctx context.Context) error {
	var logger *zap.Logger // nil writes warnings and errors to slog.Default()
	if os.Getenv("TENURE_LOG_FORMAT") == "json" {
		logger = zap.Must(zap.NewProduction(zap.AddStacktrace(zap.PanicLevel)))
	}

	// The probes respond from before the connection to etcd until after the drain.
	address := cmp.Or(os.Getenv("TENURE_METRICS_ADDR"), "localhost:0")
	probes, err := health.Listen(address, &health.ServerOptions{Logger: logger})
	if err != nil {
		return err
	}
	defer probes.Close()

	etcd, err := etcdenv.Connect(ctx, &etcdenv.Options{Logger: logger}) // waits for etcd
	if errors.Is(err, context.Canceled) {
		return nil
	} else if err != nil {
		return err
	}
	defer func() { _ = etcd.Close() }()

	// The client carries the logger, and the environment's prefix, owner ID, TTL and drain timeout.
	source := consumer.Source{
		Group:      tenure.NewGroup("shop", "orders"),
		Partitions: balancer.Fixed("0", "1", "2", "3", "4", "5"),
	}
	stream := consumer.Poll(source, time.Second, fetch)
	c, err := consumer.New(etcd, stream, consumer.Each(handle), &consumer.Options{
		Check: check,
	})
	if err != nil {
		return err
	}
	if err := probes.Add("orders", c); err != nil {
		return err
	}
	return c.Run(ctx)
}

// order is an event of the stream.
type order struct {
	Partition string `json:"partition"`
	Number    int64  `json:"n"`
}

// fetch simulates an API that numbers its orders. It returns the next order of a partition after a second.
func fetch(ctx context.Context, partition string, after tenure.Position) (consumer.Page[order], error) {
	select {
	case <-time.After(time.Second):
	case <-ctx.Done():
		return consumer.Page[order]{}, ctx.Err()
	}
	n := after.SequenceNumber() + 1
	event := consumer.Event[order]{Value: order{partition, n}, Position: tenure.At(n), Time: time.Now()}
	return consumer.Page[order]{Events: []consumer.Event[order]{event}}, nil
}

// check reports whether this process can reach what fetch and handle need, as a database's Ping does. While it fails
// here and passes elsewhere, the other processes take the partitions.
func check(context.Context) error { return nil }

// handle is retried if it returns an error. A rollout repeats no event, but a crash does, so it must be idempotent.
func handle(_ context.Context, event consumer.Event[order]) error {
	return json.NewEncoder(os.Stdout).Encode(event.Value)
}

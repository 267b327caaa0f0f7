// Command kafka applies each record of a Kafka topic to Postgres exactly once, with different keys in parallel. Start
// any number of processes:
//
//	export KAFKA_CLUSTER=eu KAFKA_BROKERS=localhost:9092 KAFKA_TOPIC=orders DATABASE_URL=postgres://localhost/shop
//	tenure dev &
//	go run -C examples/kafka .
//
// Tenure takes the place of Kafka's consumer group, so no offsets are committed to the brokers. To see the owners and
// the checkpoints:
//
//	tenure partition list kafka:eu/orders/billing
//
// KAFKA_CLUSTER is a name of your choice, which must differ between clusters. To take over from the Kafka group
// "billing", or to hand back to it, stop all consumers and run one of these (see docs/streams.md):
//
//	go run -C examples/kafka . import-offsets
//	go run -C examples/kafka . export-offsets
//
// Package kafkastream has all the code that talks to Kafka. Copy it together with this file.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/twmb/franz-go/pkg/kgo"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/exactlyonce"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
	"github.com/tenure-go/tenure/examples/kafka/kafkastream"
)

// orders would usually be a migration. The lock serializes processes that start at the same time.
const orders = `
	select pg_advisory_xact_lock(1);
	create table if not exists orders (id bigserial primary key, customer bytea, body bytea)`

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	etcd, err := etcdenv.Connect(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = etcd.Close() }()

	// The processes of this program share the group "billing". Other programs need their own.
	brokers := strings.Split(os.Getenv("KAFKA_BROKERS"), ",")
	cluster := os.Getenv("KAFKA_CLUSTER")
	topic, err := kafkastream.New(cluster, os.Getenv("KAFKA_TOPIC"), "billing", kgo.SeedBrokers(brokers...))
	if err != nil {
		return err
	}
	defer topic.Close()

	switch command := strings.Join(os.Args[1:], " "); command {
	case "":
		return consume(ctx, etcd, topic)
	case "import-offsets":
		return topic.ImportOffsets(ctx, etcd, false)
	case "import-offsets --ignore-epochs":
		return topic.ImportOffsets(ctx, etcd, true)
	case "export-offsets":
		return topic.ExportOffsets(ctx, etcd, false)
	case "export-offsets --allow-rewind":
		return topic.ExportOffsets(ctx, etcd, true)
	default:
		return fmt.Errorf("the arguments are %q: want none, import-offsets [--ignore-epochs] or "+
			"export-offsets [--allow-rewind]", command)
	}
}

func consume(ctx context.Context, etcd *clientv3.Client, topic *kafkastream.Stream) error {
	pool, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL")) // such as postgres://…/shop?pool_max_conns=20
	if err != nil {
		return fmt.Errorf("create the connection pool: %w", err)
	}
	defer pool.Close()

	if _, err := pool.Exec(ctx, orders); err != nil {
		return fmt.Errorf("create the table: %w", err)
	}
	db, err := exactlyonce.Pgx(ctx, pool)
	if err != nil {
		return err
	}

	handler := exactlyonce.Events(db, 100, 5*time.Millisecond, insert)
	c, err := consumer.New(etcd, topic, handler, &consumer.Options{
		Check:       pool.Ping,
		Concurrency: 16, // Records with the same key stay in order.
	})
	if err != nil {
		return err
	}
	return c.Run(ctx)
}

// insert changes the database in the transaction that also records the events as applied.
func insert(ctx context.Context, tx pgx.Tx, events []kafkastream.Event) error {
	batch := &pgx.Batch{}
	for _, event := range events {
		batch.Queue(`insert into orders (customer, body) values ($1, $2)`, event.Value.Key, event.Value.Value)
	}

	return tx.SendBatch(ctx, batch).Close()
}

// Command orders writes each event of an event hub to Postgres exactly once, even if processes are killed or replaced
// by a deploy. Start any number of them. To run it locally with its dependencies:
//
//	go run ./integration/services ./examples/orders
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/eventhubs"
	"github.com/tenure-go/tenure/consumer/exactlyonce"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
)

// orders would usually be a migration. The lock serializes processes that start at the same time. The body is bytea,
// because text would reject an event that is not UTF-8, and that event would block its partition.
const orders = `
	select pg_advisory_xact_lock(1);
	create table if not exists orders (partition text, number bigint, body bytea)`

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

	// The processes of this program share a consumer group. Other programs need their own.
	hub, err := eventhubs.FromConnectionString(
		os.Getenv("EVENTHUB_CONNECTION_STRING"), "", azeventhubs.DefaultConsumerGroup, nil)
	if err != nil {
		return err
	}
	defer func() { _ = hub.Close() }()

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
	check := func(ctx context.Context) error { return errors.Join(pool.Ping(ctx), hub.Ping(ctx)) }
	c, err := consumer.New(etcd, hub, handler, &consumer.Options{
		Check:       check,
		Concurrency: 16, // Events with the same partition key stay in order.
	})
	if err != nil {
		return err
	}
	return c.Run(ctx)
}

// insert changes the database in the transaction that also records the events as applied.
func insert(ctx context.Context, tx pgx.Tx, events []eventhubs.Event) error {
	batch := &pgx.Batch{} // One round trip for all events. tx.Exec would need one for each.
	for _, event := range events {
		batch.Queue(`insert into orders values ($1, $2, $3)`,
			event.Partition.ID, event.Value.SequenceNumber, event.Value.Body)
		fmt.Printf("order %d of partition %s\n", event.Value.SequenceNumber, event.Partition.ID) // again after a rollback
	}

	return tx.SendBatch(ctx, batch).Close()
}

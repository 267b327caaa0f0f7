// Command outbox follows a Postgres table that many writers append to, and applies each row exactly once. Start any
// number of processes. To run it locally with its dependencies, and to add a row from another terminal:
//
//	go run ./integration/services ./examples/outbox
//	psql "$DATABASE_URL" -c "select publish(7, 'two coffees')"
//
// # The trap
//
// The obvious outbox has a serial ID, and is read with "where id > $1 order by id". That loses rows without any error,
// because IDs are taken in one order and committed in another:
//
//	writer A inserts ID 41
//	writer B inserts ID 42, and commits
//	the reader sees 42, and from now on asks for id > 42
//	writer A commits, and 41 is never read
//
// A timestamp has the same flaw. Events must become visible in the order of their positions.
//
// # The fix, and its cost
//
// Writers call the function publish from schema.sql, in the transaction that makes their other changes. It takes the
// row's number from a counter for the partition, which stays locked until the commit. So B waits for A.
//
// A partition therefore commits one transaction at a time. Call publish last, and use more partitions for more
// throughput. A transaction that publishes to several partitions must do so in a fixed order, or it can deadlock. Above
// READ COMMITTED, the second writer gets a serialization failure, and has to retry.
//
// Nothing here deletes rows. Delete the oldest ones when all groups are well past them.
package main

import (
	"context"
	_ "embed"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/exactlyonce"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
)

//go:embed schema.sql
var schema string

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

	pool, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		return fmt.Errorf("create the connection pool: %w", err)
	}
	defer pool.Close()
	if _, err := pool.Exec(ctx, schema); err != nil {
		return fmt.Errorf("create the tables: %w", err)
	}

	db, err := exactlyonce.Pgx(ctx, pool)
	if err != nil {
		return err
	}
	handler := exactlyonce.Events(db, 100, 5*time.Millisecond, deliver)

	c, err := consumer.New(etcd, newOutbox(pool), handler, &consumer.Options{
		Check: pool.Ping,
	})
	if err != nil {
		return err
	}
	return c.Run(ctx)
}

// deliver changes the database in the transaction that also records the events as applied.
func deliver(ctx context.Context, tx pgx.Tx, events []consumer.Event[string]) error {
	batch := &pgx.Batch{}
	for _, event := range events {
		batch.Queue(`insert into deliveries (body) values ($1)`, event.Value)
		fmt.Printf("customer %s: %s\n", event.Key, event.Value) // again after a rollback
	}

	return tx.SendBatch(ctx, batch).Close()
}

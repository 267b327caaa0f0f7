// Command deadletters writes payments to Postgres, and keeps the malformed ones in a table of dead letters. Its
// argument chooses how: onskip (the default), batch or transaction. Its stream is simulated. To run it locally with its
// dependencies:
//
//	go run ./integration/services ./examples/deadletters onskip
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/exactlyonce"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
)

// tables would usually be a migration. The body is bytea, because text would reject some of the events that need it.
const tables = `
	select pg_advisory_xact_lock(1);
	create table if not exists payments (id bigint primary key, cents bigint);
	create table if not exists dead_letters (
		partition text, generation text, number bigint, body bytea, error text,
		primary key (partition, generation, number))`

const (
	insertPayment    = `insert into payments values ($1, $2) on conflict do nothing`
	insertDeadLetter = `insert into dead_letters values ($1, $2, $3, $4, $5) on conflict do nothing`
)

type event = consumer.Event[[]byte]

type payment struct {
	ID    int64 `json:"id"`
	Cents int64 `json:"cents"`
}

func main() {
	way := "onskip"
	if len(os.Args) > 1 {
		way = os.Args[1]
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, way)
	stop()

	if err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, way string) error {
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

	if _, err := pool.Exec(ctx, tables); err != nil {
		return fmt.Errorf("create the tables: %w", err)
	}

	return consume(ctx, etcd, pool, way)
}

func consume(ctx context.Context, etcd *clientv3.Client, pool *pgxpool.Pool, way string) error {
	handler, err := handlerFor(ctx, pool, way)
	if err != nil {
		return err
	}

	source := consumer.Source{Group: tenure.NewGroup("payments", way), Partitions: balancer.Fixed("0")}
	options := &consumer.Options{Check: pool.Ping}

	c, err := consumer.New(etcd, consumer.Poll(source, time.Second, fetch), handler, options)
	if err != nil {
		return err
	}

	return c.Run(ctx)
}

func handlerFor(ctx context.Context, pool *pgxpool.Pool, way string) (none consumer.Handler[[]byte], _ error) {
	switch way {
	case "onskip":
		return withOnSkip(pool), nil
	case "batch":
		return inBatch(pool), nil
	case "transaction":
		db, err := exactlyonce.Pgx(ctx, pool)
		if err != nil {
			return none, err
		}

		return inTransaction(db), nil
	}

	return none, fmt.Errorf("the argument must be onskip, batch or transaction, not %q", way)
}

// withOnSkip rejects a malformed event. The consumer then has it saved, and skips it.
func withOnSkip(pool *pgxpool.Pool) consumer.Handler[[]byte] {
	handle := func(ctx context.Context, e event) error {
		var p payment
		if err := json.Unmarshal(e.Value, &p); err != nil {
			return tenure.Permanent(err)
		}

		_, err := pool.Exec(ctx, insertPayment, p.ID, p.Cents)
		return err
	}

	return consumer.Each(handle).OnSkip(func(ctx context.Context, e event, cause error) error {
		_, err := pool.Exec(ctx, insertDeadLetter, deadLetter(e, cause)...)
		return err
	})
}

// deadLetter returns the columns of a dead letter.
func deadLetter(e event, cause error) []any {
	// The error may quote the event, and Postgres accepts neither NUL nor invalid UTF-8 in a text column.
	reason := strings.ToValidUTF8(strings.ReplaceAll(cause.Error(), "\x00", "?"), "?")

	return []any{e.Partition.ID, e.Position.Generation(), e.Position.SequenceNumber(), e.Value, reason}
}

// inBatch writes the payments and the dead letters of a batch in one round trip.
func inBatch(pool *pgxpool.Pool) consumer.Handler[[]byte] {
	return consumer.Batch(100, 5*time.Millisecond, func(ctx context.Context, events []event) error {
		return pool.SendBatch(ctx, statements(events)).Close()
	})
}

// inTransaction writes them in the transaction that also records the events as applied.
func inTransaction(db *exactlyonce.Database[pgx.Tx]) consumer.Handler[[]byte] {
	return exactlyonce.Events(db, 100, 5*time.Millisecond, func(ctx context.Context, tx pgx.Tx, events []event) error {
		return tx.SendBatch(ctx, statements(events)).Close()
	})
}

// statements inserts each event, as either a payment or a dead letter.
func statements(events []event) *pgx.Batch {
	batch := &pgx.Batch{}
	for _, e := range events {
		var p payment
		if err := json.Unmarshal(e.Value, &p); err != nil {
			batch.Queue(insertDeadLetter, deadLetter(e, err)...)
		} else {
			batch.Queue(insertPayment, p.ID, p.Cents)
		}
	}

	return batch
}

// fetch simulates a stream of 20 events, of which every fifth is malformed.
func fetch(_ context.Context, _ string, after tenure.Position) (page consumer.Page[[]byte], _ error) {
	for n := after.SequenceNumber() + 1; n < 20; n++ {
		body := fmt.Appendf(nil, `{"id":%d,"cents":250}`, n)
		if n%5 == 2 {
			body = []byte("<html>")
		}

		page.Events = append(page.Events, event{Value: body, Position: tenure.At(n)})
	}

	return page, nil
}

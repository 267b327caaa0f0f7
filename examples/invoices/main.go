// Command invoices writes one invoice for each customer, in Postgres. Each country is a part of the job. Start it on
// any number of machines: they all exit when the job is done, and killing a process neither duplicates nor loses an
// invoice. To run it locally with its dependencies:
//
//	go run ./integration/services ./examples/invoices
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"slices"
	"syscall"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer/exactlyonce"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
)

// customers creates the example data. The lock serializes processes that start at the same time.
const customers = `
	select pg_advisory_xact_lock(1);
	create table if not exists customers (id bigint primary key, country text not null);
	create index if not exists customers_by_country on customers (country, id);
	create table if not exists invoices (customer bigint not null);
	insert into customers select n, (array['DE', 'FR', 'JP'])[1 + n % 3] from generate_series(1, 10000) n
		on conflict do nothing`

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
	if _, err := pool.Exec(ctx, customers); err != nil {
		return fmt.Errorf("create the customers: %w", err)
	}
	db, err := exactlyonce.Pgx(ctx, pool)
	if err != nil {
		return err
	}
	month := tenure.NewGroup("invoices", "2026-05") // another month is another job
	invoices, err := job.New(etcd, month, balancer.Fixed("DE", "FR", "JP"), exactlyonce.Steps(db, "invoices", write),
		&job.Options{Check: pool.Ping, Logger: zap.Must(zap.NewProduction())})
	if err != nil {
		return err
	}
	return invoices.Run(ctx)
}

// write writes the next 100 invoices of a country. Its transaction also stores the cursor, which is the last customer.
func write(ctx context.Context, tx pgx.Tx, country job.Part, last *int64) (done bool, err error) {
	rows, err := tx.Query(ctx, `insert into invoices (customer)
		select id from customers where country = $1 and id > $2 order by id limit 100 returning customer`,
		country.ID, *last)
	if err != nil {
		return false, err
	}
	written, err := pgx.CollectRows(rows, pgx.RowTo[int64])
	if err != nil {
		return false, err
	}
	if len(written) == 0 {
		return true, nil
	}
	*last = slices.Max(written)
	return false, nil
}

package exactlyonce_test

import (
	"context"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/exactlyonce"
	"github.com/tenure-go/tenure/consumer/job"
)

type payment struct {
	Customer string
	Cents    int64
}

// addToBalances adds the amount of each payment to the customer's balance. It updates the customers in sorted order,
// because concurrent transactions would otherwise deadlock if a customer has payments in several partitions.
func addToBalances(ctx context.Context, tx pgx.Tx, payments []consumer.Event[payment]) error {
	slices.SortStableFunc(payments, func(a, b consumer.Event[payment]) int {
		return strings.Compare(a.Value.Customer, b.Value.Customer)
	})

	batch := &pgx.Batch{}
	for _, p := range payments {
		batch.Queue(`insert into balances as b values ($1, $2)
			on conflict (customer) do update set cents = b.cents + excluded.cents`, p.Value.Customer, p.Value.Cents)
	}

	return tx.SendBatch(ctx, batch).Close()
}

// A service keeps the balances of customers. Each payment counts once, and one that Postgres rejects is skipped.
//
//nolint:testableexamples // It needs an etcd, a stream and a database.
func ExampleEvents() {
	run := func(ctx context.Context, etcd *clientv3.Client, payments consumer.Stream[payment]) error {
		pool, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL")) // such as postgres://…/shop?pool_max_conns=20
		if err != nil {
			return err
		}
		defer pool.Close()
		db, err := exactlyonce.Pgx(ctx, pool)
		if err != nil {
			return err
		}
		handler := exactlyonce.Events(db, 100, 5*time.Millisecond, addToBalances)
		c, err := consumer.New(etcd, payments, handler, &consumer.Options{SkipAfter: 3})
		if err != nil {
			return err
		}
		return c.Run(ctx)
	}
	_ = run // with a client of etcd, and a stream such as that of consumer.Poll
}

// Processes share a job that writes an invoice for each customer of a country, 100 in each transaction. A deployment or
// a crash repeats none and omits none.
//
//nolint:testableexamples // It needs an etcd and a database.
func ExampleSteps() {
	write := func(ctx context.Context, tx pgx.Tx, country job.Part, last *int64) (done bool, err error) {
		var written int
		err = tx.QueryRow(ctx, `with written as (
				insert into invoices (customer)
					select id from customers where country = $1 and id > $2 order by id limit 100 returning customer)
			select count(*), coalesce(max(customer), $2) from written`, country.ID, *last).Scan(&written, last)
		return written < 100, err
	}
	run := func(ctx context.Context, etcd *clientv3.Client, db *exactlyonce.Database[pgx.Tx]) error {
		j, err := job.New(etcd, tenure.NewGroup("invoices", "2026-05"), balancer.Fixed("DE", "FR", "JP"),
			exactlyonce.Steps(db, "invoices", write), nil)
		if err != nil {
			return err
		}
		return j.Run(ctx)
	}
	_ = run // with a client of etcd, and a database from exactlyonce.Pgx
}

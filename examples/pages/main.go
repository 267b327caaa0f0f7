// Command pages copies the pages of two tenants to Postgres, which rejects the writes of a former owner. Its source is
// simulated. To run it locally with its dependencies:
//
//	go run ./integration/services ./examples/pages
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

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
)

// tables would usually be a migration.
const tables = `
	select pg_advisory_xact_lock(1);
	create table if not exists fences (tenant text primary key, token bigint not null);
	create table if not exists pages (tenant text, page bigint, body text, primary key (tenant, page))`

// storePage is idempotent, because a new owner repeats the pages since the checkpoint.
const storePage = `insert into pages values ($1, $2, $3) on conflict (tenant, page) do update set body = excluded.body`

var errFenced = errors.New("the database has seen a higher fencing token")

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

	db, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		return fmt.Errorf("create the connection pool: %w", err)
	}
	defer db.Close()

	if _, err := db.Exec(ctx, tables); err != nil {
		return fmt.Errorf("create the tables: %w", err)
	}

	handler := func(ctx context.Context, p *balancer.Partition) error { return copyPages(ctx, db, p) }

	member, err := balancer.New(etcd, tenure.NewGroup("tenants", "pages"), balancer.Fixed("acme", "globex"), handler, nil)
	if err != nil {
		return err
	}

	return member.Run(ctx)
}

func copyPages(ctx context.Context, db *pgxpool.Pool, p *balancer.Partition) error {
	for ctx.Err() == nil {
		page := p.Position().SequenceNumber() + 1
		body := fetch(p.ID(), page)

		err := writeFenced(p.Owned(), db, p.ID(), p.FencingToken(), storePage, p.ID(), page, body)
		if err != nil {
			return err // even if it is errFenced: the page is not stored
		}

		p.Mark(tenure.At(page))
		fmt.Println(p.ID(), "page", page)
	}

	return nil
}

// writeFenced runs a statement, unless the database has seen a higher token for the tenant.
func writeFenced(ctx context.Context, db *pgxpool.Pool, tenant string, token int64, sql string, args ...any) error {
	// If we freeze with the tenant's row locked, the next owner waits until Postgres ends our session.
	options := pgx.TxOptions{BeginQuery: `begin; set local idle_in_transaction_session_timeout = '10s'`}

	return pgx.BeginTxFunc(ctx, db, options, func(tx pgx.Tx) error {
		fence, err := tx.Exec(ctx, `
			insert into fences values ($1, $2)
			on conflict (tenant) do update set token = excluded.token where fences.token <= excluded.token`,
			tenant, token)
		if err != nil {
			return err
		}

		if fence.RowsAffected() == 0 { // Postgres reports no error for that.
			return fmt.Errorf("%w than %d", errFenced, token)
		}

		_, err = tx.Exec(ctx, sql, args...)
		return err
	})
}

// fetch stands for a request to the tenant's API.
func fetch(tenant string, page int64) string {
	<-time.After(200 * time.Millisecond)

	return fmt.Sprintf("page %d of %s", page, tenant)
}

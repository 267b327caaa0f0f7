package exactlyonce_test

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/exactlyonce"
)

type order struct{ Customer, Pieces int }

// regionsOf returns the regions of customers, in one query.
func regionsOf(ctx context.Context, pool *pgxpool.Pool, customers []int) (regions map[int]string, err error) {
	err = pool.QueryRow(ctx, `select json_object_agg(id, region) from customers where id = any($1)`, customers).
		Scan(&regions)
	return regions, err
}

// A consumer shares its pool with others, which call Pgx too. Its function also queries the pool, and adds to rows that
// all partitions change. It sorts these changes, because concurrent transactions would otherwise deadlock.
func ExamplePgx() {
	run := func(ctx context.Context, etcd *clientv3.Client, pool *pgxpool.Pool, stream consumer.Stream[order]) error {
		addToTotals := func(ctx context.Context, tx pgx.Tx, orders []consumer.Event[order]) error {
			pieces := make(map[int]int) // by customer
			for _, o := range orders {
				pieces[o.Value.Customer] += o.Value.Pieces
			}

			customers := slices.Sorted(maps.Keys(pieces))
			regions, err := regionsOf(ctx, pool, customers)
			if err != nil {
				return err
			}

			batch := &pgx.Batch{}
			for _, id := range customers {
				batch.Queue(`insert into totals as t (customer, region, pieces) values ($1, $2, $3)
					on conflict (customer) do update set pieces = t.pieces + excluded.pieces`, id, regions[id], pieces[id])
			}
			return tx.SendBatch(ctx, batch).Close()
		}

		db, err := exactlyonce.Pgx(ctx, pool)
		if err != nil {
			return err
		}
		c, err := consumer.New(etcd, stream, exactlyonce.Events(db, 100, 5*time.Millisecond, addToTotals), nil)
		if err != nil {
			return err
		}
		return c.Run(ctx)
	}
	_ = run // with a client of etcd, the program's pool, and a stream such as that of consumer.Poll

	// Output:
}

package main

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
)

// outbox reads the table. It must use the primary, because a standby that lags looks like a restore.
type outbox struct{ pool *pgxpool.Pool }

// newOutbox returns the table as a stream.
func newOutbox(pool *pgxpool.Pool) consumer.Stream[string] {
	o := &outbox{pool: pool}
	source := consumer.Source{
		Group:      tenure.NewGroup("outbox", "deliveries"),
		Partitions: o.partitions,
		Bounds:     o.bounds,
		Dense:      true, // Each row gets the next number, so the group can balance by load.
	}

	return consumer.Poll(source, 250*time.Millisecond, o.fetch)
}

func (o *outbox) partitions(ctx context.Context) ([]string, error) {
	rows, _ := o.pool.Query(ctx, `select partition from outbox_counters`) // CollectRows returns the error.
	return pgx.CollectRows(rows, pgx.RowTo[string])
}

// fetch returns the next rows of a partition.
func (o *outbox) fetch(ctx context.Context, partition string, after tenure.Position) (consumer.Page[string], error) {
	rows, _ := o.pool.Query(ctx, `
		select number, customer::text, body, created_at from outbox where partition = $1 and number > $2
		order by number limit 500`, partition, after.SequenceNumber())

	events, err := pgx.CollectRows(rows, scanEvent)
	return consumer.Page[string]{Events: events}, err
}

func scanEvent(row pgx.CollectableRow) (consumer.Event[string], error) {
	var e consumer.Event[string]
	var number int64
	err := row.Scan(&number, &e.Key, &e.Value, &e.Time)

	e.Position = tenure.At(number)
	e.Size = len(e.Value)
	return e, err
}

// bounds reports what a partition holds. From that, the consumer learns the lag, and whether rows were deleted or the
// tables were recreated or restored. The numbers are dense, so the one before the first row is the last deleted one.
func (o *outbox) bounds(ctx context.Context, partition string) (consumer.Bounds, error) {
	var generation string
	var beforeFirst, last int64
	err := o.pool.QueryRow(ctx, `
		select generation, coalesce((select min(number) - 1 from outbox where partition = $1), last), last
		from outbox_counters where partition = $1`, partition).Scan(&generation, &beforeFirst, &last)

	return consumer.Bounds{Generation: generation, Earliest: tenure.At(beforeFirst), Latest: tenure.At(last)}, err
}

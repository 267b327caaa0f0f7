package program

import (
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/tenure-go/tenure/consumer/exactlyonce"
)

// EffectsTable creates the table in which exactly-once handlers insert a row for each event or step. It has no key, so
// that a repeated effect shows.
const EffectsTable = `create table effects (consumer_group text, partition text, number bigint)`

// openDatabase returns a database whose connections stay open until the process exits.
func (p *program) openDatabase(ctx context.Context) (*exactlyonce.Database[pgx.Tx], error) {
	config, err := pgxpool.ParseConfig(p.postgres)
	if err != nil {
		return nil, err
	}

	// Each step that waits for the gate holds a connection.
	config.MaxConns = 4 * Capacity

	pool, err := pgxpool.NewWithConfig(ctx, config)
	if err != nil {
		return nil, err
	}

	return exactlyonce.Pgx(ctx, pool)
}

func (p *program) insertEffect(ctx context.Context, tx pgx.Tx, item Item) error {
	_, err := tx.Exec(ctx, `insert into effects values ($1, $2, $3)`, p.group.String(), item.Partition, item.Number)
	return err
}

package compare_test

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/exactlyonce"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// benchSnapshots measures exactly once while Postgres has to keep all versions of the record's row, as during a backup.
// The baseline has its own server, without a snapshot.
func benchSnapshots(t *testing.T, m mode) figures {
	measure := func(start transactor) figure {
		held, free := newPaced(t, start), newPaced(t, start)
		defer held.stop()
		defer free.stop()

		backup, err := held.pool.BeginTx(t.Context(), pgx.TxOptions{IsoLevel: pgx.RepeatableRead})
		require.NoError(t, err)
		defer func() { require.NoError(t, backup.Rollback(t.Context())) }()
		_, err = backup.Exec(t.Context(), `select from effects`)
		require.NoError(t, err)

		for range pick(m, 30_000, 100) {
			held.allow(1)
			free.allow(1)
		}

		s := interleaveWarm(t, m.writeRounds(), held.turn, free.turn)
		return moreIsBetter(s[0][rate], s[1][rate])
	}

	return figures{"events": measure(transactEvents), "steps": measure(transactSteps)}
}

// transactor returns the Run of a member that calls apply in one transaction after another.
type transactor func(
	t *testing.T, db *exactlyonce.Database[pgx.Tx], apply func(context.Context, pgx.Tx) error,
) func(context.Context) error

func transactEvents(
	t *testing.T, db *exactlyonce.Database[pgx.Tx], apply func(context.Context, pgx.Tx) error,
) func(context.Context) error {
	t.Helper()
	handler := exactlyonce.Events(db, 1, 0,
		func(ctx context.Context, tx pgx.Tx, _ []consumer.Event[int64]) error { return apply(ctx, tx) })
	source := consumer.Source{Group: groupOf("events"), Partitions: balancer.Fixed("0")}

	c, err := consumer.New(etcdtest.Start(t).Client(t), consumer.Poll(source, time.Second, endless), handler, nil)
	require.NoError(t, err)
	return c.Run
}

func transactSteps(
	t *testing.T, db *exactlyonce.Database[pgx.Tx], apply func(context.Context, pgx.Tx) error,
) func(context.Context) error {
	t.Helper()
	handler := exactlyonce.Steps(db, "effects", func(ctx context.Context, tx pgx.Tx, _ job.Part, at *int) (bool, error) {
		*at++
		return false, apply(ctx, tx)
	})

	j, err := job.New(etcdtest.Start(t).Client(t), groupOf("steps"), balancer.Fixed("0"), handler, nil)
	require.NoError(t, err)

	// The job never finishes, so it reports an error when it is stopped.
	return func(ctx context.Context) error {
		if err := j.Run(ctx); ctx.Err() == nil {
			return err
		}
		return nil
	}
}

// paced is a member whose transactions each wait for a permit.
type paced struct {
	pool    *pgxpool.Pool
	permits chan struct{}
	stop    func()
}

func newPaced(t *testing.T, start transactor) *paced {
	t.Helper()
	p := &paced{pool: newPool(t, 3, 0), permits: make(chan struct{})}
	db, err := exactlyonce.Pgx(t.Context(), p.pool)
	require.NoError(t, err)

	stop := inBackground(t, start(t, db, func(ctx context.Context, tx pgx.Tx) error {
		<-p.permits
		_, err := tx.Exec(ctx, `insert into effects values (1, '2026-05-04')`)
		return err
	}))

	p.stop = func() {
		close(p.permits)
		stop()
	}
	return p
}

func (p *paced) allow(transactions int) {
	for range transactions {
		p.permits <- struct{}{}
	}
}

// turn is a candidate. It is long enough to include the slower updates, which write to the indexes.
func (p *paced) turn(*testing.T) measures {
	const transactions = 512
	return measures{rate: transactions / seconds(func() { p.allow(transactions) })}
}

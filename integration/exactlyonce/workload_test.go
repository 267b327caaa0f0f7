//go:build integration

package exactlyonce_test

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/tenure-go/tenure/consumer/eventhubs"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
)

// The tables without a key show a repeated effect. The others make a retry wait for the locks of a lost transaction.
const schema = `
	create table copies (partition text, n bigint);
	create table keyed (partition text, n bigint, primary key (partition, n));
	create table effects (
		partition text, key int, last int, events int, disorder int default 0, primary key (partition, key));
	create table total as select 0 as events;

	create table rows (part text, row int);
	create table sizes (part text primary key, rows int)`

const (
	// keys is the number of keys in each partition. Event n has the key n % keys.
	keys = 20

	// Every sharedEvery-th event updates a row that all partitions share. If all events did, the late COMMITs alone would
	// keep it locked most of the time.
	sharedEvery = 100
)

// transaction is what the functions do with the transaction of either driver.
type transaction interface {
	exec(ctx context.Context, statement string, args ...any) error

	// load inserts events into the table copies.
	load(ctx context.Context, events []hubsim.Body) error

	// inSavepoint executes a statement, and leaves the transaction usable if that fails.
	inSavepoint(ctx context.Context, statement string, args ...any) error
}

type pgxTransaction struct{ tx pgx.Tx }

func (p pgxTransaction) exec(ctx context.Context, statement string, args ...any) error {
	_, err := p.tx.Exec(ctx, statement, args...)
	return err
}

// load uses one of pgx's three ways to send many rows.
func (p pgxTransaction) load(ctx context.Context, events []hubsim.Body) error {
	switch rand.IntN(3) {
	case 0:
		_, err := p.tx.CopyFrom(ctx, pgx.Identifier{"copies"}, []string{"partition", "n"},
			pgx.CopyFromSlice(len(events), func(i int) ([]any, error) { return []any{events[i].Partition, events[i].N}, nil }))
		return err

	case 1:
		var lines strings.Builder
		for _, e := range events {
			fmt.Fprintf(&lines, "%s\t%d\n", e.Partition, e.N)
		}
		_, err := p.tx.Conn().PgConn().CopyFrom(ctx, strings.NewReader(lines.String()), `copy copies from stdin`)
		return err

	default:
		batch := &pgx.Batch{}
		for _, e := range events {
			batch.Queue(`insert into copies values ($1, $2)`, e.Partition, e.N)
		}
		return p.tx.SendBatch(ctx, batch).Close()
	}
}

func (p pgxTransaction) inSavepoint(ctx context.Context, statement string, args ...any) error {
	return pgx.BeginFunc(ctx, p.tx, func(tx pgx.Tx) error { return pgxTransaction{tx}.exec(ctx, statement, args...) })
}

type sqlTransaction struct{ tx *sql.Tx }

func (s sqlTransaction) exec(ctx context.Context, statement string, args ...any) error {
	_, err := s.tx.ExecContext(ctx, statement, args...)
	return err
}

func (s sqlTransaction) load(ctx context.Context, events []hubsim.Body) error {
	return s.exec(ctx, `insert into copies select $1, unnest($2::bigint[])`, events[0].Partition, numbersOf(events))
}

// inSavepoint leaves the savepoint open, as many programs do. The later rows are then locked by a subtransaction.
func (s sqlTransaction) inSavepoint(ctx context.Context, statement string, args ...any) error {
	if err := s.exec(ctx, `savepoint attempt`); err != nil {
		return err
	}

	failure := s.exec(ctx, statement, args...)
	if failure == nil {
		return nil
	}
	if err := s.exec(ctx, `rollback to attempt`); err != nil {
		return err
	}
	return failure
}

func numbersOf(events []hubsim.Body) (numbers []int64) {
	for _, e := range events {
		numbers = append(numbers, e.N)
	}
	return numbers
}

// apply has effects that must happen once for each event, in order for each key.
func apply(ctx context.Context, tx transaction, received []eventhubs.Event) error {
	events := make([]hubsim.Body, len(received))
	for i, event := range received {
		if err := json.Unmarshal(event.Value.Body, &events[i]); err != nil {
			return err
		}
	}

	if err := tx.load(ctx, events); err != nil {
		return err
	}

	// The second insert violates the key. Any other error is real.
	const insert = `insert into keyed select $1, unnest($2::bigint[])`
	if err := tx.exec(ctx, insert, events[0].Partition, numbersOf(events)); err != nil {
		return err
	}
	if err := tx.inSavepoint(ctx, insert, events[0].Partition, numbersOf(events)); !violatesKey(err) {
		return fmt.Errorf("expected a duplicate key: %w", err)
	}

	shared := 0
	for _, e := range events {
		err := tx.exec(ctx, `insert into effects as e values ($1, $2, $3, 1) on conflict (partition, key) do update
			set last = excluded.last, events = e.events + 1,
				disorder = e.disorder + case when excluded.last = e.last + $4 then 0 else 1 end`,
			e.Partition, e.N%keys, e.N, keys)
		if err != nil {
			return err
		}
		if e.N%sharedEvery == 0 {
			shared++
		}
	}

	if shared == 0 {
		return nil
	}
	return tx.exec(ctx, `update total set events = events + $1`, shared)
}

func violatesKey(err error) bool {
	refusal, ok := errors.AsType[*pgconn.PgError](err)
	return ok && refusal.Code == "23505"
}

// The parts of the job. Each transaction inserts a few rows of one part.
const (
	parts       = 8
	rowsPerCall = 10
)

// insertRows inserts the next rows of a part. Each takes 5 ms, so that many transactions are interrupted. Part
// n may have n + 1 times the quota, so some parts are done while others continue.
func insertRows(ctx context.Context, tx transaction, part job.Part, next *int, rows int) (done bool, err error) {
	quota, err := os.Stat(os.Getenv(quotaEnv))
	if err != nil {
		return false, err
	}
	n, _ := strconv.Atoi(part.ID) // The test lists them.
	allowed := min(rows, (n+1)*int(quota.Size()))
	if *next >= allowed {
		<-time.After(200 * time.Millisecond)
	}

	first := *next
	for end := min(first+rowsPerCall, allowed); *next < end; *next++ {
		if err := tx.exec(ctx, `insert into rows select $1, $2 from pg_sleep(0.005)`, part.ID, *next); err != nil {
			return false, err
		}
	}

	err = tx.inSavepoint(ctx, `insert into sizes as s values ($1, $2)
		on conflict (part) do update set rows = s.rows + excluded.rows`, part.ID, *next-first)
	return *next == rows, err
}

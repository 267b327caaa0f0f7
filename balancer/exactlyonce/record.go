package exactlyonce

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/tenure-go/tenure/internal/ahead"
)

// recordKey identifies the record of a partition's events.
type recordKey struct{ handler, group, partition, generation string }

func (k recordKey) args() []any { return []any{k.handler, k.group, k.partition, k.generation} }

// isRecord is the condition that row s of :stream has the key in the arguments.
const isRecord = `s.handler = $1 and s.consumer_group = $2 and s.partition = $3 and s.generation = $4`

// run is the right to write a record. It ends when another run begins, in any process.
type run struct {
	key     recordKey
	id      int64 // of the row in :stream
	number  int64
	applied []ahead.Run
	free    []row  // no transaction uses these
	update  string // the statement that records events
}

// row is a row of the record. One transaction at a time writes it, so transactions need not wait for each other.
type row struct {
	id     int64
	covers []ahead.Run // the events that the row has
}

// maxRanges is how many ranges a row may have, because large rows take long to update. If a key keeps failing, there
// are many gaps. Full rows stay until the next run begins.
const maxRanges = 32

// hasRecord reports whether a run has ever begun.
func (db *Database[Tx]) hasRecord(ctx context.Context, key recordKey) (bool, cause, error) {
	var has bool
	query := statement{db.sql(`select exists (select from :stream s where ` + isRecord + `)`), key.args()}
	if err := db.driver.row(ctx, query, &has); err != nil {
		return false, max(byDatabase, causeOf(err)), fmt.Errorf("find the partition's record: %w", err)
	}
	return has, byFunction, nil
}

// beginRun replaces the previous run, in any process, waits for its transactions, and reads what they have recorded.
func (db *Database[Tx]) beginRun(ctx context.Context, key recordKey) (*run, cause, error) {
	begun := &run{key: key, number: rand.Int64()}
	var first row
	var isDurable bool
	var server, applied string
	locks := db.sql(`select e.xmax from :events e join :stream s on s.id = e.stream_id where ` + isRecord)
	by, err := db.takeOver(ctx, locks, key.args(), func(tx transaction[Tx]) error {
		err := tx.row(ctx, statement{db.sql(`insert into :stream (handler, consumer_group, partition, generation, run)
				values ($1, $2, $3, $4, $5)
			on conflict (handler, consumer_group, partition, generation) do update set run = excluded.run
			returning id, current_setting('synchronous_commit') <> 'off', ` + serverStart),
			append(key.args(), begun.number)}, &begun.id, &isDurable, &server)
		if err != nil {
			return err
		}
		// The previous run's transactions lock its rows. This waits for them, and reads what they committed.
		return tx.row(ctx, statement{db.sql(`with old as (delete from :events where stream_id = $1 returning events)
			insert into :events (stream_id, run, events)
				select $1, $2, coalesce(range_agg(e), '{}') from old, unnest(old.events) e
			returning id, cast(events as text)`), []any{begun.id, begun.number}}, &first.id, &applied)
	})
	if err != nil {
		return nil, by, fmt.Errorf("take over the partition's record: %w", err)
	}
	if begun.applied, err = parseMultirange(applied); err != nil {
		return nil, byDatabase, err
	}
	if len(begun.applied) <= maxRanges {
		first.covers = slices.Clone(begun.applied)
		begun.free = []row{first}
	}
	begun.update = db.sql(`update :events set events = cast($3 as text)::int8multirange
		where id = $1 and run = $2 and `) + sameServer(server)
	if !isDurable { // A checkpoint in etcd will cover the events, so a crash of Postgres must not lose the COMMIT.
		begun.update += durable
	}
	return begun, byFunction, nil
}

// durable is a condition that makes the COMMIT of its transaction durable.
const durable = ` and set_config('synchronous_commit', 'on', true) <> ''`

// takeRow returns a row that no transaction uses, or errReplaced.
func (db *Database[Tx]) takeRow(ctx context.Context, of *run) (row, cause, error) {
	var taken row
	if n := len(of.free); n > 0 {
		taken, of.free = of.free[n-1], of.free[:n-1]
		return taken, byFunction, nil
	}
	// This is rare: more calls run concurrently than ever before.
	err := db.driver.row(ctx, statement{db.sql(`insert into :events (stream_id, run, events)
		select id, run, '{}' from :stream where id = $1 and run = $2 for share returning id`),
		[]any{of.id, of.number}}, &taken.id)
	if errors.Is(err, errNoRows) {
		return row{}, byDatabase, errReplaced
	}
	if err != nil {
		return row{}, max(byDatabase, causeOf(err)), fmt.Errorf("add a row to the partition's record: %w", err)
	}
	return taken, byFunction, nil
}

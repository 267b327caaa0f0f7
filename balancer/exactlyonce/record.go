package exactlyonce

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"

	"github.com/tenure-go/tenure/internal/seqset"
)

// recordKey identifies the record of a partition's events.
type recordKey struct{ handler, group, partition, generation string }

func (k recordKey) args() []any { return []any{k.handler, k.group, k.partition, k.generation} }

// isRecord is the condition that row s of :stream has the key in the arguments.
const isRecord = `s.handler = $1 and s.consumer_group = $2 and s.partition = $3 and s.generation = $4`

// run is the right to write a record. It ends when another run begins, in any process.
type run struct {
	key      recordKey
	identity string // of the tables
	id       int64  // of the row in :stream
	number   int64

	rows      []*row // the first one has all that earlier runs have recorded
	free      []*row // no transaction uses these
	full      []*row // nor these, which had too many ranges
	abandoned int    // rows

	update, fill string // the statements that record events, see [run.write]
}

// row is a row of the record, as the run has last read or written it. One transaction at a time writes it, so
// transactions need not wait for each other.
type row struct {
	id, version int64
	covers      []seqset.Run // the events that the row has
}

const (
	// maxRanges is how many more ranges than its next batch a row may have, because large rows take long to update.
	// Events that are skipped or keep failing leave holes. A full row is used again when these are filled.
	maxRanges = 32

	// minSaving is how many ranges a row must lose to be worth the check that filling its holes needs.
	minSaving = 8
)

var errNoIdentity = errors.New("table tenure_identity is empty: finish the restore, or execute exactlyonce.Schema")

// findRecord returns the identity of the tables, and reports whether a run has ever begun.
func (db *Database[Tx]) findRecord(ctx context.Context, key recordKey) (identity string, has bool, _ cause, _ error) {
	err := db.driver.row(ctx, statement{db.sql(`select cast(i.id as text), found.has
		from (select exists (select from :stream s where ` + isRecord + `)) found (has), :identity i`), key.args()},
		&identity, &has)
	if errors.Is(err, errNoRows) {
		err = errNoIdentity
	}
	if err != nil {
		return "", false, max(byDatabase, causeOf(err)), fmt.Errorf("find the partition's record: %w", err)
	}
	return identity, has, byFunction, nil
}

// storage is an expression for the condition that a row of :events is still in the same file of the same server.
//
// A restore leaves a row as it was if no call has used it since the backup. The condition ends the run all the same.
// Otherwise a call could use that row to apply an event before an earlier one of its key, which the restore has lost.
const storage = `format('pg_postmaster_start_time() = timestamptz %L and concat(pg_relation_filepath(tableoid)) = %L',
	to_char(pg_postmaster_start_time() at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS.US+00'),
	concat(pg_relation_filepath(tableoid)))`

// beginRun replaces the previous run, in any process, waits for its transactions, and reads what they have recorded.
func (db *Database[Tx]) beginRun(ctx context.Context, key recordKey) (*run, cause, error) {
	first := &row{}
	begun := &run{key: key, number: rand.Int64(), rows: []*row{first}, free: []*row{first}}
	var isDurable bool
	var sameStorage, applied string
	locks := db.sql(`select e.xmax from :events e join :stream s on s.id = e.stream_id where ` + isRecord)
	by, err := db.takeOver(ctx, locks, key.args(), func(tx transaction[Tx]) error {
		// pg_restore locks :events before :stream. In another order, a deadlock could abort it.
		err := tx.row(ctx, statement{sql: db.sql(`select cast(i.id as text), current_setting('synchronous_commit') <> 'off'
			from (select count(*) from :events where false) locked, :identity i`)}, &begun.identity, &isDurable)
		if errors.Is(err, errNoRows) {
			return errNoIdentity
		}
		if err != nil {
			return err
		}
		err = tx.row(ctx, statement{db.sql(`insert into :stream (handler, consumer_group, partition, generation, run)
				values ($1, $2, $3, $4, $5)
			on conflict (handler, consumer_group, partition, generation) do update set run = excluded.run
			returning id`), append(key.args(), begun.number)}, &begun.id)
		if err != nil {
			return err
		}
		// The previous run's transactions lock its rows. This waits for them, and reads what they committed.
		return tx.row(ctx, statement{db.sql(`with old as (delete from :events where stream_id = $1 returning events)
			insert into :events (stream_id, run, events)
				select $1, $2, coalesce(range_agg(e), '{}') from old, unnest(old.events) e
			returning id, cast(events as text), `) + storage, []any{begun.id, begun.number}},
			&first.id, &applied, &sameStorage)
	})
	if err != nil {
		return nil, by, fmt.Errorf("take over the partition's record: %w", err)
	}
	if first.covers, err = parseMultirange(applied); err != nil {
		return nil, byDatabase, err
	}
	begun.update = db.sql(`update :events set events = cast($4 as text)::int8multirange, version = version + 1
		where run = $1 and id = $2 and version = $3 and `) + sameStorage
	if !isDurable { // A checkpoint in etcd will cover the events, so a crash of Postgres must not lose the COMMIT.
		begun.update += durable
	}
	begun.fill = begun.update + ` and ` + db.hasVersions("$5", "$6")
	return begun, byFunction, nil
}

// durable is a condition that makes the COMMIT of its transaction durable.
const durable = ` and set_config('synchronous_commit', 'on', true) <> ''`

// hasVersions returns the condition that rows of run $1 exist, in at least some versions. Its parameters get the
// results of [run.versions]. A row only gains events, so it then has all that the run knows of it.
func (db *Database[Tx]) hasVersions(ids, versions string) string {
	return db.sql(`not exists (
		select from unnest(cast(` + ids + ` as text)::bigint[], cast(` + versions + ` as text)::bigint[]) known (id, version)
		where not exists (select from :events e where e.run = $1 and e.id = known.id and e.version >= known.version))`)
}

// versions returns two arrays in SQL, for the rows that have a sequence number or later ones.
func (r *run) versions(from int64) (ids, versions string) {
	var idList, versionList []string
	for _, known := range r.rows {
		if n := len(known.covers); n > 0 && known.covers[n-1].To >= from {
			idList = append(idList, strconv.FormatInt(known.id, 10))
			versionList = append(versionList, strconv.FormatInt(known.version, 10))
		}
	}
	return "{" + strings.Join(idList, ",") + "}", "{" + strings.Join(versionList, ",") + "}"
}

// isIntact reports whether the record still has all that the run has read and written.
func (db *Database[Tx]) isIntact(ctx context.Context, of *run) (is bool, _ cause, _ error) {
	ids, versions := of.versions(0)
	query := statement{`select ` + db.hasVersions("$2", "$3"), []any{of.number, ids, versions}}
	if err := db.driver.row(ctx, query, &is); err != nil {
		return false, max(byDatabase, causeOf(err)), fmt.Errorf("read the partition's record: %w", err)
	}
	return is, byFunction, nil
}

// write returns the statement that adds spans to a row if that is unchanged, and what the row then has.
//
// Concurrent calls leave holes in each other's rows. From time to time, the statement fills them with the applied
// events. It then also requires the rows that have these, because nothing must be written from memory alone.
func (r *run) write(to *row, spans, applied []seqset.Run) (statement, []seqset.Run) {
	covers := merge(slices.Clone(to.covers), spans...)
	if len(covers) > minSaving {
		if filled := seqset.Fill(covers, applied); len(covers)-len(filled) >= minSaving {
			ids, versions := r.versions(filled[0].From)
			return statement{r.fill, []any{r.number, to.id, to.version, multirange(filled), ids, versions}}, filled
		}
	}
	return statement{r.update, []any{r.number, to.id, to.version, multirange(covers)}}, covers
}

// takeRow returns a row that no transaction uses, for a batch of some events, or errReplaced.
func (db *Database[Tx]) takeRow(ctx context.Context, of *run, applied []seqset.Run, events int) (*row, cause, error) {
	hasRoom := func(r *row) bool {
		return len(r.covers) <= maxRanges+events || len(seqset.Fill(r.covers, applied)) <= maxRanges+events
	}
	for n := len(of.free); n > 0; n-- {
		taken := of.free[n-1]
		if of.free = of.free[:n-1]; hasRoom(taken) {
			return taken, byFunction, nil
		}
		of.full = append(of.full, taken)
	}
	if i := slices.IndexFunc(of.full, hasRoom); i >= 0 {
		taken := of.full[i]
		of.full = slices.Delete(of.full, i, i+1)
		return taken, byFunction, nil
	}
	// This is rare: there are more concurrent calls or more holes than ever before.
	taken := &row{}
	err := db.driver.row(ctx, statement{db.sql(`insert into :events (stream_id, run, events)
		select id, run, '{}' from :stream where id = $1 and run = $2 for share returning id`),
		[]any{of.id, of.number}}, &taken.id)
	if errors.Is(err, errNoRows) {
		return nil, byDatabase, errReplaced
	}
	if err != nil {
		return nil, max(byDatabase, causeOf(err)), fmt.Errorf("add a row to the partition's record: %w", err)
	}
	of.rows = append(of.rows, taken)
	return taken, byFunction, nil
}

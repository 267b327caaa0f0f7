package exactlyonce

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/record/seqset"
)

// recordKey identifies the record of a partition's events.
type recordKey struct{ group, partition, generation string }

func (k recordKey) args() []any { return []any{k.group, k.partition, k.generation} }

// lockOfPartition returns the key of the advisory lock. All generations of a partition share it, because a new owner
// may have to terminate a transaction before it can find out which generations exist.
func (db *Database[Tx]) lockOfPartition(key recordKey) int64 {
	return lockOf(db.stream, key.group, key.partition)
}

// epoch is the right to write a record. It ends when another epoch begins, in any process.
//
// Its number is random. Epochs need no order: each one reads the record before it
// writes, so even a former owner that begins one late cannot apply an event twice.
//
// The partition's fencing token would not do instead, because it would have to be reset for each new etcd cluster.
type epoch struct {
	// The record.
	key      recordKey
	identity string // of the tables
	id       int64  // of the row in :stream
	lock     int64  // the key of the record's advisory lock

	number int64

	// The epoch's rows in :events. One that is in neither free nor full is used by a transaction.
	rows []*row // the first one holds everything that earlier epochs recorded
	free []*row // not used by any transaction
	full []*row // also unused, but with too many ranges

	update, fill string // the statements that record events, see [epoch.write]
}

// row is a row of the record, as the epoch last read or wrote it. Each concurrent transaction writes a different row,
// so they do not wait for each other.
//
// With one row for each partition, calls would commit one after the other. With one for each event, the table would
// grow until a checkpoint covers them.
type row struct {
	id, version int64
	covers      []seqset.Range // the events in the row
}

const (
	// maxRanges limits the ranges in a row to this many plus the size of its next batch, because large rows are slow to
	// update. Skipped and failing events leave holes. A full row is reused once those are filled.
	maxRanges = 32

	// minSaving is how many ranges filling a row's holes must save to justify the extra check.
	minSaving = 8
)

var errNoIdentity = errors.New("table tenure_identity is empty: finish the restore, or execute exactlyonce.Schema")

// storage is an SQL expression that builds the condition that a row of :events is still in the same file on the same
// server.
//
// A restore does not change a row that no call has used since the backup, but this condition still ends the epoch.
// Otherwise a call could use that row to apply an event ahead of an earlier event of the same key that the restore has
// lost.
const storage = `format('pg_postmaster_start_time() = timestamptz %L and concat(pg_relation_filepath(tableoid)) = %L',
	to_char(pg_postmaster_start_time() at time zone 'UTC', 'YYYY-MM-DD HH24:MI:SS.US+00'),
	concat(pg_relation_filepath(tableoid)))`

// chooseRecord is the statement that gives a record the epoch $4, and returns its ID and generation. $3 is the
// generation that was asked for, and $5 allows a rename.
//
// No record without a generation is created while the partition has another. So if it is the newest, it is the only
// one.
const chooseRecord = `with newest as (
		select id, generation from :stream where ` + isPartition + ` order by id desc limit 1
	), renamed as (
		update :stream set generation = $3, epoch = $4
		where $5 and id = (select id from newest where generation = '')
		returning id, generation
	), taken as (
		insert into :stream (consumer_group, partition, generation, epoch)
		select $1, $2, coalesce(nullif($3, ''), (select generation from newest), ''), $4
		where not exists (select from renamed)
		on conflict (consumer_group, partition, generation) do update set epoch = excluded.epoch
		returning id, generation
	)
	select id, generation from renamed union all select id, generation from taken`

// beginEpoch replaces the previous epoch, in any process, waits for its transactions, and reads what they have
// recorded. It chooses the record as [driver.EventLedger].Resume describes, so the epoch's key may have another
// generation.
func (db *Database[Tx]) beginEpoch(ctx context.Context, log *zap.Logger, key recordKey, adopt bool) (*epoch, error) {
	first := &row{}
	begun := &epoch{
		key:    key,
		number: rand.Int64(),
		lock:   db.lockOfPartition(key),
		rows:   []*row{first},
		free:   []*row{first},
	}

	var isDurable bool
	var sameStorage, applied string
	err := db.takeOver(ctx, log, begun.lock, func(conn connection[Tx]) error {
		// pg_restore locks :events before :stream. If we locked them in the other order, a deadlock could abort the
		// restore. So the first statement refers to :events, although it needs none of its rows.
		//
		// It also makes the takeovers of a partition wait for each other. If a version with a generation and one without both
		// found no record, each would create its own, and both would apply the first event.
		inspect := statement{
			sql: db.sql(`select cast(i.id as text), current_setting('synchronous_commit') <> 'off', ` + findAlias + `
			from (select count(*) from :events where false) locked, pg_advisory_xact_lock($5) alone, :identity i`),
			args: append(key.args(), adopt, lockOf(db.stream, "takeover", key.group, key.partition)),
		}

		var alias string
		switch err := conn.row(ctx, inspect, &begun.identity, &isDurable, &alias); {
		case errors.Is(err, errNoRows):
			return errNoIdentity
		case err != nil:
			return err
		case alias != "":
			return db.aliasError(key, alias)
		}

		// From here on, the previous epoch can add no rows, see [Database.takeRow].
		register := statement{sql: db.sql(chooseRecord), args: append(key.args(), begun.number, adopt)}
		if err := conn.row(ctx, register, &begun.id, &begun.key.generation); err != nil {
			return err
		}

		// If the previous owner is in the middle of a transaction and we only read the record, both of us would apply its
		// events. But that transaction has locked its row. So deleting the rows waits for it, and at READ COMMITTED
		// returns what it has committed. The previous epoch's later transactions find no row, and fail.
		replaceRows := statement{
			sql: db.sql(`with old as (delete from :events where stream_id = $1 returning events)
			insert into :events (stream_id, epoch, events)
				select $1, $2, coalesce(range_agg(e), '{}') from old, unnest(old.events) e
			returning id, cast(events as text), `) + storage,
			args: []any{begun.id, begun.number},
		}

		return conn.row(ctx, replaceRows, &first.id, &applied, &sameStorage)
	})

	if err == nil {
		first.covers, err = parseMultirange(applied)
	}

	if err != nil {
		return nil, recordFailed("take over the partition's record", err)
	}

	// The update replaces all events of the row with those that this process remembers. If a restore has reset the row,
	// that would record events whose effects are gone. So it compares the version as well as the epoch.
	begun.update = db.sql(`update :events
		set events = cast($4 as text)::int8multirange, version = version + 1, bucket = `+bucketOf("version + 1")+`
		where epoch = $1 and version = $3 and `) + isRow("$2", "$3") + ` and ` + holdsLock("$5") + ` and ` + sameStorage

	// With synchronous_commit off, a crash of Postgres can lose a COMMIT that a checkpoint in etcd already covers.
	if !isDurable {
		begun.update += durable
	}

	begun.fill = begun.update + ` and ` + db.hasVersions("$6", "$7")

	return begun, nil
}

// durable is a condition that makes the COMMIT of its transaction durable.
const durable = ` and set_config('synchronous_commit', 'on', true) <> ''`

// hasVersions returns the condition that the given rows of epoch $1 exist with at least the given versions. Its
// parameters take the results of [epoch.versions]. Rows only gain events, so such a row contains everything that the
// epoch knows of it.
//
// It finds the rows as [isRow] does. "offset 0" makes Postgres look up each of them, because a join may read all
// versions of all rows.
func (db *Database[Tx]) hasVersions(ids, versions string) string {
	return db.sql(`not exists (
		select from unnest(cast(` + ids + ` as text)::bigint[], cast(` + versions + ` as text)::bigint[]) known (id, version)
		where not exists (select from :events e where e.epoch = $1 and e.version >= known.version
			and e.id + 0 = known.id and e.bucket >= ` + bucketOf("known.version") + ` offset 0))`)
}

// versions returns the IDs and versions, as SQL arrays, of the rows that contain sequence numbers at or after from. An
// empty row counts as if it contained -1.
func (e *epoch) versions(from int64) (ids, versions string) {
	var idList, versionList []string
	for _, known := range e.rows {
		if seqset.Last(known.covers) >= from {
			idList = append(idList, strconv.FormatInt(known.id, 10))
			versionList = append(versionList, strconv.FormatInt(known.version, 10))
		}
	}

	return "{" + strings.Join(idList, ",") + "}", "{" + strings.Join(versionList, ",") + "}"
}

// isIntact reports whether the record still contains everything that the epoch has read and written. Even its empty
// rows must be there: if the process has started on an empty database, a restore may bring back the previous tables.
func (db *Database[Tx]) isIntact(ctx context.Context, of *epoch) (is bool, _ error) {
	ids, versions := of.versions(-1)
	query := statement{sql: `select ` + db.hasVersions("$2", "$3"), args: []any{of.number, ids, versions}}
	if err := db.read(ctx, query, &is); err != nil {
		return false, recordFailed("read the partition's record", err)
	}

	return is, nil
}

// write returns the statement that adds spans to a row if the row is unchanged, and the row's resulting ranges.
func (e *epoch) write(to *row, spans, applied []seqset.Range) (statement, []seqset.Range) {
	covers := merge(slices.Clone(to.covers), spans...)

	// Concurrent calls leave holes in each other's rows. From time to time, the statement fills them with the applied
	// events. If a restore has reset one of the other rows but not this one, that would record events whose effects are
	// gone. So the statement then also checks the rows that contain those events.
	if len(covers) > minSaving {
		filled := seqset.Fill(covers, applied)
		if len(covers)-len(filled) >= minSaving {
			ids, versions := e.versions(filled[0].From)
			args := []any{e.number, to.id, to.version, multirange(filled), e.lock, ids, versions}
			return statement{sql: e.fill, args: args}, filled
		}
	}

	args := []any{e.number, to.id, to.version, multirange(covers), e.lock}
	return statement{sql: e.update, args: args}, covers
}

// takeRow returns an unused row with room for a batch of the given size, or errReplaced.
func (db *Database[Tx]) takeRow(ctx context.Context, of *epoch, applied []seqset.Range, events int) (*row, error) {
	hasRoom := func(r *row) bool {
		return len(r.covers) <= maxRanges+events || len(seqset.Fill(r.covers, applied)) <= maxRanges+events
	}

	for len(of.free) > 0 {
		last := len(of.free) - 1
		taken := of.free[last]
		of.free = of.free[:last]
		if hasRoom(taken) {
			return taken, nil
		}

		of.full = append(of.full, taken)
	}

	if i := slices.IndexFunc(of.full, hasRoom); i >= 0 {
		taken := of.full[i]
		of.full = slices.Delete(of.full, i, i+1)
		return taken, nil
	}

	// There are more concurrent calls or more holes than ever before in this epoch, so it needs another row.
	//
	// If a takeover has begun but not committed, a row that we add now would survive its deletion of our rows, and we
	// could keep writing it. "for share" waits for the takeover, and then finds the new epoch's number.
	taken := &row{}
	insert := statement{
		sql: db.sql(`insert into :events (stream_id, epoch, events)
		select id, epoch, '{}' from :stream where id = $1 and epoch = $2 for share returning id`),
		args: []any{of.id, of.number},
	}

	err := db.tryWithLock(ctx, of.lock, 0, func(conn connection[Tx]) error { return conn.row(ctx, insert, &taken.id) })
	if errors.Is(err, errNoRows) {
		err = errReplaced
	}

	if err != nil {
		return nil, recordFailed("add a row to the partition's record", err)
	}

	of.rows = append(of.rows, taken)
	return taken, nil
}

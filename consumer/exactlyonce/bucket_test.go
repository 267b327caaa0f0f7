//go:build integration

package exactlyonce

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/internal/driver"
)

const (
	bucketSize = 256

	// manyVersions of a row fill some 20 pages, and maxPages is the limit for a lookup.
	manyVersions = 6 * bucketSize
	maxPages     = 10
)

// During a backup, Postgres keeps every version of the record's rows. The cost of a call must not grow with them.
func TestBucket_EventsSkipOldVersions(t *testing.T) {
	t.Parallel()
	w := newWorld(t, pgxClient)
	w.holdSnapshot("tenure_events")

	// Each call leaves a version of the same row behind, which later calls do not visit.
	a := w.start("a")
	a.handleSingly(0, manyVersions-1)
	require.Less(t, w.recentPages(), maxPages)

	// Autovacuum finds one live row, and Postgres plans the statement again.
	w.exec(`analyze tenure_events`)
	a.handleSingly(manyVersions, manyVersions+bucketSize-1)
	require.Less(t, w.recentPages(), maxPages)
	w.requireEffects(manyVersions + bucketSize)

	// A call that fills holes also checks other rows. It finds this one, although the version that it knows is in the
	// previous bucket.
	isFound, pages := w.checkPreviousVersion()
	require.True(t, isFound)
	require.Less(t, pages, maxPages)
}

// The cost of a job's step must not grow during a backup either. A step looks its row up twice.
func TestBucket_StepsSkipOldVersions(t *testing.T) {
	t.Parallel()
	w := newWorld(t, pgxClient)
	w.holdSnapshot("tenure_part")

	// Each step leaves a version of the part's row behind, which later steps do not visit.
	part := w.openPart(insertOne)
	w.takeSteps(part, manyVersions)
	require.Less(t, w.recentPages(), 2*maxPages)

	// Autovacuum finds one live row, and Postgres plans the statements again.
	w.exec(`analyze tenure_part`)
	w.takeSteps(part, bucketSize)
	require.Less(t, w.recentPages(), 2*maxPages)
	w.requireEffects(manyVersions + bucketSize)
}

// A takeover must not miss a row because an open transaction is moving it to another bucket.
func TestBucket_TakeoverWaitsForCallThatChangesIt(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		const last = bucketSize - 1
		w := newWorld(t, c)
		former := w.start("former")
		next := w.start("next")
		former.handleSingly(0, last-1)

		// The call that moves the row to the next bucket is still open when another process takes over.
		resume := former.pauseBeforeCommit(last)
		handled := w.inBackground(func() error { return next.handle(last, last+1) })
		w.awaitBlockedTakeover()

		// It commits, and the new owner sees its event.
		require.NoError(t, resume())
		require.NoError(t, handled())
		w.requireEffects(last + 2)
	})
}

// If a part's row is in the wrong bucket, no step finds it. That must not block the part forever.
func TestBucket_TakeoverOfPartCorrectsIt(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		part := w.openPart(insertOne)
		w.requireStep(part, "1")

		// An operator moves the part forward, and does not know about the bucket.
		w.exec(`update tenure_part set steps = 1000, position = '1000'`)
		w.requireStep(part, "1001")
	})
}

// Postgres rejects a second copy of a row, even if it is in another bucket.
func TestBucket_IsNotPartOfUniqueKeys(t *testing.T) {
	t.Parallel()
	w := newWorld(t, pgxClient)
	require.NoError(t, w.start("a").handle(0, 0))
	w.requireStep(w.openPart(insertOne), "1")

	// A careless restore adds a row again, from a time when it was in another bucket.
	for _, insert := range []string{
		`insert into tenure_events (id, stream_id, epoch, bucket, events) overriding system value
			select id, stream_id, epoch, 1, events from tenure_events`,
		`insert into tenure_part (id, handler, consumer_group, part, epoch, bucket) overriding system value
			select id, handler, consumer_group, 'other', epoch, 1 from tenure_part`,
		`insert into tenure_part (handler, consumer_group, part, epoch, bucket)
			select handler, consumer_group, part, epoch, 1 from tenure_part`,
	} {
		_, err := w.db.ExecContext(t.Context(), insert)
		require.ErrorContains(t, err, "duplicate key")
	}
}

// A table without the bucket is rejected at startup. Otherwise every call would fail, and be retried forever.
func TestBucket_TableWithoutItFailsEarly(t *testing.T) {
	t.Parallel()

	for _, table := range []string{"tenure_events", "tenure_part"} {
		w := newWorld(t, pgxClient)
		w.exec(Schema)
		w.exec(`alter table ` + table + ` drop column bucket`)

		err := w.tryOpen(w.url())
		require.ErrorContains(t, err, table+` has the columns of exactlyonce.Schema: ERROR: column "bucket"`)
	}
}

// holdSnapshot holds a snapshot until the test ends, as a backup does. From now on, each transaction that inserts an
// effect notes in the table "reads" how many pages of the given table it has visited.
func (w *world) holdSnapshot(table string) {
	w.t.Helper()
	if w.queryInt(`select count(to_regproc('pg_stat_force_next_flush'))`) == 0 {
		w.t.Skip("counting the pages of a transaction needs Postgres 15")
	}

	// The trigger runs at COMMIT, and the flush resets the count. The tests call ANALYZE themselves.
	w.exec(Schema)
	w.exec(`alter table ` + table + ` set (autovacuum_enabled = false);
		create table reads (id serial, pages bigint);
		create function note() returns trigger language plpgsql as $$ begin
			insert into reads (pages) select pg_stat_get_xact_blocks_fetched('` + table + `'::regclass);
			perform pg_stat_force_next_flush();
			return null;
		end $$;
		create constraint trigger note after insert on effects initially deferred for each row execute function note()`)

	w.inTransaction(`set transaction isolation level repeatable read; select from effects`)
}

// recentPages returns the mean number of pages that the transactions of the last bucket have visited.
func (w *world) recentPages() int {
	w.t.Helper()
	pages := w.queryInt(`select avg(pages)::int from (select pages from reads order by id desc limit $1) r`, bucketSize)
	require.Positive(w.t, pages)
	return pages
}

// insertOne is a step that applies the event with the cursor's number.
func insertOne(ctx context.Context, exec execute, _ job.Part, cursor *int) (bool, error) {
	*cursor++
	return false, exec(ctx, `insert into effects (event) values ($1)`, *cursor-1)
}

func (w *world) takeSteps(part driver.PartLedger, steps int) {
	w.t.Helper()
	for range steps {
		require.NoError(w.t, takeStep(w.t.Context(), part))
	}
}

// checkPreviousVersion evaluates [Database.hasVersions] for the record's only row, as an epoch would that has not seen
// its last update. It returns the result, and how many pages that has visited.
func (w *world) checkPreviousVersion() (isFound bool, pages int) {
	w.t.Helper()
	ctx := w.t.Context()
	check := `select ` + w.openPgx(w.url()).hasVersions("$2", "$3")

	var epochNumber int64
	var ids, versions string
	const previous = `select epoch, array[id]::text, array[version - 1]::text from tenure_events`
	require.NoError(w.t, w.db.QueryRowContext(ctx, previous).Scan(&epochNumber, &ids, &versions))

	var before, after int
	const visited = `select pg_stat_get_xact_blocks_fetched('tenure_events'::regclass)`
	tx := w.inTransaction(`select`)
	require.NoError(w.t, tx.QueryRowContext(ctx, visited).Scan(&before))
	require.NoError(w.t, tx.QueryRowContext(ctx, check, epochNumber, ids, versions).Scan(&isFound))
	require.NoError(w.t, tx.QueryRowContext(ctx, visited).Scan(&after))

	return isFound, after - before
}

//go:build integration

package exactlyonce

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
)

// A function can query the pool while it has a transaction, however many calls are running.
func TestDatabase_FunctionMayUsePool(t *testing.T) {
	t.Parallel()
	w := newWorld(t, pgxClient)
	pool := w.newSharedPool(3)
	a := w.startWith("a", pool.open())

	awaitOtherCall := w.newBarrier(2)
	a.beforeCommit = func(ctx context.Context, _ execute) error {
		awaitOtherCall()
		return pool.query(ctx)
	}

	// Two calls have their transactions at the same time, and share the third connection.
	requireNoErrors(t, a.handleConcurrently(0, 1))

	// Further calls wait, and do not take that one.
	requireNoErrors(t, a.handleConcurrently(2, 21))
}

// With a single connection, a function that queries the pool would wait for itself.
func TestDatabase_RejectsPoolOfOne(t *testing.T) {
	t.Parallel()
	pool := newWorld(t, pgxClient).newSharedPool(1)

	_, err := pool.tryOpen(t.Context())
	require.ErrorContains(t, err, "allow 2 or more")
}

// Tables that do not match the schema are rejected at startup. Otherwise every call would fail, and be retried forever.
func TestDatabase_MissingColumnFailsEarly(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		w.exec(Schema)
		w.exec(`alter table tenure_events drop column version`)

		require.ErrorContains(t, w.tryOpen(w.url()), "public.tenure_events has the columns of exactlyonce.Schema")
	})
}

// A service needs neither to own the record's tables nor the privilege to create tables. Until it has what it needs,
// each error names the next step.
func TestDatabase_WorksForUnprivilegedUser(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		role := "service_" + w.name
		url := w.urlAs(role)

		// The service may only use its own table.
		w.exec(`create role ` + role + ` login; grant insert, select on effects to ` + role + `;
			grant usage on sequence effects_id_seq to ` + role)
		require.ErrorContains(t, w.tryOpen(url), "execute exactlyonce.Schema")

		// An administrator creates the tables, and forgets the privileges.
		w.exec(Schema)
		require.ErrorContains(t, w.tryOpen(url), "grant select, insert, update, delete on them")

		// This is enough to execute the schema, but not to write the record.
		w.exec(`grant select on tenure_identity to ` + role)
		require.ErrorContains(t, w.tryOpen(url), "grant select, insert, update, delete on public.tenure_")

		// With the documented privileges, processes apply events and take over from each other.
		w.exec(`grant select, insert, update, delete
			on tenure_identity, tenure_stream, tenure_events, tenure_part, tenure_forget to ` + role)
		require.NoError(t, w.startAt("a", url).handle(0, 9))
		require.NoError(t, w.startAt("b", url).handle(5, 10))
		w.requireEffects(11)
	})
}

// After a planned switchover, the pool's connections to the former primary remain open, but are read-only. One call
// gets past all of them.
func TestDatabase_ReplacesConnectionsToFormerPrimary(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		w.exec(Schema)

		// All connections that the pool starts with are read-only. Later ones are not.
		w.exec(`alter database ` + w.name + ` set default_transaction_read_only = on`)
		w.onPoolFilled = func() { w.exec(`alter database ` + w.name + ` reset default_transaction_read_only`) }
		a := w.start("a")

		require.NoError(t, a.handle(0, 0))
		w.requireEffects(1)
	})
}

func TestDatabase_RejectsTablesOfOtherVersion(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		w.exec(Schema)

		// A later release has migrated the tables, and no longer needs one of them.
		w.exec(`update tenure_identity set version = 2; drop table tenure_forget`)
		err := w.tryOpen(w.url())
		require.ErrorContains(t, err, "have version 2, but this release of Tenure needs version 1")
		require.ErrorContains(t, err, "run the release that has created them")
		require.Zero(t, w.queryInt(`select count(to_regclass('tenure_forget'))`))
	})
}

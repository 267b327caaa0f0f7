//go:build integration

package upgrade

import (
	"database/sql"
	"fmt"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
	"github.com/tenure-go/tenure/integration/upgrade/internal/program"
)

// database is a Postgres database that belongs to one test.
type database struct {
	t      *testing.T
	server *pgtest.Server
	url    string
	pool   *sql.DB
}

// newDatabase creates a database, and executes statements in it.
func newDatabase(t *testing.T, statements string) *database {
	t.Helper()

	server, err := pgtest.New()
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, server.Close()) })

	name, err := server.NewDatabase()
	require.NoError(t, err)

	db := &database{t: t, server: server, url: server.URL(name), pool: pgtest.Open(t, server.URL(name))}
	_, err = db.pool.ExecContext(t.Context(), statements)
	require.NoError(t, err)

	return db
}

// effects returns how often a group has applied each event or step.
func (db *database) effects(group string) map[program.Item]int {
	db.t.Helper()

	rows, err := db.pool.QueryContext(db.t.Context(),
		`select partition, number from effects where consumer_group = $1`, group)
	require.NoError(db.t, err)
	defer rows.Close() //nolint:errcheck // Err reports the same.

	counts := make(map[program.Item]int)
	for rows.Next() {
		var item program.Item
		require.NoError(db.t, rows.Scan(&item.Partition, &item.Number))
		counts[item]++
	}

	require.NoError(db.t, rows.Err())
	return counts
}

// dump returns the statements that create the tables and their rows.
func (db *database) dump() string {
	db.t.Helper()

	dump := testkit.Command(filepath.Join(db.server.Programs(), "pg_dump"),
		"--no-owner", "--no-privileges", "--column-inserts", "--rows-per-insert=1000", "--dbname", db.url)
	dump.Stderr = db.t.Output()

	text, err := dump.Output()
	require.NoError(db.t, err)

	// Comments, settings and the commands for psql depend on the version of Postgres.
	notPortable := regexp.MustCompile(`(?m)^(--.*|SET .*|SELECT pg_catalog\.set_config.*|\\.*|)\n`)
	return notPortable.ReplaceAllString(string(text), "")
}

// awaitCheckpointsAt waits until a consumer has stored a sequence number in all partitions. The journal would not do
// for an exactly-once handler, whose transaction may yet be rolled back.
func (f *fleet) awaitCheckpointsAt(last int) {
	f.t.Helper()

	f.await(fmt.Sprint("all checkpoints are at ", last), func() bool {
		arrived := 0
		for _, kv := range f.cluster.read(f.key("checkpoint/")) {
			if fmt.Sprint(decode[object](f.t, kv.Value)["sequence_number"]) == strconv.Itoa(last) {
				arrived++
			}
		}

		return arrived == len(program.Partitions)
	})
}

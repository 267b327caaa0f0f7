//go:build integration

package exactlyonce_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/consumer/exactlyonce"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
)

// database is a Postgres primary with a synchronous standby, and the proxy in front of it.
type database struct {
	primary, standby *pgtest.Server
	proxy            *commitBreaker
	url              string // of the proxy
	migrations       int
}

// startDatabase starts both servers, with the tables of the record and of the workload.
func startDatabase(t *testing.T) *database {
	t.Helper()
	pgtest.Shared(t) // fails the test without Postgres

	d := &database{}
	t.Cleanup(func() { require.NoError(t, d.close()) })

	var err error
	d.primary, err = pgtest.New()
	require.NoError(t, err)
	_, err = pgtest.Open(t, d.primary.URL("postgres")).ExecContext(t.Context(), exactlyonce.Schema+";"+schema)
	require.NoError(t, err)

	require.NoError(t, d.primary.AwaitStandby())
	d.standby, err = d.primary.NewStandby()
	require.NoError(t, err)

	proxy, address := breakCommits(t)
	d.proxy = proxy
	d.url = pgtest.URL(address, "postgres")
	d.routeTo(d.primary)

	return d
}

// routeTo makes the proxy forward new connections to a server.
func (d *database) routeTo(server *pgtest.Server) { d.proxy.target.Store(new(server.Addr())) }

func (d *database) close() error {
	var err error
	for _, server := range []*pgtest.Server{d.standby, d.primary} {
		if server != nil {
			err = errors.Join(err, server.Close())
		}
	}

	return err
}

// restart crashes the primary, and starts it again a second later.
func (d *database) restart() error {
	if err := d.primary.Crash(); err != nil {
		return err
	}

	<-time.After(time.Second)
	return d.primary.Start()
}

// failOver crashes the primary and promotes the standby.
func (d *database) failOver() error {
	if err := d.primary.Crash(); err != nil {
		return err
	}
	if err := d.standby.Promote(); err != nil {
		return err
	}

	crashed := d.primary
	d.primary = d.standby
	d.standby = nil
	d.routeTo(d.primary)

	// A new standby replaces the crashed server.
	if err := crashed.Close(); err != nil {
		return err
	}

	var err error
	d.standby, err = d.primary.NewStandby()
	return err
}

// switchOver swaps the roles of the primary and the standby.
func (d *database) switchOver() error {
	if err := d.primary.Stop(); err != nil {
		return err
	}
	if err := d.standby.Promote(); err != nil {
		return err
	}

	d.primary, d.standby = d.standby, d.primary
	if err := d.standby.StartAsStandbyOf(d.primary); err != nil {
		return err
	}

	// For a while, the proxy still points to the old primary, which accepts connections but is read-only.
	<-time.After(2 * time.Second)
	d.routeTo(d.primary)

	return nil
}

// migrate makes tables unavailable, in the ways that maintenance and migrations do.
func (d *database) migrate() error {
	ctx := context.Background()
	db, err := pgx.Connect(ctx, d.primary.URL("postgres"))
	if err != nil {
		return err
	}
	defer func() { _ = db.Close(ctx) }()

	d.migrations++
	for _, statement := range []string{
		// The record is locked, as by VACUUM FULL.
		`begin; lock table tenure_events, tenure_part; select pg_sleep(2); commit`,

		// Two tables that the functions use are locked, and one gets another column.
		fmt.Sprintf(`begin; lock table effects, rows; alter table effects add column more_%d int`, d.migrations),
		`select pg_sleep(3)`,
		`commit`,

		// The other one is replaced, and is missing in the meantime.
		`alter table rows rename to old_rows`,
		`select pg_sleep(2)`,
		`begin; create table rows (like old_rows); insert into rows select * from old_rows; drop table old_rows; commit`,
	} {
		if _, err := db.Exec(ctx, statement); err != nil {
			return fmt.Errorf("%s: %w", statement, err)
		}
	}

	return nil
}

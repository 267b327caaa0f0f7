//go:build integration

package exactlyonce_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
)

// restore is a way to lose commits. backUp takes a backup and returns a function that restores it.
type restore struct {
	name   string
	backUp func(t *testing.T) (goBack func() error, err error)
}

func (d *database) restores() []restore {
	return []restore{
		{"a dump is restored into the running database", d.dump},
		{"a restored server replaces the primary", d.baseBackup},
		{"a lagging standby is promoted", d.lag},
	}
}

func (d *database) dump(t *testing.T) (func() error, error) {
	t.Helper()
	dump, err := d.primary.Dump("postgres")
	return func() (err error) {
		for range 5 { // Postgres may abort pg_restore to end a deadlock.
			if err = d.primary.Restore("postgres", dump); err == nil {
				break
			}
			t.Log(err)
		}
		return err
	}, err
}

func (d *database) baseBackup(t *testing.T) (func() error, error) {
	t.Helper()
	restored, err := d.primary.NewCopy()
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { _ = restored.Close() }) // in case the test fails before it is used
	return func() error {
		d.routeTo(restored)
		err := d.close()
		if d.primary, d.standby = restored, nil; err == nil {
			d.standby, err = d.primary.NewStandby()
		}
		return err
	}, nil
}

func (d *database) lag(*testing.T) (func() error, error) {
	return d.failOver, errors.Join(d.primary.IgnoreStandby(), d.standby.Lag())
}

// loseCommits takes a backup, waits until more events and job rows are committed, and restores the backup.
func (d *database) loseCommits(t *testing.T, r restore) error {
	t.Helper()
	goBack, err := r.backUp(t)
	if err != nil {
		return fmt.Errorf("%s: %w", r.name, err)
	}
	events, rows, err := d.effects()
	if err != nil {
		return err
	}
	// After the checkpoint interval, etcd has checkpoints that cover some of them.
	for began := time.Now(); time.Since(began) < waitTimeout; {
		<-time.After(6 * time.Second)
		nowEvents, nowRows, err := d.effects()
		if err != nil {
			return err
		}
		if nowEvents > events && nowRows > rows {
			t.Logf("%s, which loses at least %d events and %d rows", r.name, nowEvents-events, nowRows-rows)
			return goBack()
		}
	}
	return fmt.Errorf("%s: no events or no rows were committed within %v", r.name, waitTimeout)
}

func (d *database) effects() (events, rows int, err error) {
	ctx := context.Background()
	db, err := pgx.Connect(ctx, d.primary.URL("postgres"))
	if err != nil {
		return 0, 0, err
	}
	defer func() { _ = db.Close(ctx) }()
	err = db.QueryRow(ctx, `select (select coalesce(sum(events), 0) from effects), (select count(*) from rows)`).
		Scan(&events, &rows)
	return events, rows, err
}

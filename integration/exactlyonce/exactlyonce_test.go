//go:build integration

package exactlyonce_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/consumer/exactlyonce"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
)

const (
	partitions  = 4
	eventRate   = 400 // for each second
	waitTimeout = 2 * time.Minute

	// A paused process loses its lease, which takes 10 s to expire.
	pause = 12 * time.Second
)

// fleet is a set of consumer processes. Half of them use pgx, and the other half database/sql. One of each kind has a
// lock_timeout, and the other waits for locks without limit.
type fleet struct {
	t         *testing.T
	database  string // its URL
	env       []string
	consumers [4]*child.Process
}

func (f *fleet) start(i int) {
	f.t.Helper()
	name := fmt.Sprintf("consumer-%d", i)
	self, err := os.Executable()
	require.NoError(f.t, err)
	log, err := os.OpenFile(filepath.Join(f.t.ArtifactDir(), name+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	require.NoError(f.t, err)
	defer func() { _ = log.Close() }() // The process has its own copy.
	cmd := testkit.Command(self)
	cmd.Env = append(append(os.Environ(), f.env...),
		nameEnv+"="+name,
		driverEnv+"="+[]string{"pgx", "database/sql"}[i%2],
		databaseEnv+"="+f.database+"&lock_timeout="+[]string{"500ms", "0"}[i/2],
	)
	cmd.Stdout, cmd.Stderr = log, log
	f.consumers[i], err = child.Start(name, cmd)
	require.NoError(f.t, err)
}

func (f *fleet) stop() {
	for _, c := range f.consumers {
		_ = c.Signal(syscall.SIGTERM)
	}
	for _, c := range f.consumers {
		c.Wait()
	}
}

// database is a Postgres primary with a synchronous standby, and the proxy in front of it.
type database struct {
	primary, standby *pgtest.Server
	address          *commitBreaker
	migrations       int
}

func (d *database) leadTo(server *pgtest.Server) { d.address.target.Store(new(server.Addr())) }

func (d *database) close() error {
	var err error
	for _, server := range []*pgtest.Server{d.standby, d.primary} {
		if server != nil {
			err = errors.Join(err, server.Close())
		}
	}
	return err
}

// restart crashes the primary and starts it again.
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
	lost := d.primary
	d.primary, d.standby = d.standby, nil
	d.leadTo(d.primary)
	if err := lost.Close(); err != nil {
		return err
	}
	var err error
	d.standby, err = d.primary.NewStandby()
	return err
}

// switchOver swaps the roles of the primary and the standby. For a few more seconds, the proxy still points to the old
// primary, which accepts connections but is read-only.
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
	<-time.After(2 * time.Second)
	d.leadTo(d.primary)
	return nil
}

// migrate locks the record, as VACUUM FULL does. It then locks two tables that the functions use, adds a column to one,
// and replaces the other, which is missing in the meantime.
func (d *database) migrate() error {
	ctx := context.Background()
	db, err := pgx.Connect(ctx, d.primary.URL("postgres"))
	if err != nil {
		return err
	}
	defer func() { _ = db.Close(ctx) }()
	d.migrations++
	for _, statement := range []string{
		`begin; lock table tenure_events, tenure_part; select pg_sleep(2); commit`,
		fmt.Sprintf(`begin; lock table effects, rows; alter table effects add column more_%d int`, d.migrations),
		`select pg_sleep(3)`,
		`commit`,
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

// Consumers are killed, paused and stopped. Postgres crashes, its primary is switched, tables are locked or missing,
// COMMITs or their responses are lost or late, and connections are left half-open. Under "make soak", the database is
// also restored, in three ways. Each event has its effects once, and each row of a job is there once.
//
//nolint:gocognit // The faults read best as one script.
func TestExactlyOnce_HoldsUnderChaos(t *testing.T) {
	duration := testkit.SoakDuration(t, 0) // There is always one round of faults.
	pgtest.Shared(t)                       // fails the test without Postgres
	d := &database{}
	t.Cleanup(func() { require.NoError(t, d.close()) })
	var err error
	d.primary, err = pgtest.New()
	require.NoError(t, err)
	_, err = pgtest.Open(t, d.primary.URL("postgres")).ExecContext(t.Context(),
		exactlyonce.Schema+";"+schema)
	require.NoError(t, err)
	require.NoError(t, d.primary.AwaitStandby())
	d.standby, err = d.primary.NewStandby()
	require.NoError(t, err)
	var address string
	d.address, address = breakCommits(t)
	d.leadTo(d.primary)
	hub := hubsim.Start(t, hubsim.Options{Partitions: partitions})
	rows := 900
	if duration > 0 {
		rows = int((duration + 5*time.Minute) / time.Second * 10) // The quota grows by 10 a second.
	}
	quota := filepath.Join(t.TempDir(), "quota")
	require.NoError(t, os.WriteFile(quota, nil, 0o600))
	if duration == 0 {
		require.NoError(t, os.Truncate(quota, int64(rows)))
	}
	etcd := etcdtest.Start(t)
	f := &fleet{t: t, database: pgtest.URL(address, "postgres"), env: []string{
		quotaEnv + "=" + quota,
		hubEnv + "=" + hub.HubConnectionString(),
		etcdEnv + "=" + strings.Join(etcd.Endpoints(), ","),
		rowsEnv + "=" + strconv.Itoa(rows),
	}}
	for i := range f.consumers {
		f.start(i)
	}
	t.Cleanup(f.stop)

	sent := 0
	sendDuring := func(f func() error) {
		t.Helper()
		done := make(chan error, 1)
		go func() { done <- f() }()
		for tick := time.NewTicker(100 * time.Millisecond); ; <-tick.C {
			select {
			case err := <-done:
				require.NoError(t, err)
				return
			default:
			}
			for p := range partitions {
				hub.Append(strconv.Itoa(p), eventRate/partitions/10)
			}
			if sent += eventRate / 10; duration > 0 {
				require.NoError(t, os.Truncate(quota, int64(min(rows-1, sent/(eventRate/10)))))
			}
		}
	}
	wait := func(d time.Duration) func() error {
		return func() error {
			<-time.After(d)
			return nil
		}
	}
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	faults := []func() error{d.restart, d.failOver, d.switchOver, d.migrate}
	for began := time.Now(); ; {
		random.Shuffle(len(faults), func(i, j int) { faults[i], faults[j] = faults[j], faults[i] })
		consumers := random.Perm(len(f.consumers))
		paused, resumed := f.consumers[consumers[0]], make(chan error, 1)
		require.NoError(t, paused.Signal(syscall.SIGSTOP))
		time.AfterFunc(pause, func() { resumed <- paused.Signal(syscall.SIGCONT) })
		for i, fault := range faults {
			if i == len(faults)-1 {
				sendDuring(func() error { return <-resumed })
			}
			if i > 0 {
				c := f.consumers[consumers[i]]
				if i%2 == 0 {
					require.NoError(t, c.Signal(syscall.SIGTERM))
				} else {
					c.Kill()
				}
				c.Wait()
				f.start(consumers[i])
			}
			sendDuring(fault)
			sendDuring(wait(time.Second + time.Duration(random.Int64N(int64(2*time.Second)))))
		}
		sendDuring(d.address.leaveHalfOpen)
		if duration == 0 {
			break
		}
		restores := d.restores()
		for _, i := range random.Perm(len(restores)) {
			sendDuring(func() error { return d.loseCommits(t, restores[i]) })
			if n := random.IntN(2 * len(f.consumers)); n < len(f.consumers) { // It may be in the middle of a rewind.
				f.consumers[n].Kill()
				f.consumers[n].Wait()
				f.start(n)
			}
		}
		if time.Since(began) >= duration {
			break
		}
	}
	require.NoError(t, os.Truncate(quota, int64(rows)))

	db := pgtest.Open(t, d.primary.URL("postgres"))
	last, since := 0, time.Now()
	for last < sent+parts*rows && time.Since(since) < waitTimeout {
		n := count(t, db, `select (select coalesce(sum(events), 0) from effects) + (select count(*) from rows)`)
		if n > last {
			last, since = n, time.Now()
		}
		<-time.After(100 * time.Millisecond)
	}
	f.stop() // Paused calls and late COMMITs have ended.
	requireEvents(t, db, sent)
	requireRows(t, db, rows)

	// With a primary key, a repeated event would be rejected and skipped, and leave no trace in the tables.
	records, err := etcd.Client(t).Get(t.Context(), "/", clientv3.WithPrefix())
	require.NoError(t, err)
	for _, record := range records.Kvs {
		require.NotContains(t, string(record.Key), "/skipped/", "%s", record.Value)
	}

	t.Logf("%d events, %d rows, %d COMMITs: %d answers were lost, %d were lost, %d came late; %d rows in tenure_events",
		sent, parts*rows, d.address.commits.Load(), d.address.lostResponses.Load(), d.address.lostCommits.Load(),
		d.address.lateCommits.Load(), count(t, db, `select count(*) from tenure_events`))
	for m := range moments {
		t.Logf("%d connections were left half-open %v", d.address.halfOpen[m].Load(), m)
	}
}

// requireEvents requires that each of the events has had each of its effects once.
func requireEvents(t *testing.T, db *sql.DB, sent int) {
	t.Helper()
	require.Equal(t, sent, count(t, db, `select sum(events) from effects`), "effects")
	require.Zero(t, count(t, db, `select sum(disorder) from effects`), "events of a key out of order")
	require.Zero(t, count(t, db, `select count(*) from effects where events <> last / $1 + 1`, keys), "wrong keys")

	require.Equal(t, sent, count(t, db, `select count(*) from copies`), "copied rows")
	require.Equal(t, sent, count(t, db, `select count(distinct (partition, n)) from copies`), "different copied rows")
	require.Equal(t, sent, count(t, db, `select count(*) from keyed`), "rows with a primary key")

	shared := count(t, db, `select count(*) from keyed where n % $1 = 0`, sharedEvery)
	require.Equal(t, shared, count(t, db, `select events from total`), "updates of the shared row")
}

// requireRows requires that each part of the job has inserted each of its rows once.
func requireRows(t *testing.T, db *sql.DB, rows int) {
	t.Helper()
	require.Equal(t, parts*rows, count(t, db, `select count(*) from rows`), "rows of the job")
	require.Equal(t, parts*rows, count(t, db, `select count(distinct (part, row)) from rows`), "different rows of the job")
	require.Equal(t, parts, count(t, db, `select count(*) from sizes where rows = $1`, rows), "parts of the right size")
}

func count(t *testing.T, db *sql.DB, query string, args ...any) (n int) {
	t.Helper()
	require.NoError(t, db.QueryRowContext(t.Context(), query, args...).Scan(&n))
	return n
}

//go:build integration

package integration_test

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/exactlyonce"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
	"github.com/tenure-go/tenure/integration/testkit/runbook"
)

// These tests run the commands that docs/operations/rename-group.md prints.

const (
	firstName = "ns.example.com/orders/billing"
	aliasName = "alias.example.com/orders/billing"
	otherName = "ns.example.com/orders/invoicing"
)

func TestRename_KeepsEffectsExactlyOnce(t *testing.T) {
	t.Parallel()
	r := newRenaming(t)
	r.consumeUpTo(firstName, 10)
	restoreEarlier := r.backUp()
	r.consumeUpTo(firstName, 20)

	r.rename(firstName, otherName)
	restoreLater := r.backUp()
	r.consumeUpTo(otherName, 30)

	// A reset repeats nothing, and a restore loses nothing.
	r.shell(`tenure checkpoint reset "$NEW" --all --to earliest`)
	r.consumeUpTo(otherName, 40)
	restoreLater()
	r.consumeUpTo(otherName, 50)

	// A backup from before the rename needs its SQL again.
	restoreEarlier()
	r.shell(r.commands[2])
	r.consumeUpTo(otherName, 60)

	// A forgotten process with the old name has its assignment, but applies nothing.
	forgotten, stop := r.start(firstName, 70)
	r.await("it has joined", func() bool { return forgotten.Ready() == nil })
	r.consumeUpTo(otherName, 70)
	stop()

	// The way back.
	r.rename(otherName, firstName)
	r.shell(`tenure partition resume "$NEW" --all`)
	r.consumeUpTo(firstName, 80)
}

func TestRename_RecoversFromDeployWithAlias(t *testing.T) {
	t.Parallel()
	r := newRenaming(t)
	r.consumeUpTo(firstName, 10)

	// Ten events arrive during a deploy that changes the host name. The new process would start after them.
	r.startAt = consumer.StartAtLatest
	deployed, stop := r.start(aliasName, 20)
	isRefusal := func(entry observer.LoggedEntry) bool {
		return strings.Contains(fmt.Sprint(entry.ContextMap()["error"]), "rename-group.md")
	}

	r.await("the partition is refused", func() bool { return r.logs.Filter(isRefusal).Len() > 0 })
	require.Error(t, deployed.Ready())
	stop()

	r.rename(firstName, aliasName)
	r.consumeUpTo(aliasName, 30)
}

func TestRename_KeepsJobExactlyOnce(t *testing.T) {
	t.Parallel()
	r := newRenaming(t)
	r.runJob("local/invoices/may")

	r.rename("local/invoices/may", "local/invoices/2026-05")
	r.runJob("local/invoices/2026-05")

	// The job still notices if the database loses its part.
	r.shell(`psql "$DATABASE_URL" --command "delete from tenure_part; delete from effects"`)
	r.runJob("local/invoices/2026-05")
}

func TestRename_RetriesNoFailedPart(t *testing.T) {
	t.Parallel()
	r := newRenaming(t)
	r.open(firstName) // This creates the tables.

	// A part has its effect, and then fails for good.
	const failingJob = `tenure run --group %s --partitions 1 --on-exit finish --max-attempts 1 %s -- \
		sh -c 'psql "$0" --command "insert into effects values (0)"; false' "$DATABASE_URL"; test $? = 5`
	r.shell(fmt.Sprintf(failingJob, "invoices/may", ""))

	// Under the new name, it still runs again only on request.
	r.rename("local/invoices/may", "local/invoices/2026-05")
	r.shell(fmt.Sprintf(failingJob, "invoices/2026-05", ""))
	require.EqualValues(t, 1, r.query("count(*)"))

	r.shell(fmt.Sprintf(failingJob, "invoices/2026-05", "--retry-failed"))
	require.EqualValues(t, 2, r.query("count(*)"))
}

func TestRename_KeepsUnfinishedParts(t *testing.T) {
	t.Parallel()
	r := newRenaming(t)
	r.open(firstName) // This creates the tables.

	// The job's source lists only new parts. Of the first two, one fails for good.
	const job = `tenure run --group %s --partition-ids %s --on-exit finish --max-attempts 1 %s`
	r.shell(fmt.Sprintf(job, "inbox/old", "a,b", `-- sh -c 'test $TENURE_WORKER_PARTITION = a'; test $? = 5`))

	// Under the new name, that still fails the job.
	r.rename("local/inbox/old", "local/inbox/new")
	r.shell(fmt.Sprintf(job, "inbox/new", "c,d", `-- true; test $? = 5`))

	// It can be retried, and no other part runs again.
	const insert = `psql "$DATABASE_URL" --command "insert into effects values (0)"`
	r.shell(fmt.Sprintf(job, "inbox/new", "c,d", "--retry-failed -- "+insert))
	require.EqualValues(t, 1, r.query("count(*)"))
}

func TestRename_IntoExistingJobCanBeUndone(t *testing.T) {
	t.Parallel()
	r := newRenaming(t)
	r.shell(`tenure run --group inbox/one --partition-ids a --on-exit finish -- true`)
	r.shell(`tenure run --group inbox/two --partition-ids b --on-exit finish -- true`)

	// The operator imports the wrong job, and undoes that. Its part must not run here.
	r.shell(`undo=$(tenure checkpoint export inbox/two | tenure checkpoint import inbox/one - --any-group) &&
		echo "$undo" | tenure checkpoint import inbox/one -`)
	r.shell(`tenure run --group inbox/one --partition-ids a --on-exit finish --max-attempts 1 -- false`)
}

func TestRename_KeepsCapitalsOfOwnStream(t *testing.T) {
	t.Parallel()
	r := newRenaming(t)
	r.from = "prod/orders/billing"
	r.to = "prod/orders/billingEU"
	r.consumeUpTo(r.from, 10)

	// "prod" could be an event hub, so the copy asks. If the operator goes on regardless, the next step fails too.
	pause, copyCheckpoints, renameRecords := r.commands[0], strings.TrimSpace(r.commands[1]), r.commands[2]
	r.shell(pause)
	r.shell(copyCheckpoints + " 2>&1 | grep -e '--names exact'")
	r.shell("! (" + renameRecords + ")")

	r.shell(copyCheckpoints + " --names exact")
	r.shell(renameRecords)
	r.consumeUpTo(r.to, 11)
}

func TestRename_AcceptsShortNewName(t *testing.T) {
	t.Parallel()
	r := newRenaming(t)
	r.consumeUpTo("orders/billing", 10)

	// No list has the new name yet, so the operator copies it from the program.
	r.rename("local/orders/billing", "orders/invoicing")

	r.shell(`tenure checkpoint reset "$NEW" --all --to earliest`)
	r.consumeUpTo("orders/invoicing", 20)
}

func TestRename_ResetRepairsRestoreBeforeFirstStart(t *testing.T) {
	t.Parallel()
	r := newRenaming(t)
	r.consumeUpTo(firstName, 10)
	restore := r.backUp()
	r.consumeUpTo(firstName, 20)

	// The copied checkpoint has no summary yet, so nothing shows that the restore loses ten events.
	r.rename(firstName, otherName)
	restore()

	r.shell(r.commands[2])
	r.shell(`tenure checkpoint reset "$NEW" --all --to earliest`)
	r.consumeUpTo(otherName, 30)
}

// renaming is an etcd and a database, with the operator's shell.
type renaming struct {
	t        *testing.T
	etcd     *etcdtest.Cluster
	postgres *pgtest.Server
	pool     *sql.DB

	startAt consumer.Start
	logs    *observer.ObservedLogs // the warnings of the latest consumer

	commands []string
	from, to string
}

const renamingDatabase = "postgres"

func newRenaming(t *testing.T) *renaming {
	t.Helper()
	postgres, err := pgtest.New()
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, postgres.Close()) })

	r := &renaming{t: t, etcd: etcdtest.Start(t), postgres: postgres, pool: pgtest.Open(t, postgres.URL(renamingDatabase))}
	r.pool.SetMaxOpenConns(4)
	r.pool.SetMaxIdleConns(4)
	r.shell(`psql "$DATABASE_URL" --command "create table effects (event bigint)"`)

	r.commands = runbook.Commands(t, "operations/rename-group.md", "The steps")
	require.Len(t, r.commands, 3)

	return r
}

func (r *renaming) rename(from, to string) {
	r.t.Helper()
	r.from = from
	r.to = to

	for _, command := range r.commands {
		r.shell(command)
	}
}

func (r *renaming) shell(script string) {
	r.t.Helper()
	shell := testkit.Command("sh", "-c", script)
	shell.Env = []string{
		"PATH=" + filepath.Dir(tenurebin.Path(r.t)) + ":" + r.postgres.Programs() + ":" + os.Getenv("PATH"),
		"TENURE_ENDPOINTS=" + r.etcd.Endpoints()[0], "DATABASE_URL=" + r.postgres.URL(renamingDatabase),
		"OLD=" + r.from, "NEW=" + r.to,
	}

	output, err := shell.CombinedOutput()
	require.NoError(r.t, err, "%s: %s", script, output)
}

func (r *renaming) backUp() (restore func()) {
	r.t.Helper()
	dump, err := r.postgres.Dump(renamingDatabase)
	require.NoError(r.t, err)

	return func() { require.NoError(r.t, r.postgres.Restore(renamingDatabase, dump)) }
}

// open is what a process with a group's name does first.
func (r *renaming) open(name string) (tenure.Group, *exactlyonce.Database[*sql.Tx]) {
	r.t.Helper()
	group, err := tenure.ParseGroup(name)
	require.NoError(r.t, err)

	db, err := exactlyonce.SQL(r.t.Context(), r.pool)
	require.NoError(r.t, err)

	return group, db
}

// start runs a consumer of a stream with that many events.
func (r *renaming) start(name string, events int64) (_ *consumer.Consumer, stop func()) {
	r.t.Helper()
	group, db := r.open(name)

	source := consumer.Source{
		Group:      group,
		Partitions: balancer.Fixed("0"),
		Start:      func(string) consumer.Start { return r.startAt },
		Bounds: func(context.Context, string) (consumer.Bounds, error) {
			return consumer.Bounds{Generation: "g", Earliest: tenure.Earliest(), Latest: tenure.At(events - 1)}, nil
		},
	}
	read := func(_ context.Context, _ string, after tenure.Position) (page consumer.Page[int64], _ error) {
		for n := after.SequenceNumber() + 1; n < events; n++ {
			page.Events = append(page.Events, consumer.Event[int64]{Value: n, Position: tenure.At(n)})
		}

		return page, nil
	}
	handler := exactlyonce.Events(db, 1, 0, func(ctx context.Context, tx *sql.Tx, one []consumer.Event[int64]) error {
		_, err := tx.ExecContext(ctx, `insert into effects values ($1)`, one[0].Value)
		return err
	})

	core, logs := observer.New(zap.WarnLevel)
	r.logs = logs
	options := &consumer.Options{Logger: zap.New(core)}
	c, err := consumer.New(r.etcd.Client(r.t), consumer.Poll(source, time.Second, read), handler, options)
	require.NoError(r.t, err)

	ctx, cancel := context.WithCancel(r.t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(r.t, c.Run(ctx)) })
	r.t.Cleanup(running.Wait)

	return c, func() {
		cancel()
		running.Wait()
	}
}

// consumeUpTo runs a consumer until it has applied the last event, and requires one effect of each.
func (r *renaming) consumeUpTo(name string, events int64) {
	r.t.Helper()
	_, stop := r.start(name, events)
	r.await("the last event is applied", func() bool { return r.query("coalesce(max(event), -1)") == events-1 })
	stop()

	require.Equal(r.t, events, r.query("count(*)"))
	require.Equal(r.t, events, r.query("count(distinct event)"))
}

// runJob runs a job with a single effect, and requires that.
func (r *renaming) runJob(name string) {
	r.t.Helper()
	group, db := r.open(name)
	handler := exactlyonce.Steps(db, "send", func(ctx context.Context, tx *sql.Tx, _ job.Part, _ *int) (bool, error) {
		_, err := tx.ExecContext(ctx, `insert into effects values (0)`)
		return true, err
	})

	j, err := job.New(r.etcd.Client(r.t), group, balancer.Fixed("0"), handler, nil)
	require.NoError(r.t, err)
	require.NoError(r.t, j.Run(r.t.Context()))
	require.EqualValues(r.t, 1, r.query("count(*)"))
}

func (r *renaming) query(aggregate string) (n int64) {
	r.t.Helper()
	require.NoError(r.t, r.pool.QueryRowContext(r.t.Context(), "select "+aggregate+" from effects").Scan(&n))
	return n
}

func (r *renaming) await(what string, holds func() bool) {
	r.t.Helper()
	for began := time.Now(); !holds(); <-time.After(10 * time.Millisecond) {
		require.Less(r.t, time.Since(began), time.Minute, "timed out waiting until %s", what)
	}
}

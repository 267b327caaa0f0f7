//go:build integration

package main

import (
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
	"github.com/tenure-go/tenure/integration/testkit/runbook"
)

const (
	// asReplica is the variable that makes the test binary run the example.
	asReplica = "PAGES_TEST_AS_REPLICA"

	ttl = 10 * time.Second
)

var tenants = []string{"acme", "globex"}

func TestMain(m *testing.M) {
	if os.Getenv(asReplica) != "" {
		main()
		return
	}

	etcdtest.Main(m)
}

func TestPages_FrozenOwnerNeitherBlocksNorOverwrites(t *testing.T) {
	t.Parallel()
	s := newService(t)

	alice := s.start("alice")
	s.awaitMorePages()

	// Alice freezes in the middle of her transactions, with the rows of both fences locked.
	obstacle, err := s.db.Begin(t.Context())
	require.NoError(t, err)
	t.Cleanup(func() { _ = obstacle.Rollback(t.Context()) }) // Otherwise a failed test could not close the pool.

	_, err = obstacle.Exec(t.Context(), `lock table pages`)
	require.NoError(t, err)
	s.await(`select count(*) = 2 from pg_locks where relation = 'pages'::regclass and not granted`)

	formerToken := s.number(`select token from fences where tenant = 'acme'`)
	require.NoError(t, alice.Signal(syscall.SIGSTOP))
	require.NoError(t, obstacle.Rollback(t.Context()))

	// Bob takes her tenants, and can write although she is still frozen.
	s.start("bob")
	s.awaitMorePages()

	// Had she frozen just before a write, she could send it before she notices that her lease has expired.
	err = writeFenced(t.Context(), s.db, "acme", formerToken, storePage, "acme", 0, "outdated")
	require.ErrorIs(t, err, errFenced)

	// She wakes up, and gets a tenant back.
	printed := len(alice.pages.String())
	require.NoError(t, alice.Signal(syscall.SIGCONT))
	require.Eventually(t, func() bool { return len(alice.pages.String()) > printed }, child.Timeout, 50*time.Millisecond)

	s.awaitMorePages()
	s.requireAllPages()
}

func TestPages_EmptyEtcdAndRestoreLoseNoPage(t *testing.T) {
	t.Parallel()
	s := newService(t)
	restore := runbook.Read(t, "etcd-restore.md")

	// etcd has a long history, so the tokens are high.
	restore.Run(1, "HEALTHY_NODE="+s.etcd.Endpoints()[0])
	s.etcd.Kill(0)
	restore.Restore(s.etcd, 1, 0)

	alice := s.start("alice")
	s.awaitCheckpoints()

	// etcd comes back empty. Alice heals the group, but her new tokens are rejected, and that fails her handlers.
	s.etcd.Wipe(0)
	s.etcd.Restart(0)
	alice.log.Await(t, "checkpoints put back", 1, child.Timeout)
	alice.log.Await(t, errFenced.Error(), len(tenants), child.Timeout)

	// The operator restores a snapshot of the healed etcd. RESTORES is now 2, which raises the tokens above the old ones.
	restore.Run(1, "HEALTHY_NODE="+s.etcd.Endpoints()[0])
	s.etcd.Kill(0)
	restore.Restore(s.etcd, 1, ttl)

	s.awaitMorePages()
	s.requireAllPages()
}

// service is the etcd and the database of some replicas.
type service struct {
	t    *testing.T
	etcd *etcdtest.Processes
	db   *pgxpool.Pool
	url  string // of the database
}

type replica struct {
	*child.Process

	pages, log *testkit.Output
}

func newService(t *testing.T) *service {
	t.Helper()
	testkit.SkipIfShort(t)

	server, err := pgtest.New()
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, server.Close()) })

	name, err := server.NewDatabase()
	require.NoError(t, err)

	db, err := pgxpool.New(t.Context(), server.URL(name))
	require.NoError(t, err)
	t.Cleanup(db.Close)

	_, err = db.Exec(t.Context(), tables)
	require.NoError(t, err)

	return &service{t: t, etcd: etcdtest.StartProcesses(t, 1), db: db, url: server.URL(name)}
}

func (s *service) start(name string) *replica {
	s.t.Helper()
	r := &replica{pages: new(testkit.Output), log: new(testkit.Output)}

	cmd := testkit.Command(os.Args[0])
	cmd.Env = append(os.Environ(), asReplica+"=1", "DATABASE_URL="+s.url,
		"TENURE_ENDPOINTS="+s.etcd.Endpoints()[0], "TENURE_OWNER_ID="+name, "TENURE_TTL="+ttl.String())
	cmd.Stdout = r.pages
	cmd.Stderr = r.log

	var err error
	r.Process, err = child.Start(name, cmd)
	require.NoError(s.t, err)

	s.t.Cleanup(func() {
		r.Kill()
		if s.t.Failed() {
			s.t.Logf("the log of %s: %s", name, r.log)
		}
	})

	return r
}

// awaitMorePages waits until each tenant has some pages beyond those that it has now.
func (s *service) awaitMorePages() {
	s.t.Helper()

	for _, tenant := range tenants {
		last := s.number(`select coalesce(max(page), 0) from pages where tenant = $1`, tenant)
		s.await(`select exists (select from pages where tenant = $1 and page > $2)`, tenant, last+3)
	}
}

// awaitCheckpoints waits until etcd has a checkpoint of each tenant.
func (s *service) awaitCheckpoints() {
	s.t.Helper()

	const prefix = "/tenure/v1/local/tenants/pages/checkpoint/"
	client := s.etcd.Client(s.t)

	require.EventuallyWithT(s.t, func(c *assert.CollectT) {
		found, err := client.Get(s.t.Context(), prefix, clientv3.WithPrefix())
		require.NoError(c, err)
		require.Len(c, found.Kvs, len(tenants))

		for _, checkpoint := range found.Kvs {
			require.Regexp(c, `"sequence_number":"?\d`, string(checkpoint.Value))
		}
	}, child.Timeout, 50*time.Millisecond)
}

// requireAllPages requires that no page before a tenant's last is missing, or has a wrong body.
func (s *service) requireAllPages() {
	s.t.Helper()

	const missing = `select max(page) + 1 - count(*) filter (where body = format('page %s of %s', page, tenant))
		from pages where tenant = $1`

	for _, tenant := range tenants {
		require.Zero(s.t, s.number(missing, tenant), "pages of %s are missing", tenant)
	}
}

func (s *service) number(query string, args ...any) (n int64) {
	s.t.Helper()
	require.NoError(s.t, s.db.QueryRow(s.t.Context(), query, args...).Scan(&n))

	return n
}

// await waits until a query returns true.
func (s *service) await(query string, args ...any) {
	s.t.Helper()

	require.EventuallyWithT(s.t, func(c *assert.CollectT) {
		var holds bool
		require.NoError(c, s.db.QueryRow(s.t.Context(), query, args...).Scan(&holds))
		require.True(c, holds, query)
	}, child.Timeout, 50*time.Millisecond)
}

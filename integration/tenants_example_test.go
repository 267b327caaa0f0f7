//go:build integration

package integration_test

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer/tenuretest"
	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// These are the steps of docs/go/balancer.md.
func TestTenantsExample_FollowsReplicasAndList(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	s := newTenantsService(t)

	// The first replica syncs all tenants, is ready, and reports them.
	s.list("acme", "globex", "initech", "umbrella")
	first := s.start("first")
	s.awaitSyncing(first, 1)
	require.Equal(t, "ok\n", first.get("/readyz"))
	require.Contains(t, first.get("/metrics"), `tenure_partitions_owned{group="local/tenants/sync"} 4`)

	// A second replica takes two tenants, and gets the others when the first is stopped. No page is synced twice.
	second := s.start("second")
	s.awaitSyncing(second, 2)
	first.Terminate(t)
	s.awaitSyncing(second, 1)
	for _, tenant := range []string{"acme", "globex", "initech", "umbrella"} {
		pages := s.pages(tenant)
		require.Equal(t, harness.NumbersBelow(len(pages)), pages, tenant)
	}

	// One tenant replaces another, and the replica is told so.
	s.list("acme", "globex", "initech", "hooli")
	require.NoError(t, second.Signal(syscall.SIGUSR1))
	second.printed.Await(t, "hooli page 0\n", 1, awaitTimeout)

	// The second replica is killed. The third continues without a gap, and only with the current tenants.
	second.Kill()
	third := s.start("third")
	for _, tenant := range []string{"acme", "globex", "initech", "hooli"} {
		third.printed.Await(t, tenant+" page", 1, awaitTimeout)

		pages := slices.Compact(s.pages(tenant))
		require.Equal(t, harness.NumbersBelow(len(pages)), pages, tenant)
	}
	third.Terminate(t)
	require.NotContains(t, third.printed.String(), "umbrella")
}

// tenantsService is the replicas of examples/tenants, with their etcd and their list.
type tenantsService struct {
	t         *testing.T
	etcd      *tenuretest.Etcd
	program   string
	directory string
	replicas  []*tenantsReplica
}

type tenantsReplica struct {
	*child.Process

	t       *testing.T
	probes  string // the address
	printed *testkit.Output
}

func newTenantsService(t *testing.T) *tenantsService {
	t.Helper()
	program, err := build.Command("examples/tenants")
	require.NoError(t, err)

	return &tenantsService{t: t, etcd: tenuretest.Start(t, nil), program: program, directory: t.TempDir()}
}

// list replaces the list of tenants atomically.
func (s *tenantsService) list(tenants ...string) {
	s.t.Helper()
	file := filepath.Join(s.directory, "tenants.txt")
	require.NoError(s.t, os.WriteFile(file+".new", []byte(strings.Join(tenants, "\n")), 0o600))
	require.NoError(s.t, os.Rename(file+".new", file))
}

func (s *tenantsService) start(name string) *tenantsReplica {
	s.t.Helper()
	r := &tenantsReplica{t: s.t, probes: etcdtest.FreeAddress(s.t), printed: new(testkit.Output)}

	cmd := testkit.Command(s.program)
	cmd.Dir = s.directory
	cmd.Env = append(os.Environ(),
		"TENURE_ENDPOINTS="+s.etcd.Endpoint(), "TENURE_OWNER_ID="+name, "TENURE_METRICS_ADDR="+r.probes)
	cmd.Stdout = r.printed
	cmd.Stderr = s.t.Output()

	process, err := child.Start(name, cmd)
	require.NoError(s.t, err)
	s.t.Cleanup(process.Kill)

	r.Process = process
	s.replicas = append(s.replicas, r)

	return r
}

// awaitSyncing waits until that many replicas share the tenants, and r has synced two pages of each that it owns. It
// has then also recorded a position.
func (s *tenantsService) awaitSyncing(r *tenantsReplica, replicas int) {
	s.t.Helper()
	shares := s.etcd.WaitBalanced(tenure.NewGroup("tenants", "sync"), replicas)

	require.NotEmpty(s.t, shares[r.Name()])
	for _, tenant := range shares[r.Name()] {
		r.printed.Await(s.t, tenant+" page", 2, awaitTimeout)
	}
}

// pages returns the pages of a tenant that all replicas have synced, sorted.
func (s *tenantsService) pages(tenant string) (pages []int64) {
	s.t.Helper()
	line := regexp.MustCompile(tenant + ` page (\d+)\n`)

	for _, r := range s.replicas {
		for _, match := range line.FindAllStringSubmatch(r.printed.String(), -1) {
			page, err := strconv.ParseInt(match[1], 10, 64)
			require.NoError(s.t, err)
			pages = append(pages, page)
		}
	}
	slices.Sort(pages)

	return pages
}

func (r *tenantsReplica) get(path string) string {
	r.t.Helper()
	request, err := http.NewRequestWithContext(r.t.Context(), http.MethodGet, "http://"+r.probes+path, nil)
	require.NoError(r.t, err)

	response, err := http.DefaultClient.Do(request)
	require.NoError(r.t, err)
	defer func() { _ = response.Body.Close() }()

	body, err := io.ReadAll(response.Body)
	require.NoError(r.t, err)

	return string(body)
}

//go:build integration

package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/runbook"
	"github.com/tenure-go/tenure/internal/groups"
)

// These tests use a real etcd and the tenure command, so they run in real time.

// graceEnv makes the test binary run as a pod with that grace.
const graceEnv = "RECIPES_POD_GRACE"

var (
	culprits   = []string{"acme", "o'neil & sons"}
	bystanders = []string{"*", "-x", `a\b "c"`, "zürich/$HOME"}
)

const (
	pausedEarlier = "unpaid"

	// departing is in the same half as the first culprit, and leaves the source once TMPDIR has a file of that name.
	departing = "adieu"
)

func TestMain(m *testing.M) {
	if grace, err := time.ParseDuration(os.Getenv(graceEnv)); err == nil {
		fmt.Fprintln(os.Stderr, runPod(grace))
		os.Exit(1)
	}

	testkit.RaiseParallelism()
	etcdtest.Main(m)
}

// runPod runs a member, which exits soon after it has got a culprit.
func runPod(grace time.Duration) error {
	etcd, err := etcdenv.Connect(context.Background(), nil)
	if err != nil {
		return err
	}

	handler := func(ctx context.Context, p *balancer.Partition) error {
		if slices.Contains(culprits, p.ID()) && sleep(ctx, 300*time.Millisecond) == nil {
			os.Exit(137)
		}

		return idle(ctx, p)
	}

	source := func(context.Context) ([]string, error) {
		ids := slices.Concat(culprits, bystanders, []string{pausedEarlier})
		if _, err := os.Stat(filepath.Join(os.TempDir(), departing)); err != nil {
			ids = append(ids, departing)
		}

		return ids, nil
	}

	options := &balancer.Options{LeaseTTL: 5 * time.Second, Grace: grace, SourceInterval: time.Second}
	member, err := balancer.New(etcd, group, source, handler, options)
	if err != nil {
		return err
	}

	return member.Run(context.Background())
}

func TestCrashRunbook_FindsCulpritsAfterAllPodsHaveDied(t *testing.T) {
	t.Parallel()
	s := newSite(t)

	// The culprits kill all pods, whose restarts are delayed until step 1 is done.
	backoff := make(chan struct{})
	s.startPods(func(string) []string { return []string{graceEnv + "=0s"} }, func() {
		select {
		case <-backoff:
			pass(time.Second)
		case <-t.Context().Done():
		}
	})
	s.await("all pods have died", func() bool { return s.crashes.Load() == pods })

	s.followRunbook(func() { close(backoff) })
}

func TestCrashRunbook_FindsCulpritsOfPodsWithGrace(t *testing.T) {
	t.Parallel()
	s := newSite(t)

	// Each pod restarts with its owner ID, and before its lease has expired.
	s.startPods(func(name string) []string { return []string{graceEnv + "=6m", "TENURE_OWNER_ID=" + name} }, func() {
		pass(2 * time.Second)
	})
	s.await("pods keep dying", func() bool { return s.crashes.Load() >= 2 })

	s.followRunbook(func() {})
}

// followRunbook runs docs/runbooks/crashing-partition.md, and checks the outcome.
func (s *site) followRunbook(afterPause func()) {
	t := s.t
	blocks := runbook.Commands(t, "runbooks/crashing-partition.md", "The steps")
	require.Len(t, blocks, 4)
	variables := blocks[0] + fmt.Sprintf("MEMBERS=%d WAIT=8\n", pods)

	s.shell("tenure partition pause tenants/sync " + pausedEarlier + " --reason 'has not paid' --timeout 0")
	s.shell(variables + blocks[1])
	afterPause()

	// A tenant leaves the source, and the group as soon as the search resumes it.
	s.await("the pods are back", func() bool { return len(s.snapshot().Members) == pods })
	s.shell(`touch "$TMPDIR"/` + departing)

	// The search names the culprits, and no others.
	printed := s.shell(variables + blocks[2])
	var found []string
	for _, match := range regexp.MustCompile(`(?m)^FOUND: (.*)$`).FindAllStringSubmatch(printed, -1) {
		found = append(found, match[1])
	}
	require.ElementsMatch(t, culprits, found, printed)
	t.Logf("%d tries, %d crashes", strings.Count(printed, "to try"), s.crashes.Load())

	// Only they and the earlier tenant are paused, and all others run.
	s.shell(variables + blocks[3])
	reasons := make(map[string]string)
	for tenant, pause := range s.snapshot().Controls.Paused {
		reasons[tenant] = pause.Reason
	}
	want := map[string]string{culprits[0]: "crashes its process", culprits[1]: "suspect", pausedEarlier: "has not paid"}
	require.Equal(t, want, reasons)

	s.await("the others run", func() bool {
		owners := s.snapshot().Ownerships
		return !slices.ContainsFunc(bystanders, func(tenant string) bool { return owners.Get(tenant).OwnerID == "" })
	})
}

func TestMonitor_TellsStuckFromDelayed(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	address := etcdtest.FreeAddress(t)
	monitor := testkit.Command(s.tenure, "monitor", "--stuck-after", "1m", "--metrics-addr", address)
	monitor.Env = s.env
	process, err := child.Start("monitor", monitor)
	require.NoError(t, err)
	t.Cleanup(process.Kill)

	// In the first group, a device is offline and asks for a delay. It is the first to fail, so it would be stuck first.
	offline := &service{dial: func(context.Context, string) (net.Conn, error) { return nil, errors.New("no route") }}
	s.join("delayed", balancer.Fixed("router"), offline.tolerateOffline, balancer.Options{})
	s.await("it has failed", func() bool { return s.succeeds("tenure partition list tenants/delayed | grep FAILING") })

	// In the second, it only fails, but the group states a lag of 0.
	s.join("weighed", balancer.Fixed("router"), offline.connectDevice, *byLoad())
	s.await("it has failed", func() bool { return s.succeeds("tenure partition list tenants/weighed | grep FAILING") })

	// In the others, a device only fails, and a poller hangs.
	s.join("offline", balancer.Fixed("router"), offline.connectDevice, balancer.Options{})
	s.join("polling", balancer.Fixed("hung"), pollers().pollTenant, balancer.Options{StallLimit: time.Second})

	stuck := func(name string, partitions int) bool {
		series := fmt.Sprintf("tenure_monitor_group_partitions_stuck{group=\"local/tenants/%s\"} %d\n", name, partitions)
		return strings.Contains(get(t, "http://"+address+"/metrics"), series)
	}
	s.await("both are stuck", func() bool { return stuck("offline", 1) && stuck("polling", 1) })
	require.True(t, stuck("delayed", 0))
	require.True(t, stuck("weighed", 0))

	// The commands name the poller.
	require.Regexp(t, `hung .*FAILING`, s.shell("tenure partition list tenants/polling"))
	findings := s.shell("! tenure doctor")
	require.Regexp(t, `PROBLEM .* partition hung is failing: .* stall limit`, findings)
	require.Regexp(t, `WARNING +local/tenants/delayed: partition router is failing`, findings)
}

// site is an etcd, with the operator's shell.
type site struct {
	t        *testing.T
	etcd     *etcdtest.Cluster
	operator *groups.Store
	tenure   string
	env      []string
	crashes  atomic.Int64
}

func newSite(t *testing.T) *site {
	t.Helper()
	s := &site{t: t, tenure: tenurebin.Path(t), etcd: etcdtest.Start(t)}
	s.env = []string{
		"PATH=" + filepath.Dir(s.tenure) + ":" + os.Getenv("PATH"), "TMPDIR=" + t.TempDir(),
		"TENURE_ENDPOINTS=" + s.etcd.Endpoints()[0],
	}

	var err error
	s.operator, err = groups.Open(s.etcd.Client(t), "", zap.NewNop())
	require.NoError(t, err)
	t.Cleanup(s.operator.Close)

	return s
}

const pods = 3

// startPods starts processes, and restarts each after it has died and backOff has returned.
func (s *site) startPods(envOf func(name string) []string, backOff func()) {
	binary, err := os.Executable()
	require.NoError(s.t, err)

	var kubelets sync.WaitGroup
	s.t.Cleanup(kubelets.Wait)

	for _, name := range names("pod", pods) {
		kubelets.Go(func() {
			for ctx := s.t.Context(); ctx.Err() == nil; backOff() {
				process := testkit.CommandContext(ctx, binary)
				process.Env = slices.Concat(s.env, envOf(name))
				output, _ := process.CombinedOutput()

				if ctx.Err() == nil {
					assert.Equal(s.t, 137, process.ProcessState.ExitCode(), "%s", output)
					s.crashes.Add(1)
				}
			}
		})
	}
}

// join runs the only member of a group in this process.
func (s *site) join(name string, source balancer.Source, handler balancer.Handler, options balancer.Options) {
	options.Logger = zap.NewNop()
	member, err := balancer.New(s.etcd.Client(s.t), tenure.NewGroup("tenants", name), source, handler, &options)
	require.NoError(s.t, err)

	var running sync.WaitGroup
	running.Go(func() { assert.NoError(s.t, member.Run(s.t.Context())) })
	s.t.Cleanup(running.Wait)
}

func (s *site) try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Minute)
	defer cancel()

	shell := testkit.CommandContext(ctx, "sh", "-c", script)
	shell.Env = s.env
	shell.WaitDelay = time.Second
	output, err := shell.CombinedOutput()

	return string(output), err
}

func (s *site) shell(script string) string {
	s.t.Helper()
	output, err := s.try(script)
	require.NoError(s.t, err, "%s: %s", script, output)

	return output
}

func (s *site) succeeds(script string) bool {
	_, err := s.try(script)
	return err == nil
}

func (s *site) snapshot() *groups.Snapshot {
	snapshot, err := s.operator.Read(s.t.Context(), group)
	require.NoError(s.t, err)

	return snapshot
}

func (s *site) await(what string, holds func() bool) {
	s.t.Helper()
	for began := time.Now(); !holds(); pass(500 * time.Millisecond) {
		require.Less(s.t, time.Since(began), 5*time.Minute, "timed out waiting until %s", what)
	}
}

// get returns the body of a response, or "" if the server does not listen yet.
func get(t *testing.T, url string) string {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	require.NoError(t, err)
	request.Close = true

	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return ""
	}
	defer func() { _ = response.Body.Close() }()

	body, err := io.ReadAll(response.Body)
	require.NoError(t, err)

	return string(body)
}

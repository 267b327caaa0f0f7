//go:build integration

package e2e

import (
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/defaults"
)

func TestFleet_OutlastsResponsesOfProxy(t *testing.T) {
	t.Parallel()

	for words, response := range map[string]http.Handler{
		"403 (Forbidden)":             faultproxy.HTTPStatus(http.StatusForbidden),
		"404 (Not Found)":             faultproxy.HTTPStatus(http.StatusNotFound),
		"500 (Internal Server Error)": faultproxy.HTTPStatus(http.StatusInternalServerError),
		"RBAC: access denied":         faultproxy.GRPCStatus(codes.PermissionDenied, "RBAC: access denied"),
	} {
		t.Run(words, func(t *testing.T) {
			t.Parallel()

			f := newFleet(t, 2)
			proxy := faultproxy.NewHTTP(t, strings.TrimPrefix(f.endpoints, "http://"))
			f.endpoints = proxy.Addr()
			f.ttl = endlessTTL

			member := f.runScript(beater)
			monitor := f.start("monitor", "--metrics-addr", "127.0.0.1:0")
			monitor.logged("connected to etcd", 1)
			fences := f.awaitBeats(nil)

			// The proxy responds in etcd's place. Running and new processes log what they receive.
			proxy.Respond(response)
			newcomer := f.start("run", "--group", "orders/support", "--partitions", "1", "--", "sleep", "600")
			member.logged("requests to etcd fail", 1)
			for _, r := range f.runners {
				r.logged(words, 1)
			}

			// It forwards requests again. No process has exited, and no worker was stopped.
			proxy.Heal()
			newcomer.logged("partition claimed", 1)
			f.requireUndisturbed(fences)

			for _, r := range f.runners {
				r.terminate()
			}
		})
	}
}

// Whether a renewal keeps going to the hung node is a matter of chance, so this needs many trials. Package lease tests
// the worst case in virtual time.
func TestHungFollower_StopsNoWorker(t *testing.T) {
	testkit.SkipUnlessSoak(t) // Each trial waits for 15 s.
	t.Parallel()

	for range testkit.SoakTrials(t, 1) {
		t.Run("without a password", func(t *testing.T) {
			t.Parallel()
			f, etcd := newFleetOnThreeNodes(t)

			f.requireOutlastsHungFollower(etcd, f.startThreeMembers())
		})

		t.Run("with a password", func(t *testing.T) {
			t.Parallel()
			f, etcd := newFleetOnThreeNodes(t)
			etcdtest.EnableAuth(t, etcd.Client(t), "secret")

			f.requireOutlastsHungFollower(etcd, f.startThreeMembers("--user", "root:secret"))
		})
	}
}

// newFleetOnThreeNodes returns a fleet with the default TTL, whose six workers each checkpoint once a second.
func newFleetOnThreeNodes(t *testing.T, options ...etcdtest.Option) (*fleet, *etcdtest.Processes) {
	t.Helper()
	if testing.Short() {
		t.Skip("starts processes")
	}

	etcd := etcdtest.StartProcesses(t, 3, append([]etcdtest.Option{etcdtest.Defaults}, options...)...)

	return &fleet{
		t: t, endpoints: strings.Join(etcd.Endpoints(), ","),
		beats: t.TempDir(), pause: "1", ids: strings.Fields("0 1 2 3 4 5"), ttl: defaults.MinLeaseTTL,
	}, etcd
}

// startThreeMembers starts members with room for two partitions each, so that none moves. It returns the fences.
func (f *fleet) startThreeMembers(flags ...string) map[string]int64 {
	f.t.Helper()

	for range 3 {
		f.runScript(beater, append([]string{"--capacity", "2"}, flags...)...)
	}

	return f.awaitBeats(nil)
}

// requireOutlastsHungFollower pauses a follower, and requires that the workers are still running when a lease that was
// not renewed would have expired. The follower stays paused.
func (f *fleet) requireOutlastsHungFollower(etcd *etcdtest.Processes, fences map[string]int64) {
	f.t.Helper()

	etcd.Pause((leaderOf(f.t, etcd) + 1) % 3)
	<-time.After(f.ttl * 3 / 2)
	f.requireUndisturbed(fences)
}

// leaderOf returns the index of the leader. Unlike etcd.Leader, it needs no password.
func leaderOf(t *testing.T, etcd *etcdtest.Processes) (leader int) {
	t.Helper()

	isLeader := func(endpoint string) bool { return serves(endpoint+"/metrics", "etcd_server_is_leader 1") }
	require.Eventually(t, func() bool {
		leader = slices.IndexFunc(etcd.Endpoints(), isLeader)
		return leader >= 0
	}, harness.Timeout, 100*time.Millisecond)

	return leader
}

// serves reports whether a URL responds successfully, and with the given text.
func serves(url, text string) bool {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Get(url)
	if err != nil {
		return false
	}
	defer response.Body.Close() //nolint:errcheck // It is only read.

	body, err := io.ReadAll(response.Body)
	return err == nil && response.StatusCode == http.StatusOK && strings.Contains(string(body), text)
}

// requireUndisturbed waits for each partition's next beat, which must come from the worker with the given fence.
func (f *fleet) requireUndisturbed(fences map[string]int64) {
	f.t.Helper()

	for _, id := range f.ids {
		before := len(f.read(id))
		require.Eventually(f.t, func() bool { return len(f.read(id)) > before }, harness.Timeout, 20*time.Millisecond)
		require.Equal(f.t, fences[id], f.read(id)[before].fence, "the worker of partition %s was replaced", id)
	}
}

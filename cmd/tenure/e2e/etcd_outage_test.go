//go:build integration

package e2e

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cluster"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
)

// doctorGaveUp is the last finding of a doctor that has lost etcd.
const doctorGaveUp = "has stopped responding, so these findings are incomplete"

// Each command that only reads loses etcd before each of its requests in turn. Commands that watch keep waiting by
// design, and "tenure peek" needs no etcd.
func TestReadingCommands_EndIfEtcdIsLost(t *testing.T) {
	t.Parallel()
	s := see(t, hideAddress(t))

	// The runs mostly wait, for a minute or two. As parallel subtests, only a few would run at a time.
	var runs sync.WaitGroup
	defer runs.Wait()

	for _, line := range []string{
		"doctor -o json",
		"group list",
		"group show orders/billing",
		"group show orders/$Default",
		"group delete orders/billing --dry-run",
		"member list orders/billing",
		"member show orders/billing pod-2",
		"partition list orders/billing",
		"partition show orders/billing 0",
		"checkpoint list orders/billing -o json",
		"checkpoint export orders/billing",
		"checkpoint delete orders/billing 0 --dry-run",
		"event list orders/billing",
	} {
		healthy := newRoute(t, s.endpoints)
		requests := healthy.loseAtRequest(0, nil)
		usual := healthy.run(line)
		require.NotEqual(t, exitEtcd, usual.status, usual.stderr)

		for n := range requests.Load() {
			// The two faults alternate, which halves the number of runs.
			name, lose := "dies", (*faultproxy.Proxy).Cut
			if n%2 == 1 {
				name, lose = "freezes", (*faultproxy.Proxy).Silence
			}

			runs.Go(func() {
				t.Run(fmt.Sprintf("%s/%s at request %d", line, name, n+1), func(t *testing.T) {
					route := newRoute(t, s.endpoints)
					route.loseAtRequest(n+1, lose)
					r := route.run(line)

					// A command that has already read all that it needs ends as usual.
					require.Contains(t, []int{exitEtcd, usual.status}, r.status, r.stderr)
				})
			})
		}
	}
}

// The list is complete, but the command cannot find out whether a fleet could write.
func TestGroupList_SaysThatEtcdIsLostAfterListing(t *testing.T) {
	t.Parallel()

	s := see(t, hideAddress(t))
	proxy := faultproxy.New(t, strings.TrimPrefix(s.endpoints, "http://"))
	s.endpoints = proxy.Addr()

	r := awaitEnd(t, func() result { return s.commandTo(cutOnWrite{proxy}, "group list") })
	r.require(t, exitOK)
	require.Regexp(t, `etcd has not responded for (\dm)?\d+s\.`, r.stderr)
}

// cutOnWrite is a standard output that cuts the command off from etcd.
type cutOnWrite struct{ proxy *faultproxy.Proxy }

func (w cutOnWrite) Write(text []byte) (int, error) {
	w.proxy.Cut()
	return len(text), nil
}

func TestDoctor_PrintsFindingsIfEtcdDies(t *testing.T) {
	t.Parallel()

	etcd := etcdtest.StartProcesses(t, 1, hideAddress(t))
	route := newRoute(t, etcd.Endpoints()[0])
	route.beforeFirstGrant(func() { etcd.Kill(0) })

	r := route.run("doctor -o json")
	r.require(t, exitEtcd, "etcd has not served a read for 10s", "etcdctl endpoint status")

	found := findings(t, r)
	require.Contains(t, found[route.tcp.Addr()][0].What, "Raft term")
	require.Equal(t, doctorGaveUp, found["etcd"][len(found["etcd"])-1].What)
	require.Empty(t, found["permissions"], "it has not examined them")
}

func TestDoctor_PrintsFindingsIfEtcdWithPasswordFreezes(t *testing.T) {
	t.Parallel()

	etcd := etcdtest.StartProcesses(t, 1, hideAddress(t))
	etcdtest.EnableAuth(t, etcd.Client(t), "secret")
	route := newRoute(t, etcd.Endpoints()[0])
	route.beforeFirstGrant(func() { etcd.Pause(0) })

	r := route.run("doctor --user root:secret")
	r.require(t, exitEtcd, "etcd has not served a read for 10s")
	require.Contains(t, r.stdout, "Raft term")
	require.Contains(t, r.stdout, doctorGaveUp)
}

// One check waits for its whole timeout, as during an election. The doctor continues once etcd is back.
func TestDoctor_OutlastsShortOutage(t *testing.T) {
	t.Parallel()

	route := newRoute(t, see(t, hideAddress(t)).endpoints)
	route.beforeFirstGrant(func() {
		route.tcp.Silence()
		<-time.After(8 * time.Second)
		route.tcp.Heal(faultproxy.DeliverHeld)
	})

	// The group has problems.
	r := route.run("doctor -o json --dial-timeout 1m")
	r.require(t, exitFailure)
	require.NotEmpty(t, findings(t, r)["local/orders/billing"])
	require.NotContains(t, r.stdout, doctorGaveUp)
}

// hideAddress makes a node advertise an address at which nothing listens, so that commands cannot bypass a proxy.
func hideAddress(t *testing.T) etcdtest.Option {
	t.Helper()

	return func(cfg *embed.Config) {
		cfg.AdvertiseClientUrls = slices.Clone(cfg.AdvertiseClientUrls)
		cfg.AdvertiseClientUrls[0].Host = etcdtest.FreeAddress(t)
	}
}

// route is the way from a command to etcd. The command connects to tcp, which can fail. grpc sees each request.
type route struct {
	t    *testing.T
	tcp  *faultproxy.Proxy
	grpc *faultproxy.HTTP
}

func newRoute(t *testing.T, endpoint string) *route {
	t.Helper()

	grpc := faultproxy.NewHTTP(t, strings.TrimPrefix(endpoint, "http://"))
	return &route{t: t, tcp: faultproxy.New(t, grpc.Addr()), grpc: grpc}
}

// loseAtRequest calls lose before the nth request, counting from 1. It returns the number of requests so far.
func (r *route) loseAtRequest(n int64, lose func(*faultproxy.Proxy)) *atomic.Int64 {
	var requests atomic.Int64
	r.grpc.BeforeEach(func(*http.Request) {
		if requests.Add(1) == n {
			lose(r.tcp)
		}
	})

	return &requests
}

// beforeFirstGrant calls fault when the doctor has examined the nodes, and begins to measure their latency.
func (r *route) beforeFirstGrant(fault func()) {
	var first sync.Once
	r.grpc.BeforeEach(func(request *http.Request) {
		if request.URL.Path == pb.Lease_LeaseGrant_FullMethodName {
			first.Do(fault)
		}
	})
}

// run runs a command line.
func (r *route) run(line string) result {
	r.t.Helper()

	args := append(strings.Fields(line), "--endpoints", r.tcp.Addr())
	return awaitEnd(r.t, func() result { return command(r.t, nil, args...) })
}

// awaitEnd runs a command, and fails the test if that does not end.
func awaitEnd(t *testing.T, run func() result) result {
	t.Helper()

	ended := make(chan result, 1)
	go func() { ended <- run() }()

	select {
	case done := <-ended:
		return done
	case <-time.After(5 * cluster.ReadLimit):
		require.FailNow(t, "the command does not end")
		return result{}
	}
}

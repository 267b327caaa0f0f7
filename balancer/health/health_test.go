package health_test

import (
	"context"
	"crypto/rand"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/health"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func TestMain(m *testing.M) {
	etcdtest.Main(m)
}

// process has a handler, and members in groups that no other test uses.
type process struct {
	*health.Handler

	t       *testing.T
	etcd    *clientv3.Client
	options balancer.Options
}

func newProcess(t *testing.T, options *health.Options) *process {
	t.Helper()
	etcd, err := clientv3.New(clientv3.Config{Endpoints: etcdtest.Shared(), Logger: zap.NewNop()})
	require.NoError(t, err)
	t.Cleanup(func() { _ = etcd.Close() })
	return &process{health.NewHandler(options), t, etcd, balancer.Options{
		Prefix: "/" + rand.Text(), LeaseTTL: time.Minute, Logger: zap.NewNop(),
	}}
}

// member returns a member whose handler works immediately.
func (p *process) member(name string) *balancer.Member {
	p.t.Helper()
	member, err := balancer.New(p.etcd, tenure.NewGroup("shop", name), balancer.Fixed("0"),
		func(ctx context.Context, partition *balancer.Partition) error {
			if err := partition.Checkpoint(tenure.At(0)); err != nil {
				return err
			}
			<-ctx.Done()
			return nil
		}, &p.options)
	require.NoError(p.t, err)
	return member
}

func (p *process) start(run func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(p.t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(p.t, run(ctx)) })
	stop = func() {
		cancel()
		running.Wait()
	}
	p.t.Cleanup(stop)
	return stop
}

func (p *process) get(path string) (code int, body string) {
	response := httptest.NewRecorder()
	p.ServeHTTP(response, httptest.NewRequestWithContext(p.t.Context(), http.MethodGet, path, nil))
	return response.Code, response.Body.String()
}

// await waits for a response with this code, whose body matches a pattern.
func (p *process) await(path string, want int, pattern string) {
	p.t.Helper()
	require.EventuallyWithT(p.t, func(c *assert.CollectT) {
		code, body := p.get(path)
		assert.Equal(c, want, code)
		assert.Regexp(c, pattern, body)
	}, time.Minute, 50*time.Millisecond)
}

func TestReadiness_RequiresAllMembers(t *testing.T) {
	t.Parallel()
	p := newProcess(t, nil)
	rooms := p.member("rooms")
	repaired := make(chan struct{})
	fetch := func(_ context.Context, _ string, after tenure.Position) (consumer.Page[int], error) {
		if after.SequenceNumber() == 0 {
			return consumer.Page[int]{End: after}, nil
		}
		return consumer.Page[int]{Events: []consumer.Event[int]{{Position: tenure.At(0)}}}, nil
	}
	source := consumer.Source{Group: tenure.NewGroup("shop", "orders"), Partitions: balancer.Fixed("0")}
	orders, err := consumer.New(p.etcd,
		consumer.Poll(source, time.Minute, fetch),
		consumer.Each(func(context.Context, consumer.Event[int]) error {
			select {
			case <-repaired:
				return nil
			default:
				return errors.New("open-sesame")
			}
		}), &consumer.Options{Options: p.options, RetryDelay: 10 * time.Millisecond})
	require.NoError(t, err)
	invoices, err := job.New(p.etcd, tenure.NewGroup("shop", "invoices"), balancer.Fixed("eu"),
		job.Whole(func(context.Context, job.Part) error { return nil }), &job.Options{Options: p.options})
	require.NoError(t, err)
	require.NoError(t, errors.Join(p.Add("rooms", rooms), p.Add("orders", orders), p.Add("invoices", invoices)))
	p.await("/readyz", http.StatusServiceUnavailable, `^rooms: .*\norders: .*\ninvoices: .*\n$`)

	stopRooms := p.start(rooms.Run)
	require.NoError(t, invoices.Run(t.Context()))
	p.start(orders.Run)
	p.await("/readyz", http.StatusServiceUnavailable, `^orders: .*failed: see the member's log\n$`)
	p.await("/healthz", http.StatusOK, "^ok\n$")
	close(repaired)
	p.await("/readyz", http.StatusOK, "^ok\n$")
	p.await("/metrics", http.StatusOK, `(?s)go_goroutines.*tenure_events_missed_total{group="[^"]*orders".*`+
		`tenure_member_info{group="[^"]*invoices".*tenure_member_ready{group="[^"]*rooms"} 1`)

	stopRooms()
	p.await("/readyz", http.StatusServiceUnavailable, `^rooms: .*has left it\n$`)
	p.Remove("rooms")
	p.await("/readyz", http.StatusOK, "^ok\n$")
	require.Eventually(t, func() bool {
		code, body := p.get("/metrics")
		return code == http.StatusOK && !strings.Contains(body, "rooms")
	}, time.Minute, 50*time.Millisecond)
	require.NoError(t, p.Add("rooms", p.member("rooms")), "the name and the group are free again")
}

func TestLiveness_FailsForStuckMember(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	p := newProcess(t, nil)
	healthy := p.member("healthy")
	unstuck := make(chan struct{})
	defer close(unstuck)
	p.options.OnEvent = func(e balancer.Event) {
		if e.Partition != "" {
			<-unstuck
		}
	}
	stuck := p.member("stuck")
	require.NoError(t, errors.Join(p.Add("stuck", stuck), p.Add("healthy", healthy)))
	p.start(healthy.Run)
	p.start(stuck.Run)
	p.await("/healthz", http.StatusServiceUnavailable, `^stuck: the member's loop does not respond.*\n$`)
}

func TestAdd_RejectsInvalidMembers(t *testing.T) {
	t.Parallel()
	p := newProcess(t, nil)
	require.ErrorIs(t, p.Add("nil", nil), tenure.ErrInvalidArgument)
	require.NoError(t, p.Add("first", p.member("a")))
	require.ErrorIs(t, p.Add("first", p.member("b")), tenure.ErrInvalidArgument)
	require.ErrorIs(t, p.Add("second", p.member("a")), tenure.ErrInvalidArgument)
	p.Remove("second")
	p.await("/readyz", http.StatusServiceUnavailable, `^first: .*\n$`)
	p.Remove("first")
	p.await("/readyz", http.StatusOK, "^ok\n$")
}

func TestMetrics_ServesCustomGatherer(t *testing.T) {
	t.Parallel()
	own := prometheus.NewRegistry()
	own.MustRegister(prometheus.NewCounter(prometheus.CounterOpts{Name: "orders_total", Help: "Orders."}))
	p := newProcess(t, &health.Options{Gatherer: own})
	_, body := p.get("/metrics")
	require.Contains(t, body, "orders_total 0")
	require.NotContains(t, body, "go_goroutines")
	p.await("/", http.StatusNotFound, "")
}

package monitor

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/background"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/identity"
)

type event = consumer.Event[int64]

// lagSource is who measures the lag of a fleet's stream.
type lagSource string

const (
	lagByMonitor lagSource = "event hub"
	lagByOwners  lagSource = "other stream"
	lagUnknown   lagSource = "unknown lag"
)

func (l lagSource) group() tenure.Group {
	if l == lagByMonitor {
		return hubGroup
	}

	return tenure.NewGroup("orders", "billing")
}

// fleet is members and a monitor in virtual time, whose metrics are scraped once a minute.
type fleet struct {
	t        *testing.T
	etcd     *etcdsim.Etcd
	empty    etcdsim.Snapshot // of etcd before its first write
	links    []*etcdsim.Link
	operator *groups.Store
	broker   *broker
	lag      lagSource
	members  map[string]*process
	page     *Page

	monitorLog *observer.ObservedLogs

	// These apply to the members that start from now on.
	pollInterval, stallLimit time.Duration

	mu      sync.Mutex
	targets map[string]*prometheus.Registry // by instance
	scrapes []map[string]float64            // by series
}

// newFleet starts etcd and a monitor. Call it in a synctest bubble.
func newFleet(t *testing.T, lag lagSource) *fleet {
	t.Helper()
	f := &fleet{
		t:       t,
		etcd:    etcdsim.New(t, 1),
		broker:  &broker{state: brokerState{created: time.Now(), events: 1}},
		lag:     lag,
		members: make(map[string]*process),
		targets: make(map[string]*prometheus.Registry),
	}

	f.empty = f.etcd.Snapshot()
	f.operator = f.openStore(zap.NewNop())
	f.startMonitor()

	return f
}

// pass lets virtual time pass.
func pass(d time.Duration) { <-time.After(d) }

// inBackground runs a function until the test ends.
func (f *fleet) inBackground(run func(context.Context)) {
	f.t.Cleanup(background.Start(f.t.Context(), run))
}

func (f *fleet) every(interval time.Duration, do func()) {
	f.inBackground(func(ctx context.Context) {
		for next := time.Now().Add(interval); background.Pause(ctx, time.Until(next)); next = next.Add(interval) {
			do()
		}
	})
}

func (f *fleet) publishEvery(interval time.Duration) {
	f.every(interval, func() { f.broker.publish(1) })
}

func (f *fleet) connect() (*clientv3.Client, *etcdsim.Link) {
	client, link := f.etcd.Client()
	f.links = append(f.links, link)

	return client, link
}

func (f *fleet) openStore(log *zap.Logger) *groups.Store {
	client, _ := f.connect()
	store, err := groups.Open(client, "", log)
	require.NoError(f.t, err)
	f.t.Cleanup(store.Close)

	return store
}

func (f *fleet) startMonitor() {
	core, logged := observer.New(zap.WarnLevel)
	f.monitorLog = logged

	store := f.openStore(zap.New(core))
	all := NewGroups()
	pulse := NewPulse(ResyncAfterLoss(store.Session, func(ctx context.Context) inspect.Etcd {
		// The command reads etcd's alarms instead, which the simulation does not have.
		put, err := store.Session.Client.Put(ctx, "probe", "")
		switch {
		case errors.Is(err, rpctypes.ErrNoSpace):
			return inspect.Etcd{Blocked: &problem.Error{What: "etcd is out of space"}}
		case err != nil:
			return inspect.Etcd{Unavailable: err}
		}

		return inspect.Etcd{Revision: put.Header.Revision}
	}))

	hubs := NewHubs(f.t.Context(), f.broker, all, zap.NewNop())
	hubs.Start()
	f.t.Cleanup(hubs.Close)

	f.inBackground(pulse.Follow)
	f.inBackground(func(ctx context.Context) { all.Observe(ctx, pulse, hubs) })
	f.inBackground(func(ctx context.Context) { _ = all.Follow(ctx, store, func() {}) })

	f.page = &Page{Groups: all, Pulse: pulse, Hubs: hubs, Store: store}
	f.addTarget("monitor", &Metrics{Groups: all, Pulse: pulse, Hubs: hubs, Quota: &Quota{}})
}

// process is a running member.
type process struct {
	link   *etcdsim.Link
	lock   *identity.Lock
	cancel context.CancelFunc
	exited chan struct{}
}

// program is a consumer, a job or a plain member.
type program interface {
	Run(ctx context.Context) error
	Metrics() prometheus.Collector
}

// start starts members. One that has crashed restarts on the same machine.
func (f *fleet) start(names []string, create func(*clientv3.Client, balancer.Options) (program, error)) {
	for _, name := range names {
		// On a system without such locks, a member that has crashed waits for its old lease to expire.
		lock, err := identity.AcquireLock()
		if !errors.Is(err, errors.ErrUnsupported) {
			require.NoError(f.t, err)
		}
		f.t.Cleanup(lock.Release)

		client, link := f.connect()
		member, err := create(client, balancer.Options{
			OwnerID:    name,
			StallLimit: f.stallLimit,
			Logger:     zap.NewNop(),
			Driver:     &driver.Config{Clock: testkit.Clock(), Lock: lock},
		})
		require.NoError(f.t, err)

		ctx, cancel := context.WithCancel(f.t.Context())
		p := &process{link: link, lock: lock, cancel: cancel, exited: make(chan struct{})}
		f.members[name] = p
		f.addTarget(name, member.Metrics())

		go func() {
			defer close(p.exited)
			_ = member.Run(ctx) // It fails after a crash.
		}()
		f.t.Cleanup(func() { <-p.exited })
	}
}

func (f *fleet) consume(handler consumer.Handler[int64], names ...string) {
	f.consumeConcurrently(1, handler, names...)
}

func (f *fleet) consumeConcurrently(concurrency int, handler consumer.Handler[int64], names ...string) {
	f.start(names, func(client *clientv3.Client, options balancer.Options) (program, error) {
		stream := consumer.Poll(f.broker.source(f.lag), cmp.Or(f.pollInterval, time.Second), f.broker.fetch)
		return consumer.New(client, stream, handler, &consumer.Options{Options: options, Concurrency: concurrency})
	})
}

// runJob starts member a of a job whose parts run one after another.
func (f *fleet) runJob(parts int, handler job.Handler) {
	ids := make([]string, parts)
	for i := range ids {
		ids[i] = strconv.Itoa(i)
	}

	f.start([]string{"a"}, func(client *clientv3.Client, options balancer.Options) (program, error) {
		options.Capacity = 1
		return job.New(client, f.lag.group(), balancer.Fixed(ids...), handler, &job.Options{Options: options})
	})
}

// stop lets members leave.
func (f *fleet) stop(names ...string) {
	for _, name := range names {
		f.members[name].cancel()
		<-f.members[name].exited
		f.removeTarget(name)
	}
}

// kill stops members without a word to etcd.
func (f *fleet) kill(names ...string) {
	for _, name := range names {
		f.members[name].link.Refuse()
		f.members[name].cancel()
		_ = f.members[name].lock.File().Close() // Not every system has this file.
		f.removeTarget(name)
	}
}

func (f *fleet) stopBrokerFor(d time.Duration) {
	f.broker.change(func(s *brokerState) { s.err = errDown })
	pass(d)
	f.broker.change(func(s *brokerState) { s.err = nil })
}

func (f *fleet) stopEtcd() {
	for _, link := range f.links {
		link.Refuse()
	}
}

func (f *fleet) stopEtcdFor(d time.Duration) {
	f.stopEtcd()
	pass(d)

	for _, link := range f.links {
		link.Heal()
	}
}

func (f *fleet) snapshot() *groups.Snapshot {
	s, err := f.operator.Read(f.t.Context(), f.lag.group())
	require.NoError(f.t, err)

	return s
}

// passWithoutProblems lets time pass, and looks at the group once a minute, as "tenure doctor" does.
func (f *fleet) passWithoutProblems(d time.Duration) {
	for range d / time.Minute {
		pass(57 * time.Second)
		before := inspect.New(f.snapshot())

		pass(3 * time.Second)
		s := f.snapshot()
		admin.Recall(f.t.Context(), f.operator, admin.QuietAfter, s)

		for _, finding := range inspect.New(s).Findings(before, time.Now()) {
			require.NotEqual(f.t, inspect.Problem, finding.Severity, finding.What)
		}
	}
}

func (f *fleet) addTarget(instance string, metrics prometheus.Collector) {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.targets[instance] = prometheus.NewRegistry()
	f.targets[instance].MustRegister(metrics)
}

func (f *fleet) removeTarget(instance string) {
	f.mu.Lock()
	defer f.mu.Unlock()

	delete(f.targets, instance)
}

// scrape records the gauges and counters of all targets.
func (f *fleet) scrape() {
	// A scrape can take time, which does not pass while another goroutine waits for a mutex.
	f.mu.Lock()
	targets := maps.Clone(f.targets)
	f.mu.Unlock()

	values := make(map[string]float64)
	for instance, registry := range targets {
		families, err := registry.Gather()
		if err != nil {
			f.t.Error(err)
		}

		for _, family := range families {
			for _, m := range family.GetMetric() {
				labels := []string{fmt.Sprintf("instance=%q", instance)}
				for _, label := range m.GetLabel() {
					labels = append(labels, fmt.Sprintf("%s=%q", label.GetName(), label.GetValue()))
				}

				if m.GetHistogram() == nil {
					series := family.GetName() + "{" + strings.Join(labels, ",") + "}"
					values[series] = m.GetGauge().GetValue() + m.GetCounter().GetValue()
				}
			}
		}
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	f.scrapes = append(f.scrapes, values)
}

type object = map[string]any

// writeRuleTest writes a file for "promtool test rules": all scrapes, and the samples that an expression must have at
// the last one.
func (f *fleet) writeRuleTest(dir, expression string, want ...object) {
	f.mu.Lock()
	defer f.mu.Unlock()

	rules, err := filepath.Abs("../../../../deploy/chart/files/alerts.yaml")
	require.NoError(f.t, err)

	end := fmt.Sprint(len(f.scrapes)-1, "m")
	text, err := json.Marshal(object{
		"rule_files": []string{rules},
		"tests": []object{{
			"interval":         "1m",
			"input_series":     seriesOf(f.scrapes),
			"promql_expr_test": []object{{"expr": expression, "eval_time": end, "exp_samples": want}},
		}},
	})
	require.NoError(f.t, err)

	name := strings.ReplaceAll(f.t.Name(), "/", "-") + ".json"
	require.NoError(f.t, os.WriteFile(filepath.Join(dir, name), text, 0o600))
}

// seriesOf converts scrapes to promtool's notation. As in Prometheus, a series that a scrape lacks is stale.
func seriesOf(scrapes []map[string]float64) (all []object) {
	values := make(map[string][]string)
	for minute, scrape := range scrapes {
		for series, value := range scrape {
			if values[series] == nil {
				values[series] = slices.Repeat([]string{"stale"}, len(scrapes))
			}

			values[series][minute] = strconv.FormatFloat(value, 'f', -1, 64)
		}
	}

	for series := range values {
		all = append(all, object{"series": series, "values": strings.Join(values[series], " ")})
	}

	return all
}

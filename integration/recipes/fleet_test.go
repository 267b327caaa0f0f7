//go:build integration

// Package recipes_test has the code of docs/go/tenants.md, and checks what that page and others say about it.
package recipes_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/identity"
)

var group = tenure.NewGroup("tenants", "sync")

// fleet is a service in virtual time.
type fleet struct {
	t        *testing.T
	etcd     *etcdsim.Etcd
	operator *groups.Store
	logger   *zap.Logger
	logs     *observer.ObservedLogs // warnings and errors

	// These apply to the pods that start from now on.
	tenants []string
	options *balancer.Options

	mu     sync.Mutex
	starts map[string]int // of handlers, by tenant
}

type pod struct {
	member *balancer.Member
	link   *etcdsim.Link
	cancel context.CancelFunc
	exited chan struct{}

	running gauge // handlers
}

// play runs a scenario as a subtest, with a fleet that has no pods yet.
func play(t *testing.T, name string, tenants []string, scenario func(t *testing.T, f *fleet)) {
	t.Helper()
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			core, logs := observer.New(zap.WarnLevel)
			f := &fleet{
				t: t, etcd: etcdsim.New(t, 1), logger: zap.New(core), logs: logs,
				tenants: tenants, options: &balancer.Options{}, starts: make(map[string]int),
			}

			client, _ := f.etcd.Client()
			var err error
			f.operator, err = groups.Open(client, "", zap.NewNop())
			require.NoError(t, err)
			t.Cleanup(f.operator.Close)

			scenario(t, f)
		})
	})
}

// optionsOf returns the options of a pod.
func (f *fleet) optionsOf(name string) balancer.Options {
	options := *f.options
	options.OwnerID = name
	options.Logger = f.logger
	options.Driver = &driver.Config{Clock: testkit.Clock(), Lock: new(identity.Lock)}

	return options
}

func (f *fleet) start(name string, handler balancer.Handler) *pod {
	client, link := f.etcd.Client()
	p := &pod{link: link}

	counted := func(ctx context.Context, partition *balancer.Partition) error {
		f.mu.Lock()
		f.starts[partition.ID()]++
		f.mu.Unlock()

		p.running.add(1)
		defer p.running.add(-1)

		return handler(ctx, partition)
	}

	var err error
	p.member, err = balancer.New(client, group, balancer.Fixed(f.tenants...), counted, new(f.optionsOf(name)))
	require.NoError(f.t, err)
	f.run(p, p.member.Run)

	return p
}

// run runs a pod's program until the pod is stopped, or the test ends.
func (f *fleet) run(p *pod, program func(context.Context) error) {
	ctx, cancel := context.WithCancel(f.t.Context())
	p.cancel = cancel
	p.exited = make(chan struct{})

	go func() {
		defer close(p.exited)
		_ = program(ctx) // It fails after a crash.
	}()
	f.t.Cleanup(p.stop)
}

func (f *fleet) startAll(n int, handler balancer.Handler) (pods []*pod) {
	for _, name := range names("pod", n) {
		pods = append(pods, f.start(name, handler))
	}

	return pods
}

func (p *pod) stop() {
	p.cancel()
	<-p.exited
}

// kill stops a pod without a word to etcd.
func (p *pod) kill() {
	p.link.Refuse()
	p.cancel()
}

// failures returns the counter on which the alert TenureHandlersFail is based.
func (p *pod) failures(t *testing.T, reason string) int {
	t.Helper()
	series := fmt.Sprintf("tenure_handler_failures_total{group=%q,reason=%q}", group, reason)

	return testkit.ReadMetrics(t, p.member.Metrics())[series]
}

func (f *fleet) startsOf(tenant string) int {
	f.mu.Lock()
	defer f.mu.Unlock()

	return f.starts[tenant]
}

func (f *fleet) snapshot() *groups.Snapshot {
	s, err := f.operator.Read(f.t.Context(), group)
	require.NoError(f.t, err)

	return s
}

// secondsFailing lets time pass, and returns for how many seconds the commands would have shown a tenant as FAILING.
func (f *fleet) secondsFailing(tenant string, d time.Duration) (seconds int) {
	for range d / time.Second {
		pass(time.Second)
		if f.snapshot().Failures[tenant].Count > 0 {
			seconds++
		}
	}

	f.t.Logf("%s was failing for %d s of %v", tenant, seconds, d)

	return seconds
}

// await returns how long it took until a condition held.
func (f *fleet) await(what string, holds func() bool) time.Duration {
	f.t.Helper()
	began := time.Now()
	for ; !holds(); pass(100 * time.Millisecond) {
		require.Less(f.t, time.Since(began), 10*time.Minute, "timed out waiting until %s", what)
	}

	return time.Since(began)
}

// gauge is a number that remembers its highest value.
type gauge struct {
	mu          sync.Mutex
	value, peak int
}

func (g *gauge) add(n int) int {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.value += n
	g.peak = max(g.peak, g.value)

	return g.value
}

func (g *gauge) now() int { return g.add(0) }

func (g *gauge) highest() int {
	g.mu.Lock()
	defer g.mu.Unlock()

	return g.peak
}

func names(prefix string, n int) []string {
	all := make([]string, n)
	for i := range all {
		all[i] = fmt.Sprintf("%s-%04d", prefix, i)
	}

	return all
}

// pass lets time pass.
func pass(d time.Duration) { <-time.After(d) }

// sleep stands for work that takes that long.
func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(d):
		return nil
	}
}

func idle(ctx context.Context, _ *balancer.Partition) error {
	<-ctx.Done()
	return nil
}

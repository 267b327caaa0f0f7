//go:build integration

package integration_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/internal/checker"
	"github.com/tenure-go/tenure/integration/internal/member"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/groupstest"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

// testbed is a three-node etcd, a group, and callers of the store. All run in separate processes, with proxies on the
// links between them. Tests inject faults, and the testbed records everything.
type testbed struct {
	*processGroup

	calls    *processGroup
	operator *groupstest.Store // without a lease
	etcd     *etcdtest.Processes
	peers    map[string]*faultproxy.Proxy // from the other etcd nodes to this one
	links    map[string][]*faultproxy.Proxy
	random   *rand.Rand
	report   *runReport

	space         *spaceAlarm
	started       int
	left          map[string]bool               // with SIGTERM
	stopped       map[string]bool               // with any signal
	unsupported   func(fault string) bool       // faults that this etcd does not support
	firstMember   string                        // runs from the beginning to the end
	active        map[string]*activeFault       // by subject
	offline       map[string]bool               // processes that a fault prevents from working
	revoked       map[string][]checker.Interval // leases that the operator revoked, by member
	unconfirmed   []clientv3.LeaseID            // revocations without a response
	leaderResumed []checker.Interval            // when paused leaders of etcd resumed
	peersCutSince time.Duration                 // when a link between etcd nodes was cut
}

// activeFault is a fault that has not been healed yet.
type activeFault struct {
	fault

	subject string
	heal    func()
}

// The partitions of the members' group and of the callers' group.
const (
	memberPartitions = 24
	callerPartitions = 3
)

func newTestbed(t *testing.T, seed uint64) *testbed {
	t.Helper()
	return newTestbedOn(t, seed, func(options ...etcdtest.Option) *etcdtest.Processes {
		return etcdtest.StartProcessesOf(t, memberBinary(t), 3, options...)
	})
}

// newTestbedOn is newTestbed with another etcd.
func newTestbedOn(t *testing.T, seed uint64, start func(...etcdtest.Option) *etcdtest.Processes) *testbed {
	t.Helper()
	w := &testbed{
		peers: make(map[string]*faultproxy.Proxy), links: make(map[string][]*faultproxy.Proxy),
		random:  rand.New(rand.NewPCG(seed, 0)),
		report:  newRunReport(fmt.Sprintf("%s, seed %d", t.Name(), seed)),
		stopped: make(map[string]bool), left: make(map[string]bool), offline: make(map[string]bool),
		active:      make(map[string]*activeFault),
		unsupported: func(string) bool { return false },
		revoked:     make(map[string][]checker.Interval), peersCutSince: math.MaxInt64,
	}
	w.etcd = start(etcdtest.Defaults, func(cfg *embed.Config) {
		cfg.TickMs, cfg.ElectionMs = 50, 500
		peer := faultproxy.New(t, cfg.ListenPeerUrls[0].Host)
		w.peers[cfg.Name] = peer
		cfg.AdvertisePeerUrls = []url.URL{{Scheme: "http", Host: peer.Addr()}}
	})
	client := etcdtest.NewClient(t, w.etcd.Endpoints(), func(cfg *clientv3.Config) {
		cfg.DialKeepAliveTime, cfg.DialKeepAliveTimeout = ttl, ttl // Some etcd nodes will be paused.
	})
	w.space = newSpaceAlarm(t, client)
	var err error
	w.operator, err = groupstest.New(client, nil, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, w.operator.Close(context.WithoutCancel(t.Context()))) })
	name := titleOf(t)
	endpoints := w.etcd.Endpoints()
	w.processGroup = newGroup(t, client, endpoints, "local/events/"+name, memberPartitions, func(config *member.Config) {
		config.FailOneIn, config.ReadBackOneIn = 4000, 10
		config.Stream.Every, config.CheckpointEvery = 40*time.Millisecond, 5
		config.DrainTimeout = time.Second
	})
	w.calls = newGroup(t, client, endpoints, "local/calls/"+name, callerPartitions, func(config *member.Config) {
		config.Callers, config.CallPause = 3, 20*time.Millisecond
	})
	w.processGroup.etcd = checker.Record(client, "", member.Now, func(changes []checker.Change) {
		w.follow(changes)
		w.calls.follow(changes)
	})
	w.calls.etcd = w.processGroup.etcd
	t.Cleanup(w.processGroup.etcd.Stop)
	w.title = name + "-" + strconv.FormatUint(seed, 10)
	w.calls.title = w.title
	t.Cleanup(func() { // runs before the recorder and the client stop
		if t.Failed() {
			w.writeReport()
		}
	})
	return w
}

// start starts a process behind its own proxies.
func (w *testbed) start(c *processGroup, name string) {
	c.config.Endpoints = nil
	for _, endpoint := range w.etcd.Endpoints() {
		link := faultproxy.New(w.t, strings.TrimPrefix(endpoint, "http://"))
		w.links[name] = append(w.links[name], link)
		c.config.Endpoints = append(c.config.Endpoints, "http://"+link.Addr())
	}
	// Some clocks are too fast or too slow, within the margin.
	c.config.ClockRate = []float64{1, 1, 1.01, 0.99}[w.random.IntN(4)]
	c.start(name)
	w.report.logf("%s starts with clock rate %v", name, c.config.ClockRate)
}

func (w *testbed) startMember() {
	w.started++
	w.config.Grace = 0
	if w.started%3 == 0 {
		w.config.Grace = time.Second
	}
	name := fmt.Sprintf("m%d", w.started)
	if w.firstMember == "" {
		w.firstMember = name
	}
	w.start(w.processGroup, name)
}

func (w *testbed) startCaller() {
	w.started++
	w.start(w.calls, fmt.Sprintf("c%d", w.started))
}

// process returns the process of a member or a caller.
func (w *testbed) process(name string) *member.Process {
	if p := w.members[name]; p != nil {
		return p
	}
	return w.calls.members[name]
}

// groupOf returns the group of a process.
func (w *testbed) groupOf(name string) *processGroup {
	if w.members[name] != nil {
		return w.processGroup
	}
	return w.calls
}

// runningMembers returns the members that have not been stopped, including those with faults.
func (w *testbed) runningMembers() []string { return w.running(w.processGroup) }

func (w *testbed) running(c *processGroup) []string {
	var names []string
	for name := range c.members {
		if !w.stopped[name] {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// healthyMembers returns the running members that no fault prevents from working.
func (w *testbed) healthyMembers() []string {
	return slices.DeleteFunc(w.runningMembers(), func(name string) bool { return w.offline[name] })
}

// attempt is try for operators' requests, which may fail. It returns the error for the report.
func (w *testbed) attempt(do func(context.Context) error) string {
	if err := w.try(do); err != nil {
		return ", failed: " + err.Error()
	}
	return ""
}

// stopProcess stops a process with a signal.
func (w *testbed) stopProcess(name string, signal syscall.Signal) {
	w.stopped[name] = true
	w.left[name] = signal == syscall.SIGTERM
	w.groupOf(name).signal(name, signal)
}

// recovery is the time limit for all partitions to have an owner after the last fault: the TTL plus a second (G6), and
// 5 s for an etcd election, new connections, and assigned members that do not claim.
const recovery = ttl + time.Second + 5*time.Second

// healAll heals all faults, waits until the running members share all partitions, and reports how long that took.
func (w *testbed) healAll() {
	w.t.Helper()
	for len(w.active) > 0 {
		w.heal(w.activeKeys()[0])
	}
	w.confirmRevocations()
	w.awaitSecondWave()
	w.removeControls()
	w.sendToMembers(member.NeverFail) // A handler that fails again would restart up to a minute later.
	defer w.sendToMembers(member.Recover)
	for name := range w.stopped {
		w.groupOf(name).await(name+" exits", func() bool { return hasExited(w.process(name)) })
	}
	healed := member.Now()
	names := w.runningMembers()
	w.await("every partition has an owner", func() bool {
		owned := 0
		for _, owner := range w.owner {
			if slices.Contains(names, owner) {
				owned++
			}
		}
		return owned == w.config.Partitions
	})
	took := member.Now() - healed
	if took > recovery+max(0, w.lastRestart(names)-healed) {
		w.report.violations = append(w.report.violations, checker.Violation{Check: checker.Recovered, Text: took.String()})
	}
	w.report.recoveries = append(w.report.recoveries, took)
	w.awaitShared(names...)
	w.report.logf("healed: all partitions have an owner after %v, and %d members share and handle them after %v",
		took.Round(time.Millisecond), len(names), (member.Now() - healed).Round(time.Millisecond))
}

// lastRestart returns when the last of the handlers that failed starts again. If their members have lost the partitions
// meanwhile, they do not claim them before that.
func (w *testbed) lastRestart(names []string) (last time.Duration) {
	w.t.Helper()
	w.update(func() {
		for _, name := range names {
			for _, r := range w.reports[name] {
				last = max(last, r.Restart)
			}
		}
	})
	return last
}

// activeKeys returns the keys of the active faults.
func (w *testbed) activeKeys() []string { return slices.Sorted(maps.Keys(w.active)) }

func (w *testbed) heal(key string) {
	switch members := "etcd's members"; {
	case key == members:
		w.healPeers() // A starting etcd node needs its peers.
	case key == "etcd" && w.active[members] != nil:
		w.heal(members) // Healing etcd needs all its nodes.
	}
	a := w.active[key]
	delete(w.active, key)
	a.heal()
	w.report.logf("healed: %s %s", a.subject, a.name)
}

// resources returns the memory and goroutines of a process.
func (w *testbed) resources(name string) (latest member.Report) {
	w.t.Helper()
	c := w.groupOf(name)
	since := member.Now()
	c.members[name].Send(member.ReportResources)
	c.await(name+" reports its resources", func() bool {
		for _, r := range slices.Backward(c.reports[name]) {
			if r.Kind == member.Resources && r.At > since {
				latest = r
				return true
			}
		}
		return false
	})
	return latest
}

// finish stops all processes after all faults are healed, and checks the records. first is the initial resource usage
// of firstMember.
func (w *testbed) finish(first member.Report) {
	w.t.Helper()
	var found checker.Violations
	found = append(found, w.checkIdle()...)
	last := w.resources(w.firstMember)
	w.report.summarizef("%s: %d goroutines and %d KiB at the start, %d and %d KiB at the end", w.firstMember,
		first.Goroutines, first.Heap>>10, last.Goroutines, last.Heap>>10)
	const moreGoroutines, moreHeap = 20, 8 << 20
	if last.Goroutines > first.Goroutines+moreGoroutines || last.Heap > first.Heap+moreHeap {
		found = append(found, checker.Violation{Check: checker.Leaks, Text: w.report.summary[len(w.report.summary)-1]})
	}
	callers := w.running(w.calls)
	for _, name := range callers {
		w.stopProcess(name, syscall.SIGTERM)
	}
	w.leave(w.runningMembers()...)
	for _, name := range callers {
		w.calls.await(name+" exits", func() bool { return hasExited(w.process(name)) })
	}
	run, calls := w.run(), w.calls.run()
	run.TTL, run.Revoked, run.LeaderResumed, run.Left = ttl, w.revoked, w.leaderResumed, w.left
	run.NoSpace = w.space.intervals()
	stats, violations := checker.Check(run)
	callStats, more := checker.CheckCalls(calls)
	w.report.violations = slices.Concat(w.report.violations, found, violations, more)
	w.report.summarizef(
		"%d events, %d of them handled again; %d checkpoints in etcd, %d acknowledged, %d rejected, %d unknown",
		stats.Events, stats.Repeated, stats.Checkpoints, stats.Acknowledged, stats.Rejected, stats.Unknown)
	w.report.summarizef("%d transactions of members", stats.Transactions)
	w.report.summarizef("%d calls of the store: %d claims succeeded, %d failed; %d checkpoints written, %d rejected; "+
		"%d unknown outcomes; %d ownerships reclaimed, %d ended",
		callStats.Calls, callStats.Won, callStats.Lost, callStats.Written, callStats.Rejected, callStats.Unknown,
		callStats.Reclaimed, callStats.Deleted)
	if len(w.report.recoveries) > 0 {
		w.report.summarizef("longest recovery of %d: %v",
			len(w.report.recoveries), slices.Max(w.report.recoveries).Round(time.Millisecond))
	}
	w.t.Logf("%v\n%s", w.report.counts, strings.Join(w.report.summary, "\n"))
	require.Empty(w.t, w.report.violations, "%v", w.report.violations)
	w.writeReport()
	require.Positive(w.t, stats.Checkpoints)
	require.Positive(w.t, stats.Transactions)
	require.Positive(w.t, callStats.Won)
	require.Positive(w.t, callStats.Written)
}

func (w *testbed) writeReport() {
	w.t.Helper()
	changes, _ := w.processGroup.etcd.Changes(w.prefix)
	w.report.write(w.t, w.title, changes)
}

// checkIdle stops all streams and calls, and checks that etcd is then idle and callers own nothing.
func (w *testbed) checkIdle() (found checker.Violations) {
	w.t.Helper()
	for _, name := range w.running(w.calls) {
		w.process(name).Send(member.StopEvents)
	}
	for _, name := range w.runningMembers() {
		w.process(name).Send(member.StopEvents)
	}
	for _, name := range w.running(w.calls) {
		w.calls.await(name+" has released its partitions", func() bool {
			return slices.ContainsFunc(recent(w.calls.reports[name]), func(r member.Report) bool {
				return r.Kind == member.Finished
			})
		})
	}
	w.calls.await(checker.Unclaimed, func() bool { return len(w.calls.shares()) == 0 })
	testkit.Sleep(w.t, 5*time.Second) // The last marks are stored within the default CheckpointInterval.
	// A member may publish the state of a handler half a minute late. Wait only for such changes.
	isFailure := func(c checker.Change) bool { return c.Kind == checker.Failure }
	for deadline := member.Now() + awaitTimeout; ; {
		changes := w.changesWhileIdle()
		if len(changes) == 0 {
			return found
		}
		if len(slices.DeleteFunc(slices.Clone(changes), isFailure)) > 0 || member.Now() > deadline {
			return append(found, checker.Violation{Check: checker.Idle, Text: fmt.Sprintf("within %v: %+v", 2*ttl, changes)})
		}
	}
}

// changesWhileIdle returns the changes in etcd within twice the TTL, after the last checkpoints.
func (w *testbed) changesWhileIdle() []checker.Change {
	w.t.Helper()
	// Members would delete the records of failures when the handlers have worked for a while.
	w.deleteRecords("report/failure/")
	revision := func() int64 {
		now, err := w.client.Get(w.t.Context(), w.prefix)
		require.NoError(w.t, err)
		return now.Header.Revision
	}
	before := revision()
	for last := int64(0); last != before; {
		last = before
		testkit.Sleep(w.t, ttl/2)
		before = revision()
	}
	testkit.Sleep(w.t, 2*ttl)
	ctx, cancel := context.WithTimeout(w.t.Context(), awaitTimeout)
	defer cancel()
	require.NoError(w.t, w.processGroup.etcd.Await(ctx, revision()))
	return w.processGroup.etcd.Since(before)
}

// removeControls removes all controls. No request of an operator has an effect after that.
func (w *testbed) removeControls() {
	w.t.Helper()
	require.EventuallyWithT(w.t, func(t *assert.CollectT) {
		assert.NoError(t, w.try(w.tryRemoveControls))
	}, awaitTimeout, pollInterval)
}

// tryRemoveControls first removes a control that does not exist. After that, delayed requests of operators have no
// effect. It then removes the existing ones.
func (w *testbed) tryRemoveControls(ctx context.Context) error {
	if err := admin.RemoveControl(ctx, w.operator.Store, w.group(), groups.Cordon, "nobody"); err != nil {
		return err
	}
	all, err := admin.ListGroups(ctx, w.operator.Store)
	for _, g := range all {
		if g.Group != w.group() {
			continue
		}
		for kind, of := range map[groups.ControlKind]map[string]groups.Control{
			groups.Cordon: g.Controls.Cordoned, groups.Drain: g.Controls.Drained, groups.Pin: g.Controls.Pinned,
			groups.Pause: g.Controls.Paused,
		} {
			if names := slices.Collect(maps.Keys(of)); len(names) > 0 {
				err = errors.Join(err, admin.RemoveControl(ctx, w.operator.Store, g.Group, kind, names...))
			}
		}
	}
	return err
}

// group returns the members' group.
func (w *testbed) group() tenure.Group {
	w.t.Helper()
	group, err := tenure.ParseGroup(w.config.Group)
	require.NoError(w.t, err)
	return group
}

// deleteRecords deletes records of the group. It retries, because etcd may just have been healed.
func (w *testbed) deleteRecords(from string) {
	w.t.Helper()
	require.Eventually(w.t, func() bool {
		return w.try(func(ctx context.Context) error {
			_, err := w.client.Delete(ctx, w.prefix+from, clientv3.WithPrefix())
			return err
		}) == nil
	}, awaitTimeout, pollInterval)
}

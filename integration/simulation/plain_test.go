package simulation

import (
	"context"
	"slices"
	"time"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/internal/checker"
	testmember "github.com/tenure-go/tenure/integration/internal/member"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// recorded is the workload of plain handlers, or of callers of the store. They are the same as in the tests with real
// processes: they report all that they do, and package checker compares that with etcd's history.
type recorded struct {
	g        *group
	recorder *checker.Recorder
	reports  map[string][]testmember.Report

	earlier *checker.Recording // what was recorded before etcd came back empty, or nil

	poisons   map[string]*fault        // by partition
	handledAt map[string]time.Duration // by partition
	stops     []func()                 // Each ends the input of a member.
}

func newRecorded(g *group) *recorded {
	w := g.w
	r := &recorded{
		g: g, recorder: checker.Record(w.client, "", w.now, func([]checker.Change) {}),
		reports: make(map[string][]testmember.Report), poisons: make(map[string]*fault),
		handledAt: make(map[string]time.Duration),
	}

	w.background.Go(func() {
		<-w.over
		r.recorder.Stop()
	})

	return r
}

// beginHistory begins a second history after a revision of an empty etcd. Package checker relies on rising revisions.
func (r *recorded) beginHistory(revision int64) {
	w := r.g.w
	w.unlocked(r.recorder.Stop)

	r.earlier = new(r.recording())
	r.reports = make(map[string][]testmember.Report)
	r.recorder = checker.RecordFrom(w.client, "", revision, w.now, func([]checker.Change) {})
}

func (r *recorded) addPartition(*partition)                          {}
func (r *recorded) recordChanged(*partition, string, string, string) {}
func (r *recorded) load(*partition)                                  {}
func (r *recorded) checkPeriodically()                               {}
func (r *recorded) isResult(*member, error) bool                     { return false }

func (r *recorded) poison(p *partition, f *fault, _ int) {
	f.until = min(f.until, r.g.w.now()+time.Minute)
	r.poisons[p.id] = f
}

//nolint:ireturn // The interface demands it.
func (r *recorded) newRunner(m *member) (runner, error) {
	g, p, w := r.g, m.process, r.g.w
	config := &testmember.Config{Group: g.id.String(), OwnerID: p.name, Partitions: g.spec.Partitions, TTL: w.leaseTTL()}
	env := &testmember.Env{
		Client: p.client, Logger: m.options.Logger, Now: w.now, Clock: p.clock.read, Seed: w.random.Uint64(),
		Report: func(report testmember.Report) { r.record(m, config.OwnerID, report) },
	}

	if g.spec.Kind == kindCallers {
		return r.newCaller(p, config, env), nil
	}

	config.Stream = testmember.Stream{
		Every: g.spec.Input.Every.or(time.Second), Stagger: 13_700_001, Work: g.spec.Dependency.PerRequest.get(),
	}
	config.ClockRate = p.clock.rate
	config.CheckpointEvery = 3
	config.ReadBackOneIn = 5
	config.NoDrainOneIn = 10

	env.Fail = func(id string, handled int64) error { return r.fail(m, g.partition(id), handled) }
	env.Pause = func() {
		defer w.lock()()
		p.awaitResume()
	}

	handler, err := testmember.NewHandler(config, env)
	if err != nil {
		return nil, err
	}

	r.stops = append(r.stops, handler.StopEvents)

	// A handler without events makes no progress, which would count as a stall.
	m.options.StallLimit = 0
	m.options.OnEvent = handler.OnEvent
	return balancer.New(p.client, g.id, m.list, handler.Handle, &m.options)
}

// caller is a process that calls the store.
type caller struct {
	config *testmember.Config
	env    *testmember.Env
}

func (r *recorded) newCaller(p *process, config *testmember.Config, env *testmember.Env) caller {
	config.OwnerID = p.id
	config.Callers = 2
	config.CallPause = 1500 * time.Millisecond

	commands := make(chan string, 1)
	env.Commands = commands
	r.stops = append(r.stops, func() { commands <- testmember.StopEvents })

	return caller{config, env}
}

func (c caller) Run(ctx context.Context) error { return testmember.RunActor(ctx, c.config, c.env) }
func (c caller) Ready() error                  { return nil }
func (caller) Alive(context.Context) error     { return nil }

func (r *recorded) record(m *member, name string, report testmember.Report) {
	w := r.g.w
	defer w.lock()()

	if m.process.isDead() {
		return
	}

	r.reports[name] = append(r.reports[name], report)
	if report.Kind == testmember.Handled {
		w.tracef("%v handles %s/%d", m, report.Partition, report.Sequence)
		w.result.Calls++
		r.handledAt[report.Partition] = w.now()
		m.mayHaveWorked = true
	}
}

// shortenTrust corrects the reports of a member whose clock has jumped forward. It stops trusting its lease earlier
// than it has stated, and may then revoke it.
func (r *recorded) shortenTrust(name string, by time.Duration) {
	now := r.g.w.now()
	for i, report := range r.reports[name] {
		if report.Trusted > now {
			r.reports[name][i].Trusted = max(now, report.Trusted-by)
		}
	}
}

// fail makes a plain handler fail: on a broken machine, after some progress in a poisoned partition, and at random.
func (r *recorded) fail(m *member, p *partition, handled int64) error {
	w := r.g.w
	defer w.lock()()

	isPoisoned := w.isActive(r.poisons[p.id]) && handled >= 3
	if !m.isBroken() && !isPoisoned && (w.phase != phaseFaults || w.random.IntN(1000) > 0) {
		return nil
	}

	m.failed(p)
	w.happened("failure", p)

	return orPanic([]error{errFault, errPanics}[w.random.IntN(2)])
}

// remaining is 1 until the partition has handled an event since all faults have worn off.
func (r *recorded) remaining(p *partition) (n int, isStuck bool) {
	if r.g.spec.Kind == kindCallers || r.handledAt[p.id] > r.g.w.healedAt+aftermath {
		return 0, false
	}

	return 1, false
}

func (r *recorded) endInput() {
	for _, stop := range r.stops {
		stop()
	}

	if r.g.spec.Kind == kindCallers {
		r.callersLeaveNoOwnership()
	}
}

func (r *recorded) checkHistory() {
	switch {
	case r.g.spec.Kind == kindCallers:
		r.storeIsLinearizable(r.recording())

	case r.earlier == nil:
		r.handlersKeepGuarantees(r.recording())

	default:
		// The loss may come before a partition's first event. The second history begins with checkpoints that no owner has
		// written in it, and lacks the events before them. The rules for a loss check those checkpoints.
		r.handlersKeepGuarantees(*r.earlier, checker.Handled)
		r.handlersKeepGuarantees(r.recording(), r.checksThatLossBreaks()...)
	}
}

// checksThatLossBreaks returns the checks that do not apply to the history of an empty etcd.
func (r *recorded) checksThatLossBreaks() []string {
	checks := []string{checker.Fenced, checker.NothingLost, checker.Linear}

	wasOverruled := func(p *partition) bool { return p.lost != nil && p.lost.wasOverruledAt > 0 }
	if r.g.w.excuses(limitFirstOnEmpty, slices.ContainsFunc(r.g.partitions, wasOverruled)) {
		checks = append(checks, checker.Forward, checker.Acknowledged, checker.Covered, checker.PlannedMoves)
	}

	// Package checker knows of no checkpoint that is deleted.
	wasStartedFirst := func(p *partition) bool { return p.lost != nil && p.lost.wasStartedFirst }
	if r.g.w.excuses(limitFirstOnEmpty, slices.ContainsFunc(r.g.partitions, wasStartedFirst)) {
		checks = append(checks, checker.Continued)
	}

	return checks
}

// recording returns the history of the current etcd.
func (r *recorded) recording() checker.Recording {
	g, w := r.g, r.g.w
	recording := checker.Recording{
		Partitions: harness.Partitions(len(g.partitions)), Reports: r.reports, TTL: w.leaseTTL(),
	}
	recording.Changes, recording.Gaps = r.recorder.Changes(g.prefix)

	if g.spec.Kind == kindCallers {
		return recording
	}

	recording.Revoked = make(map[string][]checker.Interval)
	recording.Left = make(map[string]bool)
	recording.NoSpace = intervalsOf(w.noSpace)
	recording.LeaderResumed = intervalsOf(w.earlyRevocations)
	for _, p := range w.processes {
		recording.Revoked[p.name] = append(recording.Revoked[p.name], intervalsOf(p.revoked)...)
		recording.Left[p.name] = recording.Left[p.name] || (!p.isDead() && p.stoppedAt < w.healedAt)
	}

	// A suspended handler cannot return in time.
	if !w.scenario.has("suspend") {
		recording.Drain = w.drainTimeout() + time.Second
	}

	return recording
}

func intervalsOf(all spans) (intervals []checker.Interval) {
	for _, one := range all {
		intervals = append(intervals, checker.Interval{From: one.from, To: one.to})
	}

	return intervals
}

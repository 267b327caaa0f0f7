package simulation

import (
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/groups"
)

const (
	// tick is how often the rules that take time are checked.
	tick = time.Second

	// aftermath is how long after a fault a process may still lose its lease or its connection.
	aftermath = 13 * time.Second

	// maxBackoff is the longest delay before a retry or a restart.
	maxBackoff = time.Minute
)

// world is a fleet, everything that it depends on, and the model that its calls are compared with.
type world struct {
	// These never change.
	t        *testing.T
	scenario scenario
	options  fleetOptions
	etcd     *etcdsim.Etcd
	empty    etcdsim.Snapshot
	client   *clientv3.Client // without faults
	operator *groups.Store
	began    time.Time
	verbose  int
	end      func(result) // does not return

	background sync.WaitGroup // goroutines that end with the run
	steps      sync.WaitGroup // steps that are not undone yet
	over       chan struct{}  // closed at the end of the run

	// mu guards everything else, including all processes, groups, partitions and events. It is released for each wait.
	mu     sync.Mutex
	random *rand.Rand
	phase  phase
	result result

	processes []*process
	machines  []*process // the latest process of each; may be nil
	groups    []*group
	release   release
	deploying bool
	restoring bool // etcd

	faults     []*fault // of machines
	etcdFaults spans    // that affect all processes
	noSpace    spans
	isSlow     bool  // Other clients use most of etcd's CPU.
	rolledBack spans // by restores of etcd
	outOfSpace int   // steps
	slowness   spans // while requests may be queued up

	elections        spans // in etcd
	earlyRevocations spans // by its former leaders

	// Partitions may move until these times, because of members, controls and etcd, and because of checks.
	unsettledUntil, healthUnsettledUntil time.Duration

	changedAt     time.Duration // when a process last started or ended
	healedAt      time.Duration
	skippedAt     time.Duration // when a consumer has last skipped an event
	stirredUntil  time.Duration // see isQuiet
	outageIsAlone bool          // Nothing else has happened to the fleet since the latest outage began.

	armed *armedStep
	since map[condition]*sighting
	rules map[[1]uintptr]string // by the program counter of their calls

	startsToEnd bool // the process that is being started calls RunToEnd
}

type phase int

const (
	phaseFaults phase = iota
	phaseHealed       // All steps are undone, except those that last forever.
	phaseClosed       // No process starts.
)

// result is the result of a run.
type result struct {
	Violation *violation `json:",omitzero"`
	Calls     int
	Took      time.Duration // in virtual time
	History   uint32        // a checksum of all changes in etcd, with their times

	// By name: the checks of each rule, the uses of each excuse, and the violations of each known failure.
	Armed, Excused, Known tally

	trace string
}

type tally map[string]int

type violation struct {
	Rule, Text string
}

// simulate runs a scenario, and passes the result to end if it violates a rule. Call it in a bubble.
func simulate(t *testing.T, s scenario, verbose int, end func(result)) result {
	t.Helper()

	w := &world{
		t: t, scenario: s, options: s.Options, etcd: etcdsim.New(t, s.Seed), began: time.Now(), verbose: verbose, end: end,
		over: make(chan struct{}), random: rand.New(rand.NewPCG(s.Seed, 1)), since: make(map[condition]*sighting),
		machines: make([]*process, maxMachines), rules: make(map[[1]uintptr]string),
		result: result{Armed: make(tally), Excused: make(tally), Known: make(tally)},
	}
	w.empty = w.etcd.Snapshot()
	w.client = w.etcd.Observer()

	var err error
	w.operator, err = groups.Open(w.client, "", zap.NewNop())
	require.NoError(t, err)
	defer w.operator.Close()

	defer w.background.Wait()
	defer close(w.over)
	defer w.lock()()

	w.setUp()
	w.takeSteps()
	w.converge()
	w.shutDown()

	w.result.Took = w.now()
	return w.result
}

func (w *world) setUp() {
	for i, spec := range w.scenario.Groups {
		w.groups = append(w.groups, w.newGroup(i, spec))
	}

	for machine := range min(w.scenario.Machines, maxMachines) {
		w.start(machine)
	}

	w.every(tick, func() {
		for _, g := range w.groups {
			g.checkPeriodically()
		}

		// A map whose keys have pointers must stay small, see detsched.
		maps.DeleteFunc(w.since, func(_ condition, seen *sighting) bool { return seen.latest < w.now() })
	})
}

// takeSteps starts each step at its time, and returns when all are undone.
func (w *world) takeSteps() {
	for _, s := range w.scenario.Steps {
		w.sleep(s.After.get())
		s = w.awaitMoment(s)
		w.sleep(time.Microsecond)

		w.goStep(func() {
			w.tracef("STEP %s", encode(s))
			w.stir(0)
			actions()[s.Do](w, s)
			w.stir(0)
			w.tracef("DONE %s", encode(s))
		})
	}

	w.unlocked(w.steps.Wait)

	w.tracef("HEALED")
	w.phase = phaseHealed
	w.healedAt = w.now()
}

// converge checks that the fleet does its work and comes to rest, once the faults are over.
func (w *world) converge() {
	w.sleep(aftermath)
	w.workAroundLastingFaults()

	for _, g := range w.groups {
		g.groupsCatchUp()
		g.work.endInput()
	}

	for _, g := range w.groups {
		g.membersBecomeReady()

		// If only a new member lists a partition, the model has just learned where that starts, and so what it owes.
		g.groupsCatchUp()

		g.failuresAreCleared()
		g.membersStayAlive()
	}

	// A partition that stays stuck must keep reporting that, even if each attempt takes a minute.
	if slices.ContainsFunc(w.groups[0].partitions, (*partition).isStuck) {
		w.sleep(4 * w.groups[0].spec.Program.BatchWait.get())
	}

	// The rules about fairness apply only to a fleet that has settled.
	w.eventually(5*time.Minute, w.isSettled)

	for _, g := range w.groups {
		g.idleGroupsWriteNothing()
	}
}

// shutDown stops all processes, and checks what they leave behind. The bubble fails if that is a goroutine.
func (w *world) shutDown() {
	w.phase = phaseClosed
	for _, p := range w.liveProcesses() {
		p.stop()
	}

	for _, p := range w.processes {
		w.wait(p.ended, never)
	}

	w.sleep(w.options.Grace.get() + aftermath)
	for _, g := range w.groups {
		g.noRecordOutlivesItsMember()
		g.work.checkHistory()
	}
}

// armedStep is a step that waits for its moment.
type armedStep struct {
	step  step
	fired chan struct{}
}

// awaitMoment waits for the moment of a step, and aims the step at the partition and the process that were involved.
// Random times would rarely hit the narrow windows that follow a failure or a write.
func (w *world) awaitMoment(s step) step {
	switch s.On {
	case "":
		return s
	case "planner":
		if planner := w.groupOf(s).planner(); planner != nil {
			s.Machine = planner.process.machine
		}

		return s
	}

	armed := &armedStep{step: s, fired: make(chan struct{})}
	w.armed = armed
	w.wait(armed.fired, 20*time.Second)
	w.armed = nil

	return armed.step
}

// happened starts the step that waits for this moment, if any.
func (w *world) happened(moment string, p *partition) { w.happenedTo(moment, p.lastOwner, p) }

// happenedTo is happened for a step that hits another member than the partition's owner. m may be nil.
func (w *world) happenedTo(moment string, m *member, p *partition) {
	if w.armed == nil || w.armed.step.On != moment {
		return
	}

	aimed := &w.armed.step
	aimed.Group = p.group.index
	aimed.Partition = p.index
	if m != nil {
		aimed.Machine = m.process.machine
	}

	close(w.armed.fired)
	w.armed = nil
}

// unsettle records a cause for moves that lasts for some time.
func (w *world) unsettle(length time.Duration) {
	w.unsettledUntil = max(w.unsettledUntil, w.now()+length+w.timeToSettle())
	w.outageIsAlone = false
}

// timeToSettle is how long partitions may move after their last cause: a lease and a grace expire, and calls drain.
func (w *world) timeToSettle() time.Duration {
	return aftermath + w.options.Grace.get() + w.options.RebalanceDelay.get() + w.drainTimeout() + 5*time.Second
}

func (w *world) isSettled() bool { return w.now() > max(w.unsettledUntil, w.healthUnsettledUntil) }

func (w *world) now() time.Duration          { return time.Since(w.began) }
func (w *world) leaseTTL() time.Duration     { return w.options.LeaseTTL.or(10 * time.Second) }
func (w *world) drainTimeout() time.Duration { return w.options.DrainTimeout.or(25 * time.Second) }

func (w *world) checkpointInterval() time.Duration {
	return w.options.CheckpointInterval.or(5 * time.Second)
}

func (w *world) sourceInterval() time.Duration { return w.options.SourceInterval.or(30 * time.Second) }

// requests returns the time that a few requests to etcd take, one after the other.
func (w *world) requests() time.Duration { return 100*time.Millisecond + 8*w.options.Latency.get() }

func (w *world) upTo(limit time.Duration) time.Duration {
	return time.Duration(w.random.Int64N(int64(limit) + 1))
}

func (w *world) lock() (unlock func()) {
	w.mu.Lock()
	return w.mu.Unlock
}

func (w *world) unlocked(f func()) {
	w.mu.Unlock()
	defer w.mu.Lock()

	f()
}

// wait reports whether done was closed within d.
func (w *world) wait(done <-chan struct{}, d time.Duration) bool {
	w.mu.Unlock()
	defer w.mu.Lock()

	select {
	case <-done:
		return true
	case <-time.After(d):
		return false
	}
}

func (w *world) sleep(d time.Duration) { w.wait(nil, d) }

// eventually reports whether a condition holds within a time limit.
func (w *world) eventually(limit time.Duration, holds func() bool) bool {
	for end := w.now() + limit; !holds(); w.sleep(tick) {
		if w.now() > end {
			return false
		}
	}

	return true
}

// goStep runs a step or a part of one concurrently.
func (w *world) goStep(f func()) {
	w.steps.Go(func() {
		defer w.lock()()
		f()
	})
}

// after calls f once, unless the run ends first.
func (w *world) after(d time.Duration, f func()) {
	w.background.Go(func() {
		defer w.lock()()

		if !w.wait(w.over, d) {
			f()
		}
	})
}

// every calls f until the run ends.
func (w *world) every(d time.Duration, f func()) {
	w.background.Go(func() {
		defer w.lock()()

		for !w.wait(w.over, d) {
			f()
		}
	})
}

func (w *world) tracef(format string, args ...any) {
	// Formatting must not depend on whether there is a trace. An error's text may come from a map, and iterating over one
	// draws a random number, which changes all that follows.
	line := fmt.Sprintf(format, args...)
	if w.verbose > 0 {
		fmt.Printf("%10.4f  %s\n", w.now().Seconds(), line)
	}
}

// addToHistory omits the value, because a member's record has the ID of the process.
func (w *world) addToHistory(key string) {
	w.result.History = crc32.Update(w.result.History, crc32.IEEETable, fmt.Append(nil, w.now(), key))
}

// spans is a set of periods.
type spans []struct{ from, to time.Duration }

func (s *spans) add(from, length time.Duration) {
	*s = append(*s, struct{ from, to time.Duration }{from, from + length})
}

func (s *spans) overlap(from, to time.Duration) bool {
	for _, one := range *s {
		if one.from <= to && from <= one.to {
			return true
		}
	}

	return false
}

// filter returns the elements for which keep is true.
func filter[T any](all []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(one T) bool { return !keep(one) })
}

// find returns the first element that matches, or the zero value.
func find[T any](all []T, matches func(T) bool) (zero T) {
	if at := slices.IndexFunc(all, matches); at >= 0 {
		return all[at]
	}

	return zero
}

func count[T any](all []T, counts func(T) bool) (n int) {
	for _, one := range all {
		if counts(one) {
			n++
		}
	}

	return n
}

func isClosed(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}

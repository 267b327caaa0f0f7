package simulation

import (
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/groups"
)

// action takes a step, and returns when it is undone.
type action func(*world, step)

// actions returns everything that can happen in a scenario.
func actions() map[string]action {
	return map[string]action{
		// Calls fail.
		"poison":   (*world).poison,
		"break":    (*world).breakMachines,
		"outage":   (*world).outage,
		"slow key": onLog((*eventLog).publishSlowKey),

		// The fleet changes.
		"join":   func(w *world, s step) { w.start(s.Machine) },
		"stop":   onProcess((*process).stopAndRestart),
		"crash":  onProcess((*process).crashAndRestart),
		"deploy": (*world).deploy,
		"add":    (*world).addPartition,
		"unlist": (*world).unlist,
		"to end": (*world).runToEnd,

		// A process has trouble.
		"cut":        onProcess((*process).cut),
		"suspend":    onProcess((*process).suspend),
		"clock jump": onProcess((*process).jumpClock),
		"block log":  onProcess((*process).blockLog),
		"hang":       onProcess((*process).hang),

		// etcd has trouble, or another client changes it.
		"cut all":       (*world).cutAll,
		"leader":        (*world).moveLeader,
		"compact":       func(w *world, _ step) { w.etcd.Compact() },
		"no space":      (*world).runOutOfSpace,
		"slow etcd":     (*world).slowEtcd,
		"revoke":        (*world).revoke,
		"delete record": (*world).deleteRecord,
		"lose leases":   (*world).loseLeases,
		"restore etcd":  (*world).restoreEtcd,
		"empty etcd":    (*world).emptyEtcd,

		// The broker.
		"outage of broker": (*world).brokerOutage,
		"drop reader":      onLog((*eventLog).dropReader),
		"repeat":           onLog((*eventLog).repeatEvent),
		"burst":            onLog((*eventLog).burst),
		"large":            onLog((*eventLog).publishLarge),
		"compact stream":   onLog((*eventLog).compact),
		"expire":           onLog((*eventLog).expire),
		"truncate":         onLog((*eventLog).truncate),
		"recreate":         onLog((*eventLog).recreate),
		"throttle":         onLog((*eventLog).throttle),
		"upgrade":          onLog((*eventLog).upgrade),

		// The database.
		"restore":        (*world).restore,
		"restore both":   onLog((*eventLog).restoreWithStream),
		"empty database": onLog((*eventLog).useEmptyDatabase),

		// Operators.
		"pause":  control(groups.Pause),
		"pin":    control(groups.Pin),
		"drain":  control(groups.Drain),
		"cordon": control(groups.Cordon),
		"reset":  (*world).reset,
		"retry":  (*world).retry,
		"rewind": (*world).rewind,
		"skip":   onLog((*eventLog).skipByHand),
	}
}

// variantsOf returns the values of [step].How for an action, other than "".
func variantsOf(action string) []string {
	switch action {
	case "poison", "break", "outage":
		return []string{
			"transient", "after", "permanent", "panic", "hang", "deaf", "kill", "unreachable", "no ledger", "undecodable",
		}
	case "deploy":
		return []string{"concurrency", "batch", "skip", "bounds"}
	case "cut", "cut all":
		return []string{"requests", "responses", "refused", "reset", "slow", "watches"}
	case "unlist":
		return []string{"all", "replace"}
	case "restore etcd":
		return []string{"twice", "hasty"}
	case "empty etcd":
		return []string{"crash", "late", "replace", "overtake"}
	case "truncate":
		return []string{"after outage", "with owner"}
	case "reset":
		return []string{"reapply", "offset"}
	}

	return nil
}

func (w *world) groupOf(s step) *group { return w.groups[s.Group%len(w.groups)] }

func (w *world) partitionOf(s step) *partition {
	all := w.groupOf(s).partitions
	return all[s.Partition%len(all)]
}

func onProcess(do func(*process, step)) action {
	return func(w *world, s step) {
		if p := w.machines[s.Machine]; p != nil {
			do(p, s)
		}
	}
}

func onLog(do func(*eventLog, step)) action {
	return func(w *world, s step) {
		if l := w.partitionOf(s).log; l != nil {
			do(l, s)
		}
	}
}

// await returns when a fault has ended, or immediately if it never does.
func (w *world) await(f *fault) {
	if !f.isLasting() {
		w.sleep(f.until - w.now())
	}
}

// poison makes some events or a part fail, wherever they are handled.
func (w *world) poison(s step) {
	p, f := w.partitionOf(s), w.newFault(s)
	p.group.work.poison(p, f, s.N)
	w.await(f)
}

// breakMachines makes everything fail on one machine or, as if a zone were down, on up to three.
func (w *world) breakMachines(s step) {
	w.outageIsAlone = false

	f := w.newFault(s)
	for i := range max(s.N-3, 1) {
		one := *f
		one.machine = (s.Machine + i) % maxMachines
		w.faults = append(w.faults, &one)
	}

	w.await(f)
}

// maxSkew is how much later than another a member may notice an outage, without causing moves.
const maxSkew = 15 * time.Second

// outage makes everything fail on all machines. If it is long, each notices its start and its end at its own time.
func (w *world) outage(s step) {
	isHealthy := !slices.ContainsFunc(w.liveProcesses(), func(p *process) bool {
		return w.hasFaultSince(p.machine, w.now()-timeToRecover)
	})

	// A check also fails if its process is suspended during the call.
	for _, g := range w.groups {
		isHealthy = isHealthy && !slices.ContainsFunc(g.members, func(m *member) bool { return m.health() != groups.Healthy })
	}

	w.outageIsAlone = w.outageIsAlone || (w.isSettled() && isHealthy)

	// Each member must fail at least one check.
	var skew time.Duration
	if s.For.get() >= maxSkew+10*time.Second && s.N%2 == 1 {
		skew = maxSkew
	}

	s.For = min(s.For, 150*second)
	for machine := range w.machines {
		f := w.newFault(s)
		f.machine = machine
		f.from += w.upTo(skew)
		f.until += w.upTo(skew)
		w.faults = append(w.faults, f)
	}

	w.sleep(s.For.get() + skew)
}

func (w *world) brokerOutage(s step) {
	s.How = string(failUnreachable)
	w.outage(s)
}

func (p *process) stopAndRestart(s step) {
	p.stop()
	p.w.wait(p.ended, time.Minute)
	p.restartAfter(s.For)
}

func (p *process) crashAndRestart(s step) {
	p.crash()
	p.restartAfter(s.For)
}

func (p *process) restartAfter(d duration) {
	if d != forever {
		p.w.sleep(d.get())
		p.w.start(p.machine)
	}
}

// deploy replaces all processes with a release that may have other options, and later rolls that back.
func (w *world) deploy(s step) {
	if w.deploying {
		return
	}

	w.deploying = true
	defer func() { w.deploying = false }()

	previous := w.release
	w.rollOut(append(slices.Clone(previous), s.How), s)

	if s.For != forever {
		w.sleep(s.For.get())
		w.rollOut(previous, s)
	}
}

func (w *world) rollOut(next release, s step) {
	w.release = next

	for _, old := range w.liveProcesses() {
		// A Deployment starts the new pod first, and a StatefulSet afterwards.
		if !w.hasStableNames() && old.isLive() {
			w.machines[old.machine] = nil
			w.start(old.machine)
			w.sleep(2 * time.Second)
		}

		old.stop()
		w.wait(old.ended, time.Minute)
		w.start(old.machine)
		w.sleep(time.Duration(s.N) * time.Second)
	}
}

func (w *world) addPartition(s step) {
	if g := w.groupOf(s); g.spec.Kind != kindCallers {
		g.addPartition()
		w.listsChanged()
		w.sleep(w.sourceInterval())
	}
}

// listsChanged gives members the time to call their sources. An empty list counts only the second time. If the
// lists then differ, the planner waits for two more intervals before it balances.
func (w *world) listsChanged() {
	w.unsettle(4 * w.sourceInterval())
	w.stir(2 * w.sourceInterval())
}

// unlist drops some partitions from the list of one machine or of all. With an N of 6, it drops all partitions.
func (w *world) unlist(s step) {
	p, g := w.partitionOf(s), w.groupOf(s)
	if g.spec.Kind != kindConsumer {
		return
	}

	if s.How == "replace" {
		w.replacePartitions(g, 1+s.N%3)
		return
	}

	o := &omission{machine: s.Machine, from: p.index, to: p.index + 1 + s.N}
	if s.N == 6 {
		o.from = 0
		o.to = len(g.partitions)
	}

	if s.How == "all" {
		o.machine = allMachines
	}

	g.omissions = append(g.omissions, o)
	w.listsChanged()

	if s.For != forever {
		w.sleep(s.For.get())
		g.omissions = filter(g.omissions, func(other *omission) bool { return other != o })
		w.listsChanged()
	}

	w.sleep(2 * w.sourceInterval())
}

// replacePartitions is a source whose partitions come and go: in each interval, a new one replaces the oldest.
func (w *world) replacePartitions(g *group, count int) {
	for range count {
		if oldest := find(g.partitions, (*partition).isListed); oldest != nil {
			g.omissions = append(g.omissions, &omission{machine: allMachines, from: oldest.index, to: oldest.index + 1})
		}

		g.addPartition()
		w.listsChanged()
		w.sleep(w.sourceInterval())
	}

	w.sleep(w.sourceInterval())
}

// hang blocks the loops of the process's members, from their next event on.
func (p *process) hang(s step) {
	p.hangsUntil = max(p.hangsUntil, p.w.now()+s.For.get())

	// A fleet at rest has no events. A newcomer causes some.
	if free := slices.Index(p.w.machines, nil); free >= 0 && s.N%2 == 1 {
		p.w.start(free)
	}

	p.w.sleep(s.For.get())
}

// cut disturbs the connection to etcd.
func (p *process) cut(s step) {
	// Callers of the store rely on their watches.
	if p.isDead() || (s.How == "watches" && p.w.scenario.hasGroup(kindCallers)) {
		return
	}

	p.disturb(s.For.get())

	switch s.How {
	case "requests":
		p.link.Cut(etcdsim.ToServer)
	case "responses":
		p.link.Cut(etcdsim.ToClient)
	case "refused":
		p.link.Refuse()
	case "reset":
		p.link.Reset()
	case "slow":
		p.link.Delay(p.w.upTo(p.w.leaseTTL() / 3))
	case "watches":
		p.link.SilenceWatches()
	default:
		p.link.Cut(etcdsim.ToServer)
		p.link.Cut(etcdsim.ToClient)
	}

	p.cuts++
	p.w.sleep(s.For.get())
	p.cuts--

	if p.cuts == 0 && !p.isDead() {
		p.link.Heal()
		p.link.Delay(p.w.options.Latency.get())
	}
}

func (w *world) cutAll(s step) {
	for _, p := range w.liveProcesses() {
		w.goStep(func() { p.cut(s) })
	}
}

// suspend is SIGSTOP, as far as a bubble allows. Nothing is sent or received, no callback returns, and the process's
// clock stands still. Its timers do fire, but find that no time has passed. Afterwards the clock is ahead of them.
func (p *process) suspend(s step) {
	if p.resumed != nil {
		return
	}

	resumed := make(chan struct{})
	p.resumed = resumed
	p.clock.stopAt(time.Now())
	p.suspended.add(p.w.now(), s.For.get())

	p.cut(step{For: s.For})

	p.clock.stopAt(time.Time{})
	p.resumed = nil
	close(resumed)
}

// jumpClock sets the clock that measures trust forward.
func (p *process) jumpClock(s step) {
	p.disturb(0)
	p.clock.jump(s.For.get())

	for _, m := range p.members {
		if r, isRecorded := m.group.work.(*recorded); isRecorded {
			r.shortenTrust(p.name, time.Duration(float64(s.For.get())/p.clock.rate))
		}
	}
}

// blockLog blocks the process's log, like a pipe that is not being read. That excuses only one delay of 250 ms.
func (p *process) blockLog(s step) {
	p.hasBlockedLog = true
	p.log.Block(!isClosed(p.ended))
	p.w.sleep(s.For.get())
	p.log.Block(false)
}

// disturbAll records that etcd may fail all processes for some time.
func (w *world) disturbAll(length time.Duration) {
	w.etcdFaults.add(w.now(), length+aftermath)
	w.unsettle(length + aftermath)
}

func (w *world) runOutOfSpace(s step) {
	w.disturbAll(s.For.get())
	w.noSpace.add(w.now(), s.For.get())

	w.outOfSpace++
	w.etcd.SetNoSpace(true)
	w.sleep(s.For.get())
	w.outOfSpace--
	w.etcd.SetNoSpace(w.outOfSpace > 0)
}

// slowEtcd leaves the fleet so little of etcd's CPU that a write takes 5 to 200 ms of it. Requests then queue up, and
// are applied long after their callers have given up.
func (w *world) slowEtcd(s step) {
	if w.isSlow {
		return
	}

	w.isSlow = true
	defer func() { w.isSlow = false }()

	w.disturbAll(s.For.get())
	w.slowness.add(w.now(), s.For.get()+aftermath)
	w.etcd.SetCapacity(etcdsim.Capacity{CPUs: 0.05 / float64(1+s.N*s.N), Sync: w.upTo(300 * time.Millisecond)})
	w.sleep(s.For.get())
	w.etcd.SetCapacity(etcdsim.Capacity{CPUs: 4})
}

// surprise records that another client takes the partitions of the processes with a name.
func (w *world) surprise(name string, unnoticed time.Duration) {
	for _, p := range w.processes {
		if p.name == name {
			p.disturb(unnoticed)
			p.unaware.add(w.now(), unnoticed+aftermath)
			p.revoked.add(w.now(), 3*time.Second) // Its request may wait for an election.
		}
	}
}

// revoke revokes a member's lease.
func (w *world) revoke(s step) {
	if p := w.machines[s.Machine]; p != nil {
		w.surprise(p.name, 0)
		w.etcd.Revoke(w.etcd.LeaseOf(w.groupOf(s).prefix + "member/" + p.name))
	}
}

// auditInterval is how often a member compares its partitions with the keys on its lease.
const auditInterval = time.Minute

// deleteRecord deletes an ownership or its owner's member record, as a careless operator might.
func (w *world) deleteRecord(s step) {
	p := w.partitionOf(s)
	if p.owner == nil || !w.reachesEtcd(w.now()) {
		return
	}

	key := "ownership/" + p.id
	if s.N%2 == 1 {
		key = "member/" + p.owner.process.name
	}

	// The partition may change hands before the request arrives. Its owner is not told, and finds out by itself.
	for _, each := range w.processes {
		w.surprise(each.name, auditInterval)
	}

	w.unlocked(func() {
		_, err := w.client.Delete(w.t.Context(), p.group.prefix+key)
		require.NoError(w.t, err)
	})
}

// loseLeases detaches a group's records from their leases, as when it is copied from another etcd. An ownership without
// a lease would be the same as none.
func (w *world) loseLeases(s step) {
	g := w.groupOf(s)
	if !g.hasOnlyMembers() {
		return
	}

	w.unlocked(func() {
		found, err := w.client.Get(w.t.Context(), g.prefix, clientv3.WithPrefix())
		require.NoError(w.t, err)

		var copies []clientv3.Op
		for _, kv := range found.Kvs {
			switch key := string(kv.Key); {
			case kv.Lease == 0:
			case strings.HasPrefix(key, g.prefix+"ownership/"):
				copies = append(copies, clientv3.OpDelete(key))
			default:
				copies = append(copies, clientv3.OpPut(key, string(kv.Value)))
			}
		}

		w.mu.Lock()
		w.disturbAll(0)
		for _, p := range w.processes {
			w.surprise(p.name, auditInterval)
		}

		w.mu.Unlock()

		if _, err = w.client.Txn(w.t.Context()).Then(copies...).Commit(); !errors.Is(err, rpctypes.ErrNoSpace) {
			require.NoError(w.t, err)
		}
	})
}

// permitsRestoreOfEtcd reports whether the model can follow that. It cannot take back what operators have done, or the
// history of jobs and plain handlers.
func (s scenario) permitsRestoreOfEtcd() bool {
	return !s.hasGroup(kindJob) && !s.hasGroup(kindPlain) && !s.hasGroup(kindCallers) &&
		!s.has("pause", "pin", "drain", "cordon", "reset", "retry", "skip", "rewind", "lose leases", "delete record",
			"repeat", "expire", "truncate", "recreate", "restore", "restore both", "empty database", "compact", "leader",
			"slow etcd")
}

// restoreEtcd takes a backup of etcd, and later restores it.
func (w *world) restoreEtcd(s step) {
	if !w.scenario.permitsRestoreOfEtcd() || w.restoring {
		return
	}

	w.restoring = true
	defer func() { w.restoring = false }()

	// Members take a backup without their group for a loss, which the model follows only in emptyEtcd.
	lacksGroup := func(g *group) bool { return (g.hasOnlyMembers() || g.spec.Mixed) && g.records["control/kind"] == "" }
	if !w.eventually(time.Minute, func() bool { return !slices.ContainsFunc(w.groups, lacksGroup) }) {
		return
	}

	takenAt := w.now()
	backup := w.etcd.Snapshot()
	w.sleep(s.For.get())

	switch s.How {
	case "hasty":
		w.restoreHastily(backup, takenAt)
	case "twice":
		w.restoreAsDocumented(backup, takenAt)
		w.restoreAsDocumented(backup, takenAt)
	default:
		w.restoreAsDocumented(backup, takenAt)
	}
}

// restoreAsDocumented keeps etcd down for a TTL. No process has an excuse for a handler that is still running then.
func (w *world) restoreAsDocumented(backup etcdsim.Snapshot, takenAt time.Duration) {
	w.disturbAll(w.leaseTTL() + auditInterval)
	w.etcd.Stop()
	w.sleep(w.leaseTTL())

	w.rollBack(backup, takenAt)
	w.etcd.Start()
	w.sleep(auditInterval)
}

// restoreHastily omits the wait that G2 requires. The fleet must still notice the restore, and recover.
func (w *world) restoreHastily(backup etcdsim.Snapshot, takenAt time.Duration) {
	w.disturbAll(auditInterval)
	w.rollBack(backup, takenAt)

	for _, p := range w.processes {
		w.surprise(p.name, auditInterval)
		if !p.isDead() {
			p.link.Reset()
		}
	}

	w.sleep(auditInterval)
}

// rollBack returns etcd and the model to a backup.
func (w *world) rollBack(backup etcdsim.Snapshot, takenAt time.Duration) {
	w.rolledBack.add(takenAt, w.now()-takenAt)
	w.etcd.Restore(backup)

	for _, g := range w.groups {
		kvs, revision := w.etcd.List(g.prefix)
		g.stopWatching()
		g.load(kvs)
		g.watch(revision + 1)
	}
}

// restore restores a backup of a ledger that is as old as the step is long.
func (w *world) restore(s step) {
	switch p := w.partitionOf(s); {
	case !p.group.spec.Program.hasLedger():
	case p.log != nil:
		p.log.restore(s.For.get())
	case p.part != nil:
		p.part.restore(s.For.get())
	}
}

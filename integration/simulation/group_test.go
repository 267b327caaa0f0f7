package simulation

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// group is a consumer group: its members, its partitions and its records in etcd.
type group struct {
	w      *world
	index  int
	spec   groupSpec
	id     tenure.Group
	prefix string
	work   workload

	members    []*member // including former ones
	partitions []*partition

	// A copy of etcd, without the prefix, and its decoded parts by owner ID.
	records  map[string]string
	stated   map[string]groups.MemberRecord
	assigned map[string][]string

	writtenAt  time.Duration
	written    string // the latest key
	reassigned int    // times since the planner's input has changed
}

// workload is a kind of program, and the model of its work.
type workload interface {
	newRunner(m *member) (runner, error)

	// addPartition adds the model of a new partition.
	addPartition(p *partition)

	// poison makes calls of a partition fail. n is an amount.
	poison(p *partition, f *fault, n int)

	// recordChanged is called with each change of a record that is named after a partition. An absent value is "".
	recordChanged(p *partition, key, before, after string)

	// isResult reports whether Run has returned because the work has ended.
	isResult(m *member, err error) bool

	checkPeriodically()

	// remaining returns how much work is left that the partition must still do, and whether it has more that a lasting
	// fault prevents.
	remaining(p *partition) (n int, isStuck bool)

	// endInput is called once no work remains.
	endInput()

	// checkHistory is called after all processes have ended.
	checkHistory()
}

// partition is what all kinds of groups know about a partition.
type partition struct {
	group *group
	index int
	id    string

	// Its ownership, according to etcd.
	owner, lastOwner *member
	token            int64
	claimedAt        time.Duration
	failedAt         time.Duration // the first failure since then, or 0

	abortedAt time.Duration // when a call that ignores its deadline has last ended its run, or will; or 0
	handover  *handover     // the latest one, or nil

	fence     int64 // Its destination rejects calls with a lower token.
	takenAway spans // by an operator
	editedAt  int64 // the revision of the snapshot from which an operator has last changed its checkpoint
	calls     []*call

	// One of these is set, or none.
	log  *eventLog
	part *part
}

func (p *partition) String() string { return p.group.id.Stream + "/" + p.id }

func (w *world) newGroup(index int, spec groupSpec) *group {
	g := &group{
		w: w, index: index, spec: spec, id: tenure.NewGroup(fmt.Sprint("s", index), "g"),
		records: make(map[string]string), stated: make(map[string]groups.MemberRecord),
		assigned: make(map[string][]string),
	}
	g.prefix = "/tenure/v1/" + g.id.String() + "/"

	switch spec.Kind {
	case kindConsumer:
		g.work = newConsumers(g)
	case kindJob:
		g.work = &jobs{g: g}
	case kindPlain, kindCallers:
		g.work = newRecorded(g)
	}

	for range spec.Partitions {
		g.addPartition()
	}

	ctx, cancel := context.WithCancel(context.Background())
	w.background.Go(func() {
		<-w.over
		cancel()
	})
	w.background.Go(func() {
		for response := range w.client.Watch(ctx, g.prefix, clientv3.WithPrefix(), clientv3.WithRev(1)) {
			g.follow(response.Events)
		}
	})

	return g
}

func (g *group) addPartition() {
	p := &partition{group: g, index: len(g.partitions), id: strconv.Itoa(len(g.partitions))}
	g.partitions = append(g.partitions, p)
	g.work.addPartition(p)
}

// partition returns nil if there is none with the ID.
func (g *group) partition(id string) *partition {
	index, err := strconv.Atoi(id)
	if err != nil || index >= len(g.partitions) {
		return nil
	}

	return g.partitions[index]
}

// list is the member's source.
func (m *member) list(context.Context) (ids []string, _ error) {
	defer m.process.w.lock()()

	for _, p := range filter(m.group.partitions, m.lists) {
		ids = append(ids, p.id)
	}

	return ids, nil
}

func (m *member) lists(p *partition) bool {
	isOmitted := m.group.spec.Unlisted && m.process.machine == 0 && p.index == 0
	return !isOmitted || len(m.group.partitions) == 1
}

// follow copies changes in etcd, and checks them. All records of a transaction are copied first.
func (g *group) follow(events []*clientv3.Event) {
	w := g.w
	defer w.lock()()

	before := make([]string, len(events))
	for i, e := range events {
		key, value := strings.TrimPrefix(string(e.Kv.Key), g.prefix), string(e.Kv.Value)
		w.tracef("    etcd %s/%s %s", g.id.Stream, key, cmp.Or(value, "deleted"))
		w.addToHistory(g.prefix + key)

		before[i] = g.records[key]
		g.records[key] = value

		// All readers ignore the copy of a failure that has no lease. The planner may never learn of it.
		isIgnored := strings.HasPrefix(key, "report/failure/") && e.Kv.Lease == 0
		if value == "" || isIgnored {
			delete(g.records, key)
		}

		g.written = key
		g.writtenAt = w.now()
	}

	for i, e := range events {
		if g.spec.Kind != kindCallers {
			g.recordChanged(e.Kv, before[i])
		}
	}
}

func (g *group) recordChanged(kv *mvccpb.KeyValue, before string) {
	key, after := strings.TrimPrefix(string(kv.Key), g.prefix), string(kv.Value)
	kind, name, _ := strings.Cut(key, "/")
	g.checkErrorsStayPrivate(key, after)

	switch kind {
	case "member":
		g.memberChanged(name, after)
	case "assignment":
		g.assignmentChanged(name, decode[groups.Assignment](after).Partitions)
	case "ownership":
		g.partition(name).ownerChanged(kv)
	case "control":
		if !strings.HasPrefix(name, "attempts/") {
			g.w.unsettle(0)
		}
	}

	if slices.Contains([]string{"member", "control", "grace", "planner"}, kind) {
		g.reassigned = 0
	}

	for _, prefix := range []string{
		"ownership/", "checkpoint/", "report/failure/", "skipped/", "control/pause/", "control/finished/",
		"control/attempts/",
	} {
		rest, isOfKind := strings.CutPrefix(key, prefix)
		id, _, _ := strings.Cut(rest, "/")
		if p := g.partition(id); isOfKind && p != nil {
			g.work.recordChanged(p, key, before, after)
			g.w.happened(prefix, p)
		}
	}
}

// decode returns the zero value for an absent record.
func decode[R any](value string) R {
	decoded, _ := record.Decode[R]([]byte(value))
	return decoded
}

func (g *group) memberChanged(name, value string) {
	w := g.w
	before := g.stated[name]
	after := decode[groups.MemberRecord](value)

	g.stated[name] = after
	if value == "" {
		delete(g.stated, name)
	}

	switch {
	case before.ProgramVersion != after.ProgramVersion:
		w.fleetChanged()
		if value != "" {
			g.named(name).joinedAt = w.now()
		}
	case before.Health != after.Health && !w.outageIsAlone:
		w.healthUnsettledUntil = w.now() + w.drainTimeout() + 5*time.Second
	}

	if value != "" {
		g.named(name).membersCheckBeforeJoining()
		g.membersStateKind()
	}
}

func (g *group) assignmentChanged(name string, partitions []string) {
	before := g.assigned[name]
	g.assigned[name] = partitions
	if slices.Equal(before, partitions) {
		return
	}

	g.reassigned++
	g.plansDoNotFlap()

	for _, id := range before {
		if !slices.Contains(partitions, id) {
			g.partition(id).movesHaveCause(name)
			g.partition(id).runningPartsStay(name)
		}
	}
}

func (p *partition) ownerChanged(kv *mvccpb.KeyValue) {
	ownership, _, _ := record.DecodeOwnership(kv.Value)

	w, next := p.group.w, p.nextOwner()
	p.owner = p.group.named(ownership.OwnerID)
	p.token = kv.ModRevision
	p.claimedAt = w.now()
	p.failedAt = 0

	if l := p.log; l != nil {
		l.wasBlocked = l.checkpoint.State.Blocked
	}

	switch {
	case p.owner != nil:
		if h := p.handover; h != nil {
			h.took = min(h.took, w.now()-h.releasedAt)
		}

		p.lastOwner = p.owner
		p.callsEndBeforeTakeover()
		p.unlistedPartitionsAreNotClaimed()

	case next != nil:
		h := &handover{to: next, releasedAt: w.now(), took: tick, wasAwaited: p.isAwaited()}
		p.handover = h
		w.after(tick, func() { p.handoversAreFast(h) })
	}
}

// handover is the release of a partition that another member is waiting for.
type handover struct {
	to               *member
	releasedAt, took time.Duration
	wasAwaited       bool
}

// nextOwner returns the member that waits for the owner to release the partition, or nil.
func (p *partition) nextOwner() *member {
	for _, m := range p.group.members {
		if m != p.owner && m.isPresent() && slices.Contains(p.group.assigned[m.process.name], p.id) {
			return m
		}
	}

	return nil
}

// named returns the member that an owner ID stands for, or nil. Of processes with the same name, that is the one with
// the member record, and otherwise the latest.
func (g *group) named(name string) (found *member) {
	for _, m := range g.members {
		if m.process.name == name && (found == nil || !found.hasRecord()) {
			found = m
		}
	}

	return found
}

func (m *member) hasRecord() bool {
	return m.group.stated[m.process.name].ProgramVersion == m.process.id
}

func (g *group) planner() *member {
	return g.named(decode[groups.PlannerRecord](g.records["planner/current"]).OwnerID)
}

func (g *group) liveMembers() []*member { return filter(g.members, (*member).isLive) }

// keys returns the keys with one of the prefixes, in order.
func (g *group) keys(prefixes ...string) []string {
	found := filter(slices.Collect(maps.Keys(g.records)), func(key string) bool {
		return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(key, prefix) })
	})

	slices.Sort(found)
	return found
}

func (g *group) hasControl(kind groups.ControlKind, name string) bool {
	return g.records["control/"+string(kind)+"/"+name] != ""
}

func (p *partition) isPaused() bool   { return p.group.hasControl(groups.Pause, p.id) }
func (p *partition) isFinished() bool { return p.group.hasControl(groups.Finished, p.id) }

// condition returns what the partition's owner reports about its failures.
func (p *partition) condition() groups.Failure {
	return decode[groups.Failure](p.group.records["report/failure/"+p.id])
}

// isOwnedBy reports whether m owns the partition, and works on it.
func (p *partition) isOwnedBy(m *member) bool { return m != nil && p.owner == m && m.isLive() }

// isUndisturbed reports whether the partition has an owner that can work on it.
func (p *partition) isUndisturbed() bool {
	w := p.group.w
	return p.isOwnedBy(p.owner) && !p.isPaused() && !p.owner.isBroken() && w.reachesEtcd(w.now()) &&
		slices.Contains(p.group.assigned[p.owner.process.name], p.id)
}

// share returns the number of partitions that are assigned to the member.
func (m *member) share() int { return len(m.group.assigned[m.process.name]) }

func (m *member) owned() []*partition {
	return filter(m.group.partitions, func(p *partition) bool { return p.owner == m })
}

func (m *member) hasCall() bool {
	return slices.ContainsFunc(m.group.partitions, m.hasCallIn)
}

func (m *member) hasCallIn(p *partition) bool {
	return slices.ContainsFunc(p.calls, func(c *call) bool { return c.by == m })
}

func (m *member) hasRoom() bool { return m.options.Capacity == 0 || m.share() < m.options.Capacity }

// isBroken reports whether calls fail on the member's machine, even if they do on all.
func (m *member) isBroken() bool {
	return m.process.w.faultOn(m.process.machine, func(failure) bool { return true }) != nil
}

// isPresent reports whether the member has joined, and is not leaving.
func (m *member) isPresent() bool { return m.hasRecord() && m.isLive() }

// isEligible reports whether the member counts for the median of the members' health.
func (m *member) isEligible() bool {
	g, name := m.group, m.process.name
	return m.isPresent() && !g.hasControl(groups.Cordon, name) && !g.hasControl(groups.Drain, name)
}

// accepts reports whether nothing but its capacity keeps partitions from the member.
func (m *member) accepts() bool { return m.isEligible() && m.health() == groups.Healthy }

func (m *member) health() groups.Health { return m.group.stated[m.process.name].Health }

// couldTake reports whether the member could take over the partition.
func (m *member) couldTake(p *partition) bool {
	return m.accepts() && m.hasRoom() && m.lists(p) && !m.hasCallIn(p)
}

// hasTaker reports whether the planner has a member to give the partition to, and no reason not to.
func (p *partition) hasTaker() bool {
	g := p.group
	isReserved := slices.ContainsFunc(g.keys("grace/"), func(key string) bool {
		m := g.named(strings.TrimPrefix(key, "grace/"))
		return !m.isPresent()
	})

	return !isReserved && !p.isPaused() && !p.isFinished() && !g.hasControl(groups.Pin, p.id) &&
		slices.ContainsFunc(g.members, func(m *member) bool { return m.couldTake(p) })
}

// balancesByCount reports whether the number of partitions decides what is fair.
func (g *group) balancesByCount() bool {
	return g.spec.Kind == kindPlain || (g.spec.Kind == kindConsumer && !g.spec.Program.Dense)
}

// isUnconstrained reports whether any partition can go to any member.
func (g *group) isUnconstrained() bool { return !g.spec.Unlisted && len(g.keys("control/pin/")) == 0 }

// String describes the members' partitions, and the records of controls and failures.
func (g *group) String() string {
	var members []string
	for _, m := range g.liveMembers() {
		text := fmt.Sprintf("%v has %v of %v", m, m.owned(), g.assigned[m.process.name])
		if m.isBroken() {
			text += ", is broken"
		}

		if m.health() != groups.Healthy {
			text += ", is " + string(m.health())
		}

		members = append(members, text)
	}

	return fmt.Sprintf("%s: %s; records: %v", g.id.Stream, strings.Join(members, "; "),
		g.keys("report/failure/", "control/pause/", "control/pin/", "control/drain/", "control/cordon/", "control/attempts/"))
}

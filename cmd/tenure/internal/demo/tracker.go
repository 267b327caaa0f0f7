package demo

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

const (
	prefix      = "/tenure/v1"
	group       = "local/demo/readers"
	groupPrefix = prefix + "/" + group + "/"

	// partitions is the number of partitions. Two, three and four members can share them equally.
	partitions = 12

	// waitTimeout is how long await waits. It is reached only if something is wrong.
	waitTimeout = 30 * time.Second
)

// tracker records what happens in the demo, for the checks. Callers must hold the mutex, unless a method's comment
// states that it locks it.
type tracker struct {
	ctx   context.Context
	fail  context.CancelCauseFunc // ends the demo
	began time.Time
	log   io.Writer

	mu         sync.Mutex
	changed    chan struct{} // closed and replaced at each update
	phases     []*phase
	current    int // index of the current phase
	partitions map[string]*partition
	members    map[string]*consumerProcess // running members

	claims map[start]bool // where members may start, according to their claims
	starts []start        // where members started

	delayed  string          // the member whose checkpoints are held back before they reach etcd
	late     map[string]bool // checkpoints that were held back, by write_id
	accepted int             // checkpoints that etcd should have rejected
	problems []string
}

// phase is one change of the group, and its effects.
type phase struct {
	what   string // a short sentence, such as "dave joins"
	change func()
	owners string // who shares the partitions after the change, separated by spaces, or "" for no member

	// planned means that the change must not repeat events. The other changes are crashes.
	planned bool

	// mustMove is the number of partitions that must move: the share of the member that joins or leaves. It is 0 if any
	// number is acceptable, because the result depends on which process starts first.
	mustMove int

	began    time.Time     // when the change was made
	duration time.Duration // until the members shared the partitions equally
	moved    int           // partitions
	unowned  time.Duration // the longest time that one of them had no owner
	repeated int           // events
}

// partition is the state of a partition.
type partition struct {
	events  []int // for each event, the latest phase of a span with it, or unprinted
	printed int   // number of events that have been printed

	owner            string // "" if it is unowned
	previousOwner    string
	released         time.Time // when previousOwner lost or released it
	releasedRevision int64
	nextEvent        int // the event after the checkpoint
}

const unprinted = -1

// start is the event at which a member starts reading a partition.
type start struct {
	member, partition string
	event             int
}

// consumerProcess is a process of "tenure consume".
type consumerProcess struct {
	process      *exec.Cmd
	spans        map[string]span // the latest span of each partition
	expectedExit string          // the expected exit status, or "" if the process must keep running
}

// span is a sequence of a partition's events that a member prints without a gap.
type span struct {
	next  int // the event that would continue the span
	phase int // the phase in which the span started
}

func newTracker(phases []*phase, log io.Writer) *tracker {
	t := &tracker{
		began:      time.Now(),
		log:        log,
		changed:    make(chan struct{}),
		phases:     phases,
		partitions: make(map[string]*partition),
		members:    make(map[string]*consumerProcess),
		claims:     make(map[start]bool),
		late:       make(map[string]bool),
	}

	for p := range partitions {
		t.partitions[fmt.Sprintf("%02d", p)] = new(partition)
	}

	return t
}

// update locks the mutex, calls change, and wakes the callers of await.
func (t *tracker) update(change func()) {
	t.mu.Lock()
	defer t.mu.Unlock()

	change()

	close(t.changed)
	t.changed = make(chan struct{})
}

// await locks the mutex, and waits until the condition holds. It checks the condition after each update. It also
// returns when the demo ends. After waitTimeout it ends the demo with an error.
func (t *tracker) await(condition string, holds func() bool) {
	timeout := time.After(waitTimeout)
	for t.ctx.Err() == nil {
		// Read both under one lock. If an update came between them, we would wait on the new channel and miss it.
		t.mu.Lock()
		ok := holds()
		changed := t.changed
		t.mu.Unlock()

		if ok {
			return
		}

		select {
		case <-changed:
		case <-t.ctx.Done():
		case <-timeout:
			t.fail(fmt.Errorf("timed out after %v, waiting until %s", waitTimeout, condition))
		}
	}
}

// isShared reports whether the current phase's owners have equal shares and no member is still exiting.
func (t *tracker) isShared() bool {
	for _, m := range t.members {
		if m.expectedExit != "" {
			return false
		}
	}

	shares := make(map[string]int)
	for _, p := range t.partitions {
		shares[p.owner]++
	}

	// Without owners, this yields the single name "", so all partitions must be unowned.
	owners := strings.Split(t.phases[t.current].owners, " ")
	equalShare := partitions / len(owners)

	return !slices.ContainsFunc(owners, func(name string) bool { return shares[name] != equalShare })
}

// awaitPrinted locks the mutex, and waits until all events that have been appended by now are printed.
func (t *tracker) awaitPrinted() {
	appended := make(map[*partition]int)
	t.update(func() {
		for _, p := range t.partitions {
			appended[p] = len(p.events)
		}
	})

	t.await("all events are printed", func() bool {
		for p, events := range appended {
			if p.printed < events {
				return false
			}
		}

		return true
	})
}

// logf prints a line, unless the demo has ended. It must fit into 80 columns.
func (t *tracker) logf(format string, values ...any) {
	if t.ctx.Err() == nil {
		line := fmt.Sprintf(format, values...)
		if _, err := fmt.Fprintf(t.log, "%5.1f s  %s\n", time.Since(t.began).Seconds(), line); err != nil {
			t.fail(fmt.Errorf("print: %w", err))
		}
	}
}

// title locks the mutex, and returns the title of the view.
func (t *tracker) title() string {
	t.mu.Lock()
	defer t.mu.Unlock()

	return "tenure demo: " + t.phases[t.current].what
}

// recordExit records that a member's process exited.
func (t *tracker) recordExit(name, how string) {
	if how != t.members[name].expectedExit {
		t.fail(fmt.Errorf("%s exited unexpectedly: %s", name, how))
	}

	delete(t.members, name)
}

// recordAppend locks the mutex, and records a partition's next event. It returns the event's body.
func (t *tracker) recordAppend(id string) (text string) {
	t.update(func() {
		p := t.partitions[id]
		text = body(id, len(p.events))
		p.events = append(p.events, unprinted)
	})

	return text
}

// body returns an event's body. It identifies the event, so that a wrong sequence number or partition is detected.
func body(partition string, number int) string {
	return fmt.Sprintf("order %s-%06d", partition, number)
}

// event is an event as "tenure consume" prints it.
type event struct {
	Partition      string `json:"partition"`
	SequenceNumber int    `json:"sequence_number"`
	Body           string `json:"body"`
}

// recordPrint records an event that a member has printed.
func (t *tracker) recordPrint(name string, e event) {
	p := t.partitions[e.Partition]
	n := e.SequenceNumber
	isAppended := p != nil && 0 <= n && n < len(p.events)
	if !isAppended || e.Body != body(e.Partition, n) {
		t.problems = append(t.problems, fmt.Sprintf("%s printed an event that was not appended: %+v", name, e))
		return
	}

	spans := t.members[name].spans
	s, found := spans[e.Partition]
	if !found || s.next != n {
		s.phase = t.current
		t.starts = append(t.starts, start{member: name, partition: e.Partition, event: n})
	}

	s.next = n + 1
	spans[e.Partition] = s

	// If two members print an event, the repeat is attributed to the later span, even if the member with the earlier span
	// was paused and prints the event only now.
	phase := max(p.events[n], s.phase)
	if p.events[n] == unprinted {
		p.printed++
	} else {
		t.phases[phase].repeated++
	}

	p.events[n] = phase
}

// recordChange records a change of the group's records in etcd.
func (t *tracker) recordChange(e *clientv3.Event) {
	kind, name, _ := strings.Cut(strings.TrimPrefix(string(e.Kv.Key), groupPrefix), "/")
	put := e.Type == clientv3.EventTypePut

	var r struct {
		OwnerID        string `json:"owner_id"`
		SequenceNumber int    `json:"sequence_number"`
	}

	// A deleted ownership has no value, and means no owner.
	_ = json.Unmarshal(e.Kv.Value, &r)

	p := t.partitions[name]
	m := t.members[name]
	mustKeepLease := m != nil && m.expectedExit == "" && name != t.delayed

	switch {
	case kind == "member" && !put && mustKeepLease:
		t.fail(fmt.Errorf("%s lost its lease unexpectedly: this machine may be too busy for a lease of %v",
			name, ttl))
	case kind == "ownership" && r.OwnerID != p.owner:
		t.recordOwner(name, r.OwnerID, e.Kv.ModRevision)
	case kind == "checkpoint" && put:
		// The owner may write its last checkpoint in the transaction that releases the partition.
		releasing := p.releasedRevision == e.Kv.ModRevision && p.previousOwner == r.OwnerID
		isOwner := p.owner == r.OwnerID || releasing
		movesBackwards := r.SequenceNumber+1 < p.nextEvent
		if !isOwner || movesBackwards {
			t.accepted++
			t.problems = append(t.problems, fmt.Sprintf(
				"%s wrote checkpoint %d of partition %s, which %q owns, after checkpoint %d",
				r.OwnerID, r.SequenceNumber, name, p.owner, p.nextEvent-1))
		}

		p.nextEvent = r.SequenceNumber + 1
	}
}

// recordOwner records a partition's new owner. "" means that it is unowned.
func (t *tracker) recordOwner(id, owner string, revision int64) {
	p := t.partitions[id]
	if p.owner != "" {
		p.previousOwner = p.owner
		p.releasedRevision = revision
		p.released = time.Now()
	}

	p.owner = owner
	if owner == "" {
		return
	}

	t.claims[start{member: owner, partition: id, event: p.nextEvent}] = true

	if p.previousOwner != "" && p.previousOwner != owner {
		current := t.phases[t.current]
		current.moved++
		current.unowned = max(current.unowned, time.Since(p.released))
	}
}

// intercept is a [grpc.UnaryServerInterceptor] for etcd. It locks the mutex, and holds back the checkpoints of the
// delayed member, like a slow network.
func (t *tracker) intercept(
	ctx context.Context, request any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler,
) (any, error) {
	late := false
	t.update(func() {
		txn, isTxn := request.(*etcdserverpb.TxnRequest)
		if !isTxn || t.delayed == "" {
			return
		}

		// Searching the encoded request also finds the checkpoints in nested transactions.
		all, _ := proto.Marshal(txn)
		checkpoint := regexp.MustCompile(`"owner_id":"` + t.delayed + `"[^}]*"write_id":"([^"]+)"`)
		for _, found := range checkpoint.FindAllSubmatch(all, -1) {
			writeID := string(found[1])
			t.late[writeID] = true
			late = true
		}
	})

	if late {
		t.await("delayed checkpoints may reach etcd", func() bool { return t.delayed == "" })

		// The request arrives even if the member has stopped waiting.
		ctx = context.WithoutCancel(ctx)
	}

	return handle(ctx, request)
}

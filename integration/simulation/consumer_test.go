package simulation

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/record/ledger"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// consumers is the workload of a group of consumers.
type consumers struct {
	g        *group
	requests []time.Duration // to the dependency, within the last second
}

// eventLog is a partition's events, and what the model knows about them.
type eventLog struct {
	broker

	p          *partition
	work       *consumers
	checkpoint tenure.Checkpoint // as stored
	ahead      []seqset.Range    // its list
	runs       map[int64]*run    // by token

	database        database
	backups         []database
	databaseChanges int

	latestLoop *loop           // or nil
	snapshot   tenure.Position // of the latest event that a Loop has handled

	wasBlocked bool // The latest claim has found the checkpoint's field Blocked.

	skips, skipsInARow int
	succeeded          map[tenure.Position]bool // without offsets

	// When these have last happened, or 0. A partition may restart after a failure that is not a call's.
	mayRestartAt, restoredAt, truncatedAt, pausedAt time.Duration

	wasDisordered, mayReportExpiry bool

	isAttended  bool // An operator is dealing with a pause.
	isMisplaced int  // steps that have given it a checkpoint without a sequence number
}

// run is what one delivery of one ownership has done.
type run struct {
	owned <-chan struct{} // closed when it ends; nil before its first call, and if calls have a deadline
	loop  *loop           // nil for other handlers

	reader       *reader // the latest one, or nil
	stamp        *string // the generation that it has used so far, or nil
	highestRead  int64
	generation   int           // of that
	drops        int           // readers that were dropped since one has last worked
	disorderedAt time.Duration // when a reader has broken the order, or 0

	calls          []*eventCall // in progress
	calledAt       time.Duration
	firstCallAt    time.Duration // the latest one that was no retry
	retriedAt      time.Duration
	undecodableAt  time.Duration // when it has last read such an event, or 0
	succeededAt    time.Duration
	failing        map[*event]*eventCall // events that wait for a retry, and why
	failuresInARow int                   // not counting batches that are split
	skipsInARow    int

	// The size of the latest failed batch with an event, if that must be split. A success lets batches grow again.
	splits map[*event]int
}

// event is an event of the stream.
type event struct {
	history

	log         *eventLog
	index       int
	number      int64
	key         string
	size        int
	publishedAt time.Duration

	poison     *fault
	isRejected bool // If it cannot be decoded, the error is permanent.

	readIn        *run // the latest that has read it
	isUndecodable bool // in its latest read
	failedReads   int
	wasAlone      bool // in a call

	fate fate
}

// fate is what the group owes an event.
type fate int

const (
	fateOwed   fate = iota // It must be handled or skipped.
	fateGone               // The broker has lost it.
	fatePassed             // A reset has moved past it, so it must not be delivered.
	fateUnsure             // It is one of the documented cases in which an event may be missed.
)

// history is what has happened to an event since it was last reset.
type history struct {
	state   eventState
	settled outcome // when it was handled or skipped
	token   int64   // of that call
	wasLost bool    // by a restore

	hadSkipRecord bool // when it was handled

	failures    []*eventCall // that may count as attempts
	attempts    []outcome    // that must
	isPermanent bool         // One of its errors was.

	failedAt  time.Duration
	backoff   time.Duration
	retryAt   time.Duration // within the same run
	due       time.Duration // from RetryAfter
	delayed   outcome
	delayedIn *run // if only that run must know of it
}

type eventState int

const (
	statePending eventState = iota
	stateHandled
	stateSkipped
)

func (e *event) String() string { return fmt.Sprint(e.number, e.key) }
func (e *event) isOwed() bool   { return e.state == statePending && e.fate == fateOwed }

// awaitsRetry reports whether the event's owner may be right not to call it now.
func (e *event) awaitsRetry() bool {
	l := e.log
	isUnsettled := e.state == statePending || e.mayBeSkippedAgain()

	return l.currentRun().failing[e] != nil || l.world().now() < e.due || (e.isUndecodable && isUnsettled)
}

// mustPrecede reports whether a later event has to wait for this one.
func (e *event) mustPrecede(later *event, in program) bool {
	return in.concurrency() == 1 || e.isUndecodable || (e.key != "" && e.key == later.key)
}

// eventCall is a call of a consumer's handler.
type eventCall struct {
	*call

	run     *run
	events  []*event
	isRetry bool

	wasBehindOlder bool // It has failed in an outage, in which an older event has an error that is not transient.
}

// inputAfterFaults is how long events keep arriving after the last step.
const inputAfterFaults = 45 * time.Second

func newConsumers(g *group) *consumers {
	c := &consumers{g: g}
	if g.spec.Input.Every == 0 {
		return c
	}

	g.w.every(g.spec.Input.Every.get(), func() {
		for _, p := range g.partitions[min(g.spec.Input.Silent, len(g.partitions)):] {
			if c.hasInput() && p.log.holds == 0 {
				p.log.publish()
			}
		}
	})

	return c
}

func (c *consumers) hasInput() bool {
	w := c.g.w
	return w.phase == phaseFaults || (!c.g.spec.Input.EndsWithFaults && w.now() < w.healedAt+inputAfterFaults)
}

func (c *consumers) addPartition(p *partition) {
	p.log = &eventLog{
		broker: broker{changed: make(chan struct{}), highestRead: -1, survivor: notTruncated},
		p:      p, work: c, runs: make(map[int64]*run), database: database{id: mainDatabase},
		succeeded: make(map[tenure.Position]bool),
	}

	for range c.g.spec.Input.Backlog {
		p.log.publish()
	}
}

// poison publishes events that fail.
func (c *consumers) poison(p *partition, f *fault, n int) {
	for range 1 + n*n/3 {
		e := p.log.publish()
		e.isRejected = n%2 == 0
		if f.how.hitsHandler() || f.how == failUndecodable {
			e.poison = f
		}
	}
}

//nolint:ireturn // The interface demands it.
func (c *consumers) newRunner(m *member) (runner, error) {
	batch := func(ctx context.Context, events []delivered) error {
		defer c.g.w.lock()()
		return events[0].Value.log.handle(ctx, m, events, events, func() error { return nil })
	}

	in := m.program
	handler := consumer.Each(func(ctx context.Context, e delivered) error { return batch(ctx, []delivered{e}) })
	switch in.Handler {
	case "batch":
		handler = consumer.Batch(in.batchSize(), in.BatchWait.get(), batch)
	case "ledger":
		handler = consumer.WithLedger(in.batchSize(), in.BatchWait.get(), m.openLedger)
	case "window", "flush":
		handler = consumer.Loop(m.runLoop)
	}

	return consumer.New(m.process.client, stream{m}, handler.OnSkip(m.onSkip), &consumer.Options{
		Options: m.options, Concurrency: in.Concurrency, RetryDelay: in.RetryDelay.get(), SkipAfter: in.SkipAfter,
		MaxConsecutiveSkips: in.MaxConsecutiveSkips, CheckpointCount: in.CheckpointCount, ReadAhead: in.ReadAhead,
		BufferBytes: int64(in.BufferBytes),
	})
}

func (c *consumers) isResult(*member, error) bool { return false }
func (c *consumers) endInput()                    {}

func (c *consumers) checkHistory() {
	if !c.g.w.scenario.has("expire") {
		return
	}

	for _, m := range c.g.members {
		c.handledEventsDoNotExpire(m, m.countExpired())
	}
}

// countExpired returns the number of expired events in the metrics of a consumer that has ended.
func (m *member) countExpired() (expired float64) {
	registry := prometheus.NewRegistry()
	registry.MustRegister(m.runner.(*consumer.Consumer).Metrics()) //nolint:forcetypeassert // See newRunner.

	families, err := registry.Gather()
	require.NoError(m.process.w.t, err)

	for _, family := range families {
		for _, metric := range family.GetMetric() {
			isExpired := func(label *dto.LabelPair) bool { return label.GetValue() == "expired" }
			if family.GetName() == "tenure_events_missed_total" && slices.ContainsFunc(metric.GetLabel(), isExpired) {
				expired += metric.GetCounter().GetValue()
			}
		}
	}

	return expired
}

func (l *eventLog) world() *world { return l.p.group.w }

// program returns the program of the current release.
func (l *eventLog) program() program { return l.p.group.spec.Program.with(l.p.group.w.release) }

func (l *eventLog) runOf(token int64) *run {
	if l.runs[token] == nil {
		l.runs[token] = &run{highestRead: -1, failing: make(map[*event]*eventCall), splits: make(map[*event]int)}
	}

	return l.runs[token]
}

// currentRun returns the run of the partition's owner.
func (l *eventLog) currentRun() *run { return l.runOf(l.p.token) }

// handle is every handler. It checks the call, sends a request for the events that a ledger has not omitted, and
// records the result. If the request succeeds, so does the call, unless commit fails.
func (l *eventLog) handle(ctx context.Context, m *member, all, fresh []delivered, commit func() error) error {
	w := m.process.w
	token := all[0].Partition.FencingToken
	c := &eventCall{call: m.beginCall(ctx, l.p, token), run: l.runOf(token)}
	defer c.end()

	if c.isVoid() {
		return c.abandon()
	}

	defer c.begin(all, fresh)()

	var err error
	if len(fresh) > 0 {
		err = c.request(len(fresh), l.faultsOf(fresh)...)
	}

	c.callsAreNotInterrupted()
	if c.isVoid() {
		w.tracef("%v calls %v %v: void (%v)", m, l.p, c.events, context.Cause(ctx))
		return c.interrupted()
	}

	if err != nil {
		w.tracef("%v calls %v %v: fails %q", m, l.p, c.events, c.fault.how)
		c.failed()
		return orPanic(err)
	}

	if err := commit(); err != nil {
		w.tracef("%v calls %v %v: %v", m, l.p, c.events, err)
		return err
	}

	w.tracef("%v calls %v %v: done", m, l.p, c.events)
	c.succeeded(all, fresh)
	return nil
}

// faultsOf returns the faults that a request for events may meet: the dependency's limits, and their own.
func (l *eventLog) faultsOf(events []delivered) (faults []*fault) {
	c, w, limits := l.work, l.p.group.w, l.p.group.spec.Dependency

	c.requests = filter(c.requests, func(at time.Duration) bool { return at > w.now()-time.Second })
	if limits.RateLimit > 0 && len(c.requests) >= limits.RateLimit {
		return []*fault{{how: failAfter, until: never, delay: time.Second}}
	}

	c.requests = append(c.requests, w.now())
	if limits.MaxEvents > 0 && len(events) > limits.MaxEvents {
		return []*fault{{how: limits.TooLarge, until: never}}
	}

	for _, e := range events {
		faults = append(faults, e.Value.poison)
	}

	return faults
}

// begin checks the events of a call, and records it until end is called.
func (c *eventCall) begin(all, fresh []delivered) (end func()) {
	for _, e := range all {
		c.events = append(c.events, e.Value)
	}

	r, first := c.run, c.events[0]
	_, c.isRetry = r.failing[first]
	c.checkStart(all, fresh)

	// A repeated event is pending again. So are the later ones of its key, because the newest must be applied last.
	for _, one := range fresh {
		one.Value.reopen()
	}

	// The call may never return, so it counts as a failure until it does.
	if c.isAlone() {
		first.failures = append(first.failures, c)
		first.wasAlone = true
	}

	if c.by.options.StallLimit == 0 {
		r.owned = c.ctx.Done()
	}

	r.calls = append(r.calls, c)
	if c.isRetry {
		r.retriedAt = c.began
	}

	return c.leaveRun
}

func (c *eventCall) leaveRun() {
	r := c.run
	r.calls = slices.DeleteFunc(r.calls, func(other *eventCall) bool { return other == c })
	r.calledAt = c.by.process.w.now()
	if !c.isRetry {
		r.firstCallAt = r.calledAt
	}
}

func (c *eventCall) isAlone() bool { return len(c.events) == 1 }

// excuse records that the call does not count as an attempt.
func (c *eventCall) excuse() {
	first := c.events[0]
	first.failures = slices.DeleteFunc(first.failures, func(other *eventCall) bool { return other == c })
}

func (e *event) reopen() {
	if e.state == statePending || e.fate == fateGone {
		return
	}

	// The skip was not stored, and so neither was the count.
	if e.state == stateSkipped {
		e.log.skipsInARow = 0
	}

	e.state = statePending
	for _, later := range e.log.events[e.index:] {
		if later.state == stateHandled && e.key != "" && later.key == e.key && !e.log.program().hasLedger() {
			later.state = statePending
		}
	}
}

func (c *eventCall) succeeded(all, fresh []delivered) {
	l := c.p.log
	for _, e := range all {
		hadSkipRecord := l.hasSkipRecord(e.Value)
		l.succeeded[e.Position] = true
		delete(c.run.failing, e.Value)

		// A ledger may have omitted an event because it has the number of a lost one.
		if slices.ContainsFunc(fresh, func(one delivered) bool { return one.Value == e.Value }) {
			// If this success is never stored, the earlier failures still count.
			e.Value.history = history{
				state: stateHandled, settled: c.outcome(), token: c.token, hadSkipRecord: hadSkipRecord,
				failures: filter(e.Value.failures, func(other *eventCall) bool { return other != c }),
			}
		}
	}

	l.skipsInARow = 0
	c.run.skipsInARow = 0
	c.run.failuresInARow = 0
	clear(c.run.splits)
	c.run.succeededAt = c.world().now()
	c.by.hasSucceeded = true
	c.by.mayHaveWorked = true
	c.by.process.w.happened("success", c.p)
}

// interrupted returns the result of a call whose context was canceled, or whose owner is fenced.
func (c *eventCall) interrupted() error {
	if !c.hasStalled() {
		c.excuse()
		return c.abandon()
	}

	// A transient error keeps its class, and any other result is unmarked.
	err := c.abandon()
	how := failError
	if c.fault.is(failTransient) {
		err = tenure.Transient(errFault)
		how = failTransient
	}

	// If the call has met its own deadline in time, it is a failure like any other, and the run goes on.
	w := c.world()
	isPrompt := w.now() < c.began+c.by.options.StallLimit+stallGrace
	if errors.Is(c.ctx.Err(), context.DeadlineExceeded) && isPrompt && c.token == c.p.token {
		c.fault = &fault{how: how}
		c.failed()
	}

	c.by.failed(c.p)
	return err
}

func (c *eventCall) failed() {
	w, r, how, first := c.by.process.w, c.run, c.fault.how, c.events[0]
	c.by.failed(c.p)

	// A batch of one key may stay whole after a transient error.
	heads := filter(c.events, func(e *event) bool {
		precedes := func(older *event) bool { return older.number < e.number && older.mustPrecede(e, c.by.program) }
		return !slices.ContainsFunc(c.events, precedes)
	})

	if !c.isAlone() && (len(heads) > 1 || !how.isTransient()) {
		for _, e := range c.events {
			r.splits[e] = len(c.events)
		}
	}

	// The halves are tried immediately.
	if !c.isAlone() && !how.isTransient() {
		return
	}

	for older, by := range r.failing {
		// Calls that meet their deadlines at the same instant may be counted in either order.
		isOlder := older.number < first.number && !by.fault.how.isTransient() && older.failedAt < w.now()
		c.wasBehindOlder = c.wasBehindOlder || (isOlder && r.isInOutage(c.by.program))
	}

	r.failuresInARow++
	for _, e := range heads {
		// A split does not double the backoff, so the model counts only the failures of single events.
		in := c.by.program
		if r.failing[e] == nil {
			e.backoff = 0
		}

		delay := in.retryDelay()
		if c.isAlone() {
			e.backoff = max(in.retryDelay(), min(2*e.backoff, maxBackoff))
			delay = e.backoff
		}

		if !c.leadsToSkip() {
			delay = min(delay, probeInterval)
		}

		r.failing[e] = c
		e.failedAt = w.now()
		e.retryAt = w.now() + delay
		if how == failAfter {
			c.delay(e)
		}
	}

	switch {
	case !c.isAlone():
	case how.isTransient():
		c.excuse()
	default:
		first.isPermanent = first.isPermanent || how == failPermanent
		c.countAttempt()
	}
}

// probeInterval is how far an outage can shorten a backoff.
const probeInterval = 8 * time.Second

// leadsToSkip reports whether the call's error is of a class that counts toward a skip.
func (c *eventCall) leadsToSkip() bool {
	return c.fault.how == failPermanent || (c.by.program.SkipAfter > 0 && !c.fault.how.isTransient())
}

// maxStoredRetries is the number of failing events whose attempts and delays a checkpoint has.
const maxStoredRetries = 250

func (c *eventCall) delay(e *event) {
	e.retryAt = 0
	e.due = c.by.process.w.now() + c.fault.delay
	e.delayed = c.outcome()

	e.delayedIn = nil
	if len(c.p.log.events) >= maxStoredRetries && count(c.p.log.events, (*event).isOwed) >= maxStoredRetries {
		e.delayedIn = c.run
	}
}

// countAttempt records a failure that must count toward SkipAfter. In an outage, only that of the oldest event does.
// The model counts no other, and none while the consumer may still be busy with an older one.
func (c *eventCall) countAttempt() {
	e, l := c.events[0], c.p.log
	isUnsettled := func(older *event) bool {
		isBeingSkipped := older.state == stateSkipped && l.world().now()-older.settled.at < time.Second
		return older.state == statePending || isBeingSkipped
	}

	isOldest := e.fate == fateOwed && !slices.ContainsFunc(l.events[:e.index], isUnsettled)
	if isOldest && len(c.run.failing) <= 1 && c.by.program.SkipAfter > 0 {
		e.attempts = append(e.attempts, c.outcome())
	}
}

// onSkip is Handler.OnSkip.
func (m *member) onSkip(ctx context.Context, one delivered, _ error) error {
	w, e := m.process.w, one.Value
	defer w.lock()()

	l := e.log
	if l.p.isFenced(m, one.Partition.FencingToken) {
		w.wait(ctx.Done(), never)
		return errFault
	}

	w.tracef("%v skips %v %v", m, l.p, e)
	r := l.runOf(one.Partition.FencingToken)
	e.goodEventsAreNotSkipped(m)
	e.outagesSkipOnlyOldest(m, r)

	l.skips++
	r.skipsInARow++
	l.consecutiveSkipsAreLimited(r)

	if e.state != stateSkipped && e.fate == fateOwed {
		l.skipsInARow++
		l.consecutiveSkipsSurviveMoves()
	}

	if !l.database.has(e) {
		e.state = stateSkipped
		e.settled = outcome{m.process, w.now()}
	}

	delete(r.failing, e)
	w.happened("skip", l.p)

	return nil
}

// hasSkipRecord reports whether there is the record of a skip that has the event's number and generation.
func (l *eventLog) hasSkipRecord(e *event) bool {
	value := l.p.group.records[fmt.Sprintf("skipped/%s/%d", l.p.id, e.number)]
	if value == "" {
		return false
	}

	skip := decode[groups.SkippedEvent](value)
	return skip.Stream == "" || skip.Stream == l.generationName()
}

// covers reports whether the stored checkpoint counts an event as handled.
func (l *eventLog) covers(e *event) bool {
	at := l.checkpoint.Position
	return l.isCurrent(at) && (e.number <= at.SequenceNumber() || seqset.Has(l.ahead, e.number))
}

func (c *consumers) recordChanged(p *partition, key, before, after string) {
	l := p.log

	switch kind, _, _ := strings.Cut(key, "/"); {
	case kind == "checkpoint":
		covered := filter(l.events, l.covers)
		wasBlocked := l.checkpoint.State.Blocked
		l.checkpoint, _, _ = record.DecodeCheckpoint([]byte(after))
		l.ahead, _, _ = seqset.Decode(l.checkpoint.State.Ahead, record.NullableNumber(l.checkpoint.Position))

		// The model follows an operator's edit at once, but its watch may still deliver checkpoints from before that.
		if l.checkpoint.OwnerID != operatorID && p.token > p.editedAt {
			l.wasRewound(filter(covered, func(e *event) bool { return !l.covers(e) }))
			l.checkCheckpoint()
			l.onlyReadyOwnersSetBlocked(wasBlocked)
		}

	case strings.HasPrefix(key, "report/failure/") && after != "":
		l.namedEventsHaveFailedAlone()

	case kind == "skipped" && after == "":
		l.skipRecordsStay(key, decode[groups.SkippedEvent](before))

	case key == "control/pause/"+p.id && decode[groups.Control](after).Failed:
		l.pausesHaveCause(decode[groups.Control](after))
		l.pausedAt = l.world().now()
		l.attend()
	}
}

// wasRewound updates the model after an owner's checkpoint has uncovered events. After a restore, the skipped ones
// among them start over.
func (l *eventLog) wasRewound(uncovered []*event) {
	if len(uncovered) == 0 || l.restoredAt == 0 {
		return
	}

	for _, e := range uncovered {
		if l.hasSkipRecord(e) && (e.fate == fatePassed || (e.fate != fateGone && e.state == stateSkipped)) {
			e.fate = fateOwed
			e.history = history{}
		}
	}

	l.rewindsRepeatSkips()
}

// wasReset updates the model after an operator's reset. A position of an earlier generation passes no event.
func (l *eventLog) wasReset(c tenure.Checkpoint) {
	last := c.Position.SequenceNumber()
	if !l.isCurrent(c.Position) {
		last = -1
	}

	l.highestRead = max(l.highestRead, last)
	l.skipsInARow = 0

	request, _ := ledger.DecodeForget(c.State.Forget)
	for _, e := range l.events {
		isKept := e.number <= request.After()
		isApplied := l.database.has(e)
		staysApplied := isApplied && isKept
		isLost := !isApplied && isKept && l.summarizes(c, e)

		switch {
		case e.fate == fateGone || e.fate == fateUnsure:
		case e.number <= last && !isLost && !staysApplied:
			e.fate = fatePassed
		default:
			e.fate = fateOwed
		}

		e.history = history{wasLost: isLost}
		if staysApplied {
			e.state = stateHandled
		}
	}
}

// summarizes reports whether a checkpoint's summary has an event.
func (l *eventLog) summarizes(c tenure.Checkpoint, e *event) bool {
	summary, _ := ledger.Decode(c.State.Ledger)
	has := func(s ledger.Segment) bool { return s.From <= e.number && e.number <= s.To }

	return l.isCurrent(tenure.Position{}.WithGeneration(summary.Generation)) && slices.ContainsFunc(summary.Applied, has)
}

// wasTruncatedByHand updates the model after "tenure checkpoint truncate". All events after last count as new.
func (l *eventLog) wasTruncatedByHand(last int64) {
	// The broker may have been truncated again while the command ran.
	if l.survivor == last {
		l.survivor = notTruncated
	}

	l.highestRead = last
	for _, e := range l.events {
		if e.fate != fateGone && e.number > last {
			e.fate = fateOwed
			e.history = history{}
		}
	}
}

func (l *eventLog) wasSkippedByHand(e *event) {
	if !l.database.has(e) {
		e.history = history{state: stateSkipped}
	}
}

func (l *eventLog) endDelays() {
	for _, e := range l.events {
		e.due = 0
	}
}

// due returns the owed events that do not have to wait for one that blocks, and whether there is such an event.
func (l *eventLog) due(in program, blocks func(*event) bool) (all []*event, isBlocked bool) {
	var blocking []*event
	waiting := 0 // bytes

	share := cmp.Or(in.BufferBytes, 64<<20)
	if owner := l.p.owner; owner != nil {
		share /= max(owner.share(), len(owner.owned()))

		// Poll buffers each page whole, so one partition can use up the shares of the others.
		if !in.Blocks && len(owner.owned()) > 1 && l.pageSize()*eventBytes(nil) > share {
			share = 0
		}

		// So can one large event.
		if slices.ContainsFunc(owner.owned(), func(p *partition) bool { return p != l.p && p.log.holdsMoreThan(share) }) {
			share = 0
		}
	}

	for _, e := range l.events {
		// A ledger may have applied an event that heads a failed batch. After a reset, such events also fill the buffer.
		isDelivered := e.state == statePending || blocks(e) || (in.hasLedger() && !l.covers(e))
		if !isDelivered || e.fate == fateGone || e.fate == fatePassed {
			continue
		}

		// The documented limits at which all keys stop.
		isFull := waiting >= share || len(blocking) >= 2*cmp.Or(in.ReadAhead, 1000)
		if len(blocking) > 0 && isFull {
			break
		}

		if e.isUndecodable && blocks(e) {
			return all, true
		}

		switch {
		case e.isUndecodable && e.isOwed() && in.concurrency() > 1:
			// Its key is unknown, so it waits for none.
			all = append(all, e)
		case slices.ContainsFunc(blocking, func(older *event) bool { return older.mustPrecede(e, in) }):
			waiting += eventBytes(e)
		case blocks(e):
			waiting += eventBytes(e)
			blocking = append(blocking, e)
		case e.isOwed():
			all = append(all, e)
		}
	}

	return all, len(blocking) > 0
}

// holdsMoreThan reports whether the partition's buffer may hold an event of more than so many bytes.
func (l *eventLog) holdsMoreThan(bytes int) bool {
	return slices.ContainsFunc(l.events, func(e *event) bool { return e.size > bytes && e.state == statePending })
}

// eventBytes returns how much of BufferBytes an event uses, at most. nil stands for an ordinary one.
func eventBytes(e *event) int {
	const ordinary, overhead = 1 << 10, 410
	if e == nil || e.size == 0 {
		return ordinary + overhead
	}

	return e.size + overhead
}

func (c *eventCall) staysWholeForever() bool {
	first := c.events[0]
	isOfOtherKey := func(e *event) bool { return !first.mustPrecede(e, c.by.program) }
	isCause := func(e *event) bool { return e.poison == c.fault }

	return c.fault.is(failAfter) && c.fault.isLasting() && slices.ContainsFunc(c.events, isCause) &&
		!slices.ContainsFunc(c.events[1:], isOfOtherKey)
}

// isStuck reports whether an event will never succeed, and the program will not skip it either.
func (l *eventLog) isStuck(e *event) bool {
	// A batch of one key stays whole after RetryAfter, so its good events wait too, even those that a ledger omits. The
	// broker may have lost its first event since it was read.
	for _, c := range l.currentRun().failing {
		if slices.Contains(c.events, e) && c.staysWholeForever() {
			return true
		}
	}

	if l.failsLoop(e) {
		return true
	}

	if (e.state != statePending && !e.mayBeSkippedAgain()) || !e.poison.isLasting() {
		return false
	}

	in, how := l.program(), e.poison.how
	limit := l.world().options.StallLimit.get()
	stallsFirst := limit > 0 && e.poison.slow >= limit
	isPermanent := (how == failPermanent && !stallsFirst) || (how == failUndecodable && e.isRejected)
	isSkippable := isPermanent || (in.SkipAfter > 0 && !how.isTransient())

	// With concurrency, the count of consecutive skips is approximate, but it is never more than all skips.
	return !isSkippable || l.skips >= in.maxSkips()
}

// lacksExcuse reports whether the partition has kept its consumer from being ready since the last tick: its run is new,
// or it was not blocked before, and has read an event that no requested delay holds back.
func (p *partition) lacksExcuse() bool {
	l, w := p.log, p.group.w
	r := l.currentRun()

	due, _ := l.due(p.owner.program, func(e *event) bool { return e.due > 0 })
	isRead := len(due) > 0 && due[0].number <= r.highestReadIn(l.generation)
	hasWork := isRead && w.persists([2]any{r, due[0]}, 0, !l.wasBlocked)

	return hasWork || w.now()-p.claimedAt < 4*time.Second
}

func (c *consumers) remaining(p *partition) (n int, isStuck bool) {
	l := p.log
	due, isStuck := l.due(l.program(), l.isStuck)

	// Each attempt brings a skip closer, too.
	n = 10 * len(due)
	retries, _ := record.DecodeRetries(l.checkpoint.State.Retries)
	for _, r := range retries {
		if slices.Contains(due, l.numbered(r.SequenceNumber)) {
			n -= min(r.Attempts, l.program().SkipAfter)
		}
	}

	if n > 0 || !isStuck {
		n += count(l.events, (*event).mayBeSkippedAgain)
	}

	if c.hasInput() || l.isAttended {
		n++
	}

	return n, isStuck
}

package simulation

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"sort"
	"strconv"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// This file has a consumer's broker, what can happen to it, and the stream that reads it.

type (
	delivered = consumer.Event[*event]
	page      = consumer.Page[*event]
)

// broker is a partition of a stream.
type broker struct {
	events     []*event
	expired    int   // so many of them
	next       int64 // the number of the next event
	generation int
	isUnnamed  bool          // The bounds do not state the generation.
	lost       []*event      // of all generations
	changed    chan struct{} // closed by the next event

	rateLimit int             // requests per second, or 0
	requests  []time.Duration // that were granted within the last second

	holds       int   // steps that keep producers away
	highestRead int64 // The group may take the numbers up to this one for handled.
	survivor    int64 // the last number before a truncation that no operator has dealt with, or notTruncated
}

const notTruncated = math.MaxInt64

func (b *broker) generationName() string { return fmt.Sprint("g", b.generation) }
func (b *broker) isTruncated() bool      { return b.survivor != notTruncated }

// isCurrent reports whether a position may be of the current generation.
func (b *broker) isCurrent(at tenure.Position) bool {
	return at.Generation() == "" || at.Generation() == b.generationName()
}

// indexAfter returns the index of the first event after a number.
func (b *broker) indexAfter(number int64) int {
	return sort.Search(len(b.events), func(i int) bool { return b.events[i].number > number })
}

// positionBefore returns the position of the event before an index.
func (b *broker) positionBefore(index int) tenure.Position {
	if index == 0 {
		return tenure.Earliest()
	}

	return tenure.At(b.events[index-1].number)
}

// numbered returns the event with a number, or nil.
func (b *broker) numbered(number int64) *event {
	if i := b.indexAfter(number - 1); i < len(b.events) && b.events[i].number == number {
		return b.events[i]
	}

	return nil
}

func (l *eventLog) publish() *event {
	w, input := l.p.group.w, l.p.group.spec.Input
	e := &event{log: l, index: len(l.events), number: l.next, publishedAt: w.now()}

	// With five keys or more, one of them is the empty one.
	if key := w.random.IntN(max(input.Keys, 1)); input.Keys > 0 && key != 4 {
		e.key = fmt.Sprint("k", key)
	}

	// If the stream grows back before anyone notices a truncation, the events with reused numbers are missed.
	if l.awaitsStart || w.excuses(limitRegrowth, e.number <= l.highestRead) {
		e.fate = fateUnsure
	}

	l.events = append(l.events, e)
	l.next++
	if input.Gaps {
		l.next += w.random.Int64N(3)
	}

	close(l.changed)
	l.changed = make(chan struct{})

	return e
}

func (l *eventLog) burst(s step) {
	for range []int{10, 20, 40, 60, 80, 1200, 1200}[s.N] {
		l.publish()
	}
}

func (l *eventLog) publishLarge(step) { l.publish().size = 900 << 10 }

// publishSlowKey publishes the events of a key whose calls are slow for a while.
func (l *eventLog) publishSlowKey(s step) {
	w := l.world()
	s.How = string(failSlow)
	f := w.newFault(s)

	for range 1 + 8*s.N {
		e := l.publish()
		e.key = fmt.Sprint("slow", s.Machine)
		e.poison = f
	}

	w.await(f)
}

// throttle limits the partition to a few requests a second. Further ones get a RetryAfter.
func (l *eventLog) throttle(s step) {
	l.rateLimit = 1 + s.N

	if s.For != forever {
		l.world().sleep(s.For.get())
		l.rateLimit = 0
	}
}

// upgrade makes the bounds state the generation.
func (l *eventLog) upgrade(step) { l.isUnnamed = false }

// isBrokerSound reports whether the owner's reader gets each new event.
func (l *eventLog) isBrokerSound() bool {
	return l.rateLimit == 0 && l.currentRun().drops == 0 && !l.isTruncated()
}

// lose removes events from the stream. A process may still have them in its buffer.
func (l *eventLog) lose(events []*event) {
	for _, e := range events {
		if e.fate != fateGone {
			l.lost = append(l.lost, e)
		}

		e.fate = fateGone

		// An event that keeps failing would block its partition even now, until an operator restarts that.
		if e.poison.isLasting() {
			ending := *e.poison
			ending.until = l.p.group.w.now()
			e.poison = &ending
		}
	}
}

// compact deletes some recent events, as Kafka's compaction does.
func (l *eventLog) compact(s step) {
	recent := l.events[max(0, len(l.events)-20):]
	l.lose(filter(recent, func(*event) bool { return l.p.group.w.random.IntN(s.N+2) == 0 }))
}

// mayLoseEvents reports whether the group can notice a change of the bounds. Nothing is promised otherwise.
func (l *eventLog) mayLoseEvents() bool {
	g := l.p.group
	return g.spec.Program.with(nil).Bounds || (l.program().Bounds && !g.w.deploying)
}

// expire drops all but the latest events.
func (l *eventLog) expire(s step) {
	if l.mayLoseEvents() {
		l.expired = max(l.expired, len(l.events)-s.N)
		l.mayReportExpiry = l.mayReportExpiry || slices.ContainsFunc(l.events[:l.expired], l.mayBeUnhandled)
		l.lose(l.events[:l.expired])
	}
}

// mayBeUnhandled reports whether an owner may find no proof that an event was handled.
func (l *eventLog) mayBeUnhandled(e *event) bool {
	isRecorded := l.database.has(e) && l.checkpoint.State.Forget == ""
	return !l.covers(e) && !isRecorded
}

// recreate deletes the partition, and creates it again.
func (l *eventLog) recreate(step) {
	if !l.mayLoseEvents() || l.checkpoint.Position.Generation() == "" {
		return
	}

	l.lose(l.events)
	l.broker = broker{
		generation: l.generation + 1, changed: l.changed, holds: l.holds, highestRead: -1, survivor: notTruncated,
		lost: l.lost, rateLimit: l.rateLimit,
	}
	l.skipsInARow = 0
}

// truncate drops the latest events, as a failover to a replica that lags does. Producers stay away for a while.
func (l *eventLog) truncate(s step) {
	if s.How == "after outage" {
		l.p.group.w.brokerOutage(step{For: 10 * second})
	}

	// A zone fails with both the broker and the owner. When the producers reconnect, they send what they have buffered.
	if owner := l.p.owner; s.How == "with owner" && owner != nil {
		l.world().goStep(func() { owner.process.crashAndRestart(step{}) })
		defer l.burst(step{N: s.N / 2})
	}

	l.truncateTo(len(l.events)-1-s.N*s.N, s.For.get())
}

func (l *eventLog) truncateTo(length int, hold time.Duration) {
	length = max(length, l.expired)
	if !l.mayLoseEvents() || l.program().Hub || length >= len(l.events) {
		return
	}

	l.lose(l.events[length:])
	l.events = slices.Clip(l.events[:length])

	last := l.positionBefore(length).SequenceNumber()
	l.next = last + 1
	l.survivor = min(l.survivor, last)
	l.truncatedAt = l.p.group.w.now()

	l.holds++
	l.p.group.w.sleep(hold)
	l.holds--
}

// dropReader silently cuts the connection of the partition's reader. Nothing is promised for a stream without bounds.
func (l *eventLog) dropReader(step) {
	if r := l.currentRun(); r.reader != nil && !r.reader.isDropped && r.reader.stream.m.program.Bounds && r.drops < 2 {
		r.reader.isDropped = true
		r.drops++
	}
}

// repeatEvent makes the partition's reader break the order of its numbers.
func (l *eventLog) repeatEvent(step) {
	if r := l.currentRun(); r.reader != nil {
		r.reader.repeats = true
	}
}

const pollInterval = 2 * time.Second

// stream is a member's connection to the broker.
type stream struct{ m *member }

func (s stream) Source() consumer.Source {
	in := s.m.program
	source := consumer.Source{
		Group: s.m.group.id, Partitions: s.m.list, Dense: in.Bounds && in.Dense,
		AcceptsOffsets: in.Hub, ChecksGeneration: in.Hub,
	}

	if in.Bounds {
		source.Bounds = s.bounds
	}

	if in.Bounds && !in.DefaultLag {
		source.Lag = s.lag
	}

	if in.Latest {
		source.Start = func(string) consumer.Start { return consumer.StartAtLatest }
	}

	return source
}

func (s stream) lag(_ context.Context, id string, after tenure.Position) (int64, error) {
	defer s.m.process.w.lock()()

	l := s.m.group.partition(id).log
	return int64(len(l.events) - max(l.expired, l.indexAfter(numberOf(after)))), nil
}

// connect takes a round trip, and fails if the broker is unreachable or throttles.
func (s stream) connect(ctx context.Context, l *eventLog) error {
	p, w := s.m.process, s.m.process.w
	w.wait(ctx.Done(), time.Millisecond)
	p.awaitResume()

	if w.faultOn(p.machine, func(how failure) bool { return how == failUnreachable }) != nil {
		w.tracef("%v cannot reach the broker of %v", s.m, l.p)
		if s.m.program.Hub {
			return tenure.Transient(errFault)
		}

		return errFault
	}

	l.requests = filter(l.requests, func(at time.Duration) bool { return at > w.now()-time.Second })
	if l.rateLimit > 0 && len(l.requests) >= l.rateLimit {
		return tenure.RetryAfter(time.Second, errFault)
	}

	if l.rateLimit > 0 {
		l.requests = append(l.requests, w.now())
	}

	return ctx.Err()
}

func (s stream) bounds(ctx context.Context, id string) (consumer.Bounds, error) {
	w := s.m.process.w
	defer w.lock()()

	l := s.m.group.partition(id).log
	l.askedAt = w.now()

	end, exits := s.m.runner.(*toEnd)
	if exits {
		end.asks()
	}

	reached := l.reached()
	if err := s.connect(ctx, l); err != nil {
		return consumer.Bounds{}, err
	}

	bounds := consumer.Bounds{
		Earliest: l.positionBefore(l.expired), Latest: tenure.At(l.next - 1), NeverTruncated: s.m.program.Hub,
	}
	if !l.isUnnamed {
		bounds.Generation = l.generationName()
	}

	if l.p.owner == s.m {
		l.ownerGets(bounds, min(reached, l.reached()))
	}

	if exits {
		end.gets(id, bounds)
	}

	return bounds, nil
}

// reached returns the highest number of this generation that the checkpoint has, or that the owner's program was given.
func (l *eventLog) reached() int64 {
	if !l.isCurrent(l.checkpoint.Position) {
		return -1
	}

	// With a new ledger, the owner starts over at its checkpoint, and forgets the later events that it was given.
	if l.world().excuses(limitNewReader, l.ledgerChangedAt > l.ledgerOpenedAt) {
		return l.checkpoint.Position.SequenceNumber()
	}

	return max(l.checkpoint.Position.SequenceNumber(), l.currentRun().highestCalled)
}

// ownerGets records what bounds tell an owner that had reached a number when it asked.
func (l *eventLog) ownerGets(bounds consumer.Bounds, reached int64) {
	r := l.currentRun()
	r.latest = bounds.Latest.SequenceNumber()

	// The broker cannot tell whether these bounds are only for the lag.
	if l.p.owner.program.DefaultLag {
		return
	}

	if bounds.Generation != "" {
		r.namedAt = cmp.Or(r.namedAt, l.world().now())
	}

	if r.latest < reached && l.truncatedAt > 0 {
		l.ownerMustPause()
	}
}

func (l *eventLog) ownerMustPause() {
	// The deadline starts over if the owner has opened a ledger since, which takes its time.
	if l.evidence.at <= l.ledgerOpenedAt && l.pausedAt < l.p.claimedAt {
		l.evidence = outcome{l.p.owner.process, l.world().now()}
	}
}

func (s stream) Open(ctx context.Context, p *consumer.Partition, at tenure.Position) (consumer.Reader[*event], error) {
	defer s.m.process.w.lock()()

	l := s.m.group.partition(p.ID).log
	l.world().tracef("%v opens %v at %v", s.m, l.p, at)
	l.streamsGetSequenceNumbers(at)

	r := &reader{
		stream: s, log: l, run: l.runOf(p.FencingToken), token: p.FencingToken, closed: ctx.Done(), after: numberOf(at),
		generation: at.Generation(),
	}

	// The ledger's record has told the owner how far its predecessors have come.
	if r.run.reader == nil && l.restores == 0 {
		r.run.highestCalled = max(r.run.highestCalled, seqset.Last(l.database.applied(at.Generation())))
	}

	r.run.reader = r
	l.runsHaveOneGeneration(r.run, at)

	if r.run.highestRead < 0 && l.isCurrent(at) {
		r.run.generation = l.generation
	}

	switch {
	case !at.IsZero():
		l.startAfter(s.m, r.token, r.after)
	case s.m.program.Latest:
		// The consumer learns of this choice only from the first event. But what an earlier reader has got is lost now.
		r.after = l.next - 1
		startAgain := func() {
			if !r.hasRead && l.start.by != nil && slices.ContainsFunc(l.events, (*event).isOwed) {
				l.startAfter(s.m, r.token, r.after)

				// If this reader fails before its first event, the next one chooses again.
				if r.token == l.p.token {
					l.awaitStartAgain()
				}
			}
		}

		if r.token > l.p.token {
			// The model's watch has yet to deliver the claim.
			l.world().after(10*time.Millisecond, startAgain)
		} else {
			startAgain()
		}
	}

	if s.m.program.Blocks {
		return r, nil
	}

	fetch := func(ctx context.Context, _ string, after tenure.Position) (page, error) {
		defer s.m.process.w.lock()()

		if !after.IsZero() {
			r.after = after.SequenceNumber()
		}

		return r.fetch(ctx, 50)
	}

	return consumer.Poll(s.Source(), pollInterval, fetch).Open(ctx, p, at)
}

// reader is a reader that waits for events.
type reader struct {
	stream stream
	log    *eventLog
	run    *run
	token  int64
	closed <-chan struct{}

	after      int64
	generation string // in which it was opened

	hasRead   bool
	isDropped bool // Its connection is gone, and nothing tells it.
	isWaiting bool // for that connection
	repeats   bool // Its next page with events begins with one that it has returned before.
}

func (r *reader) Read(ctx context.Context, limit int) (page, error) {
	w := r.stream.m.process.w
	defer w.lock()()

	for {
		found, err := r.fetch(ctx, limit)
		if err != nil || !found.End.IsZero() {
			// An event hub goes on sending the events that were requested.
			if r.stream.m.program.Hub {
				found.Requested = max(0, limit-len(found.Events))
			}

			return found, err
		}

		changed := r.log.changed
		w.unlocked(func() {
			select {
			case <-changed:
			case <-ctx.Done():
			}
		})
	}
}

func (r *reader) Close() error { return nil }

// fetch returns the next page, whose End is zero if there is nothing new.
func (r *reader) fetch(ctx context.Context, limit int) (found page, _ error) {
	l := r.log
	if err := r.stream.connect(ctx, l); err != nil {
		return page{}, err
	}

	if r.isDropped {
		return page{}, r.hang(ctx)
	}

	from := l.indexAfter(r.after)
	switch isHub := r.stream.m.program.Hub; {
	case isHub && r.generation != l.generationName():
		return page{}, fmt.Errorf("generation %s is gone", r.generation)
	case isHub && from < l.expired:
		found.Expired = int64(l.expired - from)
		from = l.expired
	case from < l.expired:
		return page{}, fmt.Errorf("%d has expired", r.after)
	}

	// A page also covers the gap before the next event.
	end := l.next - 1
	for _, e := range l.events[from:] {
		if len(found.Events) == min(limit, l.pageSize()) {
			end = e.number - 1
			break
		}

		if e.fate != fateGone {
			found.Events = append(found.Events, r.deliver(e))
		}
	}

	r.run.drops = 0
	if r.repeats && r.hasRead && len(found.Events) > 0 && from > 0 {
		return r.repeat(l.events[from-1], found.Events, end), nil
	}

	if end > r.after {
		l.startAfter(r.stream.m, r.token, r.after)

		r.after = end
		r.hasRead = true
		found.End = r.positionOf(end)
		r.run.highestRead = max(end, r.run.highestReadIn(l.generation))
		r.run.generation = l.generation
		l.highestRead = max(l.highestRead, end)
	}

	return found, nil
}

// repeat returns a page that begins with an earlier event.
func (r *reader) repeat(e *event, events []delivered, end int64) page {
	l := r.log
	l.world().tracef("%v gets %v of %v again", r.stream.m, e, l.p)
	l.wasDisordered = true

	// The consumer looks at a page only once the bounds have confirmed its generation.
	if r.token == l.p.token && r.run.generation == l.generation && l.rateLimit == 0 && e.number <= r.after {
		l.ownerMustPause()
	}

	return page{Events: append([]delivered{r.deliver(e)}, events...), End: r.positionOf(end)}
}

func (r *reader) positionOf(number int64) tenure.Position {
	if r.stream.m.program.Hub {
		return tenure.At(number).WithOffset(strconv.FormatInt(number, 10))
	}

	return tenure.At(number)
}

// highestReadIn returns the highest number of a generation that the run has read. It reads some again after an event
// that could not be decoded.
func (r *run) highestReadIn(generation int) int64 {
	if r.generation != generation {
		return -1
	}

	return r.highestRead
}

// hang waits until the consumer gives up on the reader.
func (r *reader) hang(ctx context.Context) error {
	r.isWaiting = true
	r.log.world().wait(ctx.Done(), never)
	r.isWaiting = false

	return ctx.Err()
}

func (l *eventLog) pageSize() int { return cmp.Or(l.p.group.spec.Input.PageSize, 50) }

func (r *reader) deliver(e *event) delivered {
	one := delivered{Value: e, Key: e.key, Position: r.positionOf(e.number), Size: e.size}

	// A move resets the attempts of an event that cannot be decoded.
	if e.readIn != r.run {
		e.readAttempts = 0
	}

	e.readIn = r.run
	e.isUndecodable = e.poison.is(failUndecodable) && e.log.world().isActive(e.poison)
	if e.isUndecodable {
		e.failedReads++

		if !r.stream.m.mayExcuse(failUndecodable) {
			e.readAttempts++
		}
		one.Err = errFault
		if e.isRejected {
			one.Err = tenure.Permanent(errFault)
		}
	}

	// Even after a reset, a Loop passes an event that has a record without another OnSkip.
	if r.stream.m.program.isLoop() && e.isUndecodable && e.state == statePending && e.log.hasSkipRecord(e) {
		e.state = stateSkipped
		e.settled = outcome{r.stream.m.process, e.log.world().now()}
	}

	// Receive deletes the record of a skip before it returns the event.
	if r.stream.m.program.isLoop() && !e.isUndecodable {
		e.log.succeeded[tenure.At(e.number).WithGeneration(*r.run.stamp)] = true
	}

	return one
}

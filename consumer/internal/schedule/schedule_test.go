package schedule

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

var (
	histories = flag.Int("histories", 3000, "number of random histories; a quarter of them without -tags integration")
	seed      = flag.Uint64("seed", uint64(time.Now().UnixNano()%1_000_000), "of the first history")
)

// Random histories of a partition: owners that crash at any point, are drained, or do not drain in time; keys that
// fail; batches that wait or are split; checkpoints that cover a call before it ends, as that of a skip does; owners
// that do not know the list of handled events; operators who reset the checkpoint; events that expire; gaps, and pages
// that end in one; an event hub that is recreated.
//
// At the end of a history, no event may be lost, and for each key the newest event must have been applied last. No
// event may be repeated that a checkpoint or a planned move has covered. A crash may repeat as many events as may be
// handled without a checkpoint. Retries must keep their [pace].
func TestScheduler_RandomHistories(t *testing.T) {
	t.Parallel()
	for s := range uint64(testkit.Trials(t, *histories)) { //nolint:gosec // It is positive.
		if wrong, tale := play(*seed + s); wrong != "" {
			t.Fatalf("-seed %d:\n%s\n%s", *seed+s, strings.Join(tale, "\n"), wrong)
		}
	}
}

// checkpoint is the record in etcd.
type checkpoint struct {
	at      tenure.Position
	list    string
	retries string
	stream  int

	foreign bool // Event Hubs no longer knows the offset, because geo-replication was enabled
}

func (r checkpoint) ahead() []seqset.Range {
	runs, _, ok := seqset.Decode(r.list, new(r.at.SequenceNumber()))
	if !ok {
		panic(violation("not a list: " + r.list))
	}
	return runs
}

func (r checkpoint) covers(seq int64) bool {
	return seq <= r.at.SequenceNumber() || seqset.Count(r.ahead(), seq-1, seq) > 0
}

type entry struct {
	seq int64
	key string
}

// history is the state of the world in one history.
type history struct {
	*rand.Rand

	hub     []entry
	stream  int
	oldest  int // the first event that has not expired
	stored  checkpoint
	now     time.Time
	failing map[string]time.Time // until when a key fails

	step    int
	applied map[int64]int  // when an event was last applied
	settled map[int64]bool // must not be applied again
	expired map[int64]bool

	mostEvents int
	tale       []string
}

type violation string

func (h *history) failf(format string, args ...any) { panic(violation(fmt.Sprintf(format, args...))) }

func (h *history) tellf(format string, args ...any) {
	h.tale = append(h.tale, fmt.Sprintf(format, args...))
}

// play returns what is wrong with a history, or "".
func play(seed uint64) (wrong string, tale []string) {
	h := &history{
		Rand: rand.New(rand.NewPCG(seed, 1)), stored: checkpoint{at: tenure.At(-1)},
		failing: make(map[string]time.Time), now: time.Unix(0, 0),
	}
	defer func() {
		tale = h.tale
		switch v := recover().(type) {
		case nil:
		case violation:
			wrong = string(v)
		default:
			panic(fmt.Sprint("seed ", seed, ": ", v))
		}
	}()
	h.recreateHub()
	for range h.IntN(4) {
		h.failing[nameOf(h.IntN(8))] = h.now.Add(time.Duration(h.IntN(120)) * time.Second)
	}
	h.mostEvents = 5 + h.IntN(40)
	h.live()
	return "", nil
}

func nameOf(key int) string { return "abcdefgh"[key : key+1] }

func (h *history) recreateHub() {
	h.stream++
	h.hub, h.oldest = nil, 0
	h.applied, h.settled, h.expired = make(map[int64]int), make(map[int64]bool), make(map[int64]bool)
	for seq, n := int64(0), 50+h.IntN(100); n > 0; n-- {
		key := nameOf(int(8 * h.Float64() * h.Float64()))
		if h.IntN(8) == 0 {
			key = ""
		}
		h.hub = append(h.hub, entry{seq, key})
		if seq++; h.IntN(20) == 0 {
			seq += int64(h.IntN(5)) // compaction leaves gaps
		}
	}
}

// apply is the effect of the handler on an event.
func (h *history) apply(seq int64) {
	if h.settled[seq] {
		h.failf("event %d is repeated although a checkpoint or a planned move covered it", seq)
	}
	h.step++
	h.applied[seq] = h.step
}

func (h *history) applyFirst(c *Call[entry], n int) {
	for _, e := range c.Events[:n] {
		h.apply(e.seq)
	}
}

func (h *history) callFails(c *Call[entry]) bool {
	return slices.ContainsFunc(c.Events, func(e entry) bool { return h.failing[e.key].After(h.now) })
}

// mayRepeat allows repetitions of the events after a sequence number, apart from those that the checkpoint covers.
func (h *history) mayRepeat(after int64, but checkpoint) {
	for seq := range h.settled {
		if seq > after && !but.covers(seq) {
			delete(h.settled, seq)
		}
	}
}

var (
	earliest  = tenure.Earliest()
	errBroken = errors.New("broken")
)

// claim returns where a new owner starts to read, and which events it omits.
func (h *history) claim() (tenure.Position, []seqset.Range) {
	r := h.stored
	switch {
	case r.stream != h.stream && r.stream != 0:
		return earliest, nil
	case r.foreign: // The checkpoint goes back first, or a later owner could start behind events that are repeated now.
		h.mayRepeat(-1, checkpoint{at: earliest})
		h.put(checkpoint{at: earliest, stream: h.stream})
		return earliest, nil
	}
	return r.at, r.ahead()
}

func (h *history) put(r checkpoint) {
	h.stored = r
	for seq := range h.applied {
		h.settled[seq] = h.settled[seq] || r.covers(seq)
	}
}

// index returns the first event after a sequence number that has not expired.
func (h *history) index(after int64) int {
	i, _ := slices.BinarySearchFunc(h.hub, after+1, func(e entry, seq int64) int { return int(e.seq - seq) })
	return max(i, h.oldest)
}

// end is how an ownership ends.
type end string

const (
	crashes  end = "crashes"
	moves    end = "is drained"
	timesOut end = "does not drain in time" // some of its calls do not return
	finishes end = "handles everything"
)

// checkpointCount is how many events may be handled before a checkpoint covers them.
const checkpointCount = 12

// owner is one run of a partition's handler.
type owner struct {
	*history
	*Scheduler[entry]

	pace *pace

	at       int         // the next event to read
	handled  []int64     // by this owner
	uncovers []int64     // those of them that no checkpoint covers
	writing  *checkpoint // on its way to etcd
}

func (h *history) start() *owner {
	start, runs := h.claim()
	config := Config{Concurrency: 1 + h.IntN(8), Wait: time.Duration(h.IntN(3)) * time.Second, RetryDelay: time.Second}
	config.KeyShare = 1 + h.IntN(5)
	config.Skips = h.IntN(2) == 0
	o := &owner{history: h, Scheduler: New[entry](config), pace: newPace(h, config), at: h.index(start.SequenceNumber())}
	failed, ok := record.DecodeRetries(h.stored.retries)
	if !ok {
		h.failf("not a list of failed events: %s", h.stored.retries)
	}
	o.Resume(start, runs, failed)
	return o
}

func (h *history) own(how end) {
	o := h.start()
	h.tellf("an owner with %d calls starts after %d without %v, and %s",
		o.config.Concurrency, o.read.SequenceNumber(), o.ahead, how)
	for steps := h.IntN(300); steps > 0 || how == finishes; steps-- {
		o.act()
		if steps%16 == 0 {
			o.checkCounts()
		}
		if o.count > h.mostEvents {
			h.failf("%d events are in memory, more than %d", o.count, h.mostEvents)
		}
		if how == finishes && o.at == len(h.hub) && o.count == 0 {
			break
		}
		if steps < -50_000 {
			h.failf("the partition stands still: %d events wait", o.count)
		}
	}
	if how == crashes {
		for _, c := range o.running {
			if !o.callFails(c) && !c.events[0].stored {
				o.applyFirst(c, h.IntN(len(c.Events)+1))
			}
		}
		if o.writing != nil && h.IntN(2) == 0 {
			h.put(*o.writing)
		}
		o.checkRepeats()
		return
	}
	for len(o.running) > 0 {
		if how == timesOut && h.IntN(2) == 0 && !o.running[0].events[0].stored {
			// The call's context is canceled. It may then return nil without having done its work.
			c := o.running[0]
			o.applyFirst(c, h.IntN(len(c.Events)))
			o.End(c)
			continue
		}
		o.finish(0)
	}
	h.put(o.checkpoint())
	for _, seq := range o.handled {
		h.settled[seq] = true
	}
}

// checkCounts compares the scheduler's counters with its events.
func (o *owner) checkCounts() {
	var ready, readyKeys, held, excess, failed int
	for e := o.first; e != nil; e = e.next {
		if e.key.state == keyReady {
			ready++
		}
		if e == e.key.head && e.key.state == keyReady {
			readyKeys++
		}
		if e == e.key.head {
			held += min(e.key.held, e.key.length-1)
		}
		if e == e.key.head && o.config.Concurrency > 1 {
			excess += max(0, e.key.length-e.key.held-o.config.KeyShare)
		}
		if e.failure != nil {
			failed++
		}
	}

	want := [...]int{ready, readyKeys, held, excess, failed}
	if got := [...]int{o.ready, o.readyKeys, o.held, o.excess, len(o.failed)}; got != want {
		o.failf("the counters are %v, not %v", got, want)
	}
}

// act is one random step.
func (o *owner) act() {
	o.now = o.now.Add(time.Duration(o.IntN(300)) * time.Millisecond)
	switch o.IntN(8) {
	case 0, 1, 2:
		if after, worth := o.Jump(1 + o.Int64N(20)); worth {
			o.at = min(o.index(after+o.Int64N(2)), len(o.hub)-1) // The last event of the run may be gone.
		}
		for n := o.IntN(10); n > 0 && o.at < len(o.hub) && o.count < o.mostEvents; n-- {
			e := o.hub[o.at]
			header := Header{Position: tenure.At(e.seq), Key: e.key, Size: 1}
			o.Receive(e, header, o.now)
			o.at++
		}
		if o.at < len(o.hub) && o.hub[o.at].seq-1 > o.read.SequenceNumber() && o.IntN(2) == 0 {
			o.EndPage(tenure.At(o.hub[o.at].seq - 1))
		}
	case 3, 4:
		o.call()
	case 5, 6:
		if len(o.running) > 0 {
			o.finish(o.IntN(len(o.running)))
		}
	case 7:
		switch {
		case o.writing != nil: // etcd applies it.
			r := *o.writing
			o.writing = nil
			o.save(r)
		case len(o.running) > 0 && o.IntN(3) == 0:
			o.ownCheckpoint(o.running[o.IntN(len(o.running))])
		case len(o.uncovers) > 0:
			r := o.checkpoint()
			o.writing = &r
		}
	}
}

// call starts a call, if the scheduler has one.
func (o *owner) call() {
	limit := min(1+o.IntN(5), checkpointCount-len(o.uncovers)-o.inCalls)

	switch c := o.Next(o.now, limit, o.IntN(6)); {
	case c == nil:
		if limit > 0 && len(o.running) == 0 {
			o.pace.retriesAreTimely(o.Due(o.now))
		}
	case !slices.IsSortedFunc(c.Events, func(a, b entry) int { return int(a.seq - b.seq) }):
		o.failf("the events of a call are not in order: %v", c.Events)
	case o.IntN(10) == 0:
		// A withdrawn retry gives its turn back.
		o.Withdraw(c)
		o.pace.retriedAt = time.Time{}
	default:
		o.pace.began(c)
	}
}

// finish ends a call.
func (o *owner) finish(i int) {
	c := o.running[i]
	switch {
	case c.events[0].stored: // A checkpoint covers them already.
		o.pace.ended(c)
		o.End(c)
	case o.callFails(c):
		o.applyFirst(c, o.IntN(len(c.Events)))
		err := o.anyError()
		o.pace.failed(c, err, o.CountFailure(c, err, o.now))
		o.End(c)
	default:
		o.applyFirst(c, len(c.Events))
		for _, e := range c.Events {
			o.handled, o.uncovers = append(o.handled, e.seq), append(o.uncovers, e.seq)
		}
		o.pace.succeeded(c)
		o.Succeeded(c)
	}
}

// anyError returns an error that splits a batch, or one that does not.
func (h *history) anyError() error {
	return []error{errBroken, errBroken, tenure.Transient(errBroken), tenure.RetryAfter(time.Second, errBroken)}[h.IntN(4)]
}

// ownCheckpoint is a checkpoint that covers a call before it ends, with the call's effects in the same transaction.
func (o *owner) ownCheckpoint(c *Call[entry]) {
	if o.callFails(c) || c.events[0].stored {
		return
	}
	o.applyFirst(c, len(c.Events))
	for _, e := range c.Events {
		o.handled = append(o.handled, e.seq)
	}
	o.Store(c)
	o.save(o.checkpoint())
}

func (o *owner) checkpoint() checkpoint {
	at, list := o.Checkpoint()
	return checkpoint{at: at, list: list, retries: o.Retries(), stream: o.stream}
}

func (o *owner) save(r checkpoint) {
	o.put(r)
	o.uncovers = slices.DeleteFunc(o.uncovers, r.covers)
}

func (o *owner) checkRepeats() {
	repeated := 0
	for _, seq := range o.handled {
		if !o.stored.covers(seq) {
			repeated++
		}
	}
	if repeated > checkpointCount {
		o.failf("a crash repeats %d handled events, more than %d", repeated, checkpointCount)
	}
}

// ownWithout is an owner that does not use the list, such as a processor of an Event Hubs SDK. Its store removes the
// list before the owner starts: the owner may repeat some events, and end without a checkpoint.
func (h *history) ownWithout() {
	at, _ := h.claim()
	h.tellf("an owner without the list starts after %d", at.SequenceNumber())
	h.mayRepeat(at.SequenceNumber(), checkpoint{at: at})
	h.put(checkpoint{at: at, stream: h.stream})
	for i, n := h.index(at.SequenceNumber()), h.IntN(20); n > 0 && i < len(h.hub); i, n = i+1, n-1 {
		if h.failing[h.hub[i].key].After(h.now) {
			break
		}
		h.apply(h.hub[i].seq)
		if h.IntN(6) == 0 {
			h.put(checkpoint{at: tenure.At(h.hub[i].seq), stream: h.stream})
		}
	}
}

// reset is an operator who wants events to be handled again. The tool may keep fields that it does not know. One that
// writes the same position again must know the list, and remove it.
func (h *history) reset() {
	to := h.Int64N(h.stored.at.SequenceNumber()+2) - 1
	h.tellf("an operator resets the checkpoint from %d to %d", h.stored.at.SequenceNumber(), to)
	if to == h.stored.at.SequenceNumber() {
		h.stored.list = ""
	}
	h.stored.at = tenure.At(to)
	h.mayRepeat(to, checkpoint{at: h.stored.at})
	for seq := range h.applied {
		if seq > to {
			delete(h.applied, seq)
		}
	}
}

func (h *history) expire() {
	for n := h.IntN(20); n > 0 && h.oldest < len(h.hub); n-- {
		h.expired[h.hub[h.oldest].seq] = true
		h.oldest++
	}
	h.tellf("%d events have expired", h.oldest)
}

func (h *history) live() {
	for range 2 + h.IntN(8) {
		switch n := h.IntN(20); {
		case n < 8:
			h.own(crashes)
		case n < 13:
			h.own(moves)
		case n < 15:
			h.own(timesOut)
		case n < 16:
			h.ownWithout()
		case n < 17 && h.stored.stream == h.stream:
			h.reset()
		case n < 18:
			h.expire()
		case n < 19:
			h.stored.foreign = true
			h.tellf("the offset is no longer valid")
		case h.IntN(3) == 0:
			h.recreateHub()
			h.tellf("the hub is recreated")
		}
	}
	h.own(finishes)
	h.checkEnd()
}

func (h *history) checkEnd() {
	type application struct {
		seq  int64
		step int
	}
	last := make(map[string]application)
	for _, e := range h.hub {
		step, applied := h.applied[e.seq]
		switch {
		case h.expired[e.seq]: // A failed call may have applied it.
			continue
		case !applied:
			h.failf("event %d of key %q is lost", e.seq, e.key)
		}
		if older := last[e.key]; e.key != "" && older.step > step {
			h.failf("key %q: event %d was applied after event %d, which was not applied again", e.key, older.seq, e.seq)
		}
		last[e.key] = application{e.seq, step}
	}
	end := h.hub[len(h.hub)-1].seq
	if h.oldest < len(h.hub) && (h.stored.at.SequenceNumber() != end || h.stored.list != "") {
		h.failf("everything is handled, but the checkpoint is %d, not %d", h.stored.at.SequenceNumber(), end)
	}
}

// A list survives encoding, and belongs to one position.
func TestList(t *testing.T) {
	t.Parallel()
	runs := []seqset.Range{{From: 43, To: 1000}, {From: 1003, To: 1042}}
	text := seqset.Encode(41, 3, runs)
	require.Equal(t, "41,3,1,958,2,40", text)
	found, blocked, ok := seqset.Decode(text, new(int64(41)))
	require.True(t, ok)
	require.Equal(t, runs, found)
	require.EqualValues(t, 3, blocked)
	found, _, ok = seqset.Decode(text, new(int64(40)))
	require.True(t, ok)
	require.Empty(t, found)
	require.EqualValues(t, 958-10+5, seqset.Count(runs, 52, 1007))
}

// Sequence numbers that are far apart, such as timestamps, make long ranges.
func TestList_IsCutOffToFitInRecord(t *testing.T) {
	t.Parallel()
	runs := make([]seqset.Range, 20_000)
	for i := range runs {
		runs[i] = seqset.Range{From: int64(2*i+1) << 40, To: int64(2*i+2) << 40}
	}

	text, wasCut := seqset.Cut(seqset.Encode(0, 0, runs))
	require.True(t, wasCut)
	require.InDelta(t, seqset.MaxBytes-20, len(text), 20)

	found, _, ok := seqset.Decode(text, new(int64(0)))
	require.True(t, ok)
	require.Equal(t, runs[:len(found)], found)
}

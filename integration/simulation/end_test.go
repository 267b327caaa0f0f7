package simulation

import (
	"context"
	"slices"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/groups"
)

// This file has a further process that calls RunToEnd, and exits when that returns.

// runToEnd starts it on a machine of its own, which shares an outage of the broker with the step's machine.
func (w *world) runToEnd(s step) {
	if f := w.faultOn(s.Machine, func(how failure) bool { return how == failUnreachable }); f != nil && !f.isLasting() {
		w.faults = append(w.faults, &fault{how: f.how, machine: len(w.machines), from: w.now(), until: f.until})
	}

	w.startsToEnd = true
	w.addMachine()
	w.startsToEnd = false
}

// toEnd is its consumer.
type toEnd struct {
	*consumer.Consumer

	m *member

	ends       map[string]consumer.Bounds // the first that it was given, by partition
	ignoreStop func() bool                // keeps the stop of its process from canceling the call

	stopsItself  bool          // It has begun to leave, and was not canceled.
	confirmsFrom time.Duration // when it has first asked for bounds after it has left, or 0
}

// stayingMembers returns the live members of the other processes. An operator cannot count on a process that exits at
// the end of one stream, because it leaves its other groups too.
func (g *group) stayingMembers() []*member {
	return filter(g.liveMembers(), func(m *member) bool {
		return !slices.ContainsFunc(m.process.members, (*member).runsToEnd)
	})
}

func (m *member) runsToEnd() bool {
	_, is := m.runner.(*toEnd)
	return is
}

// newToEnd is consumer.New for it.
func (m *member) newToEnd(handler consumer.Handler[*event]) (*toEnd, error) {
	c := &toEnd{m: m, ends: make(map[string]consumer.Bounds)}

	// The other rules have to know that the member leaves. If that canceled the call, one that gives up would have a
	// reason, and one that hangs would return.
	stop := func() {
		if c.ignoreStop() {
			c.stopsItself = true
		}

		m.process.stop()
	}

	options := m.consumerOptions()
	options.Driver = options.Driver.Copy()
	options.Driver.OnRemaining = func(partitions int, _ int64) {
		defer m.process.w.lock()()

		if partitions == 0 {
			stop()
		}
	}

	// It also leaves if a partition has lost its end. Until its drain is over, only the log shows that. If it leaves
	// for no reason, the rules still expect it to keep its partitions.
	options.Logger = options.Logger.WithOptions(zap.Hooks(func(entry zapcore.Entry) error {
		if entry.Message != "leaving the group" {
			return nil
		}

		defer m.process.w.lock()()

		if slices.ContainsFunc(m.group.partitions, c.hasLostEnd) {
			stop()
		}

		return nil
	}))

	var err error
	c.Consumer, err = consumer.New(m.process.client, stream{m}, handler, options)

	return c, err
}

// Run calls RunToEnd, and checks its result.
func (c *toEnd) Run(process context.Context) error {
	m, w := c.m, c.m.process.w
	defer w.lock()()

	ctx, cancel := context.WithCancel(context.WithoutCancel(process))
	defer cancel()

	c.ignoreStop = context.AfterFunc(process, cancel)

	began := w.now()
	truncated := filter(m.group.partitions, (*partition).lacksPause)

	var earlier []*event
	for _, p := range m.group.partitions {
		earlier = slices.Concat(earlier, p.log.events)
	}

	var err error
	w.unlocked(func() { err = c.RunToEnd(ctx) })
	w.tracef("%v has run %s to its end: %v", m, m.group.id.Stream, err)

	if err == nil {
		m.endsAreReached(earlier)
	} else {
		c.earlyEndsHaveCause(ctx, err)
	}

	// The model's watch has yet to deliver the pauses.
	w.after(w.requests(), func() { c.truncatedEndsPause(truncated, began) })

	m.process.stop()
	return nil
}

// asks records a request for bounds.
func (c *toEnd) asks() {
	p := c.m.process

	// If etcd is unreachable, its record outlasts its leave.
	hasLeft := c.m.leftAt >= p.stoppedAt || !p.w.reachesEtcd(p.stoppedAt)
	if c.stopsItself && hasLeft && c.confirmsFrom == 0 {
		c.confirmsFrom = p.w.now()
	}
}

// timeToConfirmEnd returns for how long RunToEnd has waited for bounds after its leave, up to the documented limit.
func (m *member) timeToConfirmEnd() time.Duration {
	c, exits := m.runner.(*toEnd)
	if !exits || c.confirmsFrom == 0 {
		return 0
	}

	return min(m.process.w.now()-c.confirmsFrom, 30*time.Second)
}

// gets records the bounds that the broker returns.
func (c *toEnd) gets(id string, bounds consumer.Bounds) {
	if _, isKnown := c.ends[id]; !isKnown {
		c.ends[id] = bounds
	}
}

// mayAwait reports whether a partition gives the call a reason to go on.
func (c *toEnd) mayAwait(p *partition) bool {
	end, isKnown := c.ends[p.id]
	if !isKnown {
		// It retries transient errors before it joins.
		return c.m.joinedAt == 0 && (p.log.rateLimit > 0 || c.m.isBroken())
	}

	at := p.log.checkpoint.Position
	isComparable := at.HasSequenceNumber() && at.Generation() == end.Generation
	pause := decode[groups.Control](p.group.records["control/pause/"+p.id])

	return !isComparable || at.SequenceNumber() < end.Latest.SequenceNumber() || pause.Survived != ""
}

// hasLostEnd reports whether a partition gives the call a reason to give up.
func (c *toEnd) hasLostEnd(p *partition) bool {
	// An operator may resume a truncated partition between the call's read and its leave.
	wasPausedAsTruncated := p.log.truncatedAt > 0 && p.log.pausedAt > 0

	return wasPausedAsTruncated || c.wasRecreated(p)
}

// wasRecreated reports whether the partition has another generation than its end.
func (c *toEnd) wasRecreated(p *partition) bool {
	generation := c.ends[p.id].Generation
	return generation != "" && generation != p.log.generationName()
}

// lacksPause reports whether a truncation has left the checkpoint beyond the last event, and no pause records that.
func (p *partition) lacksPause() bool {
	l, at := p.log, p.log.checkpoint.Position
	return l.isTruncated() && l.isCurrent(at) && at.SequenceNumber() >= l.next && p.pause().Survived == ""
}

func TestGenerator_RunsToEnd(t *testing.T) {
	for seed := range uint64(200) {
		if s := generate(seed); s.has("to end") {
			return
		}
	}

	t.Fatal("no scenario calls RunToEnd, so endsAreReached checks nothing")
}

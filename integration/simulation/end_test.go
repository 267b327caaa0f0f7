package simulation

import (
	"context"
	"slices"
	"testing"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/tenure-go/tenure/consumer"
)

// This file has a further process that calls RunToEnd, and exits when that returns.

// runToEnd starts it on a machine of its own.
func (w *world) runToEnd(step) {
	w.startsToEnd = true
	w.addMachine()
	w.startsToEnd = false
}

// toEnd is its consumer.
type toEnd struct {
	*consumer.Consumer

	m *member
}

// stayingMembers returns the other live members. An operator cannot count on one that exits at the end.
func (g *group) stayingMembers() []*member {
	return filter(g.liveMembers(), func(m *member) bool {
		_, exits := m.runner.(toEnd)
		return !exits
	})
}

// newToEnd is consumer.New for it.
func (m *member) newToEnd(handler consumer.Handler[*event]) (toEnd, error) {
	// The other rules have to know that the member leaves.
	stop := func() {
		defer m.process.w.lock()()

		m.process.stop()
	}

	options := m.consumerOptions()
	options.Driver = options.Driver.Copy()
	options.Driver.OnRemaining = func(partitions int, _ int64) {
		if partitions == 0 {
			stop()
		}
	}

	// It also leaves if a partition is recreated. Until its drain is over, only the log shows that.
	options.Logger = options.Logger.WithOptions(zap.Hooks(func(entry zapcore.Entry) error {
		if entry.Message == "leaving the group" {
			stop()
		}

		return nil
	}))

	c, err := consumer.New(m.process.client, stream{m}, handler, options)
	return toEnd{Consumer: c, m: m}, err
}

// Run accepts any error, because many faults are a reason to stop before the end.
func (c toEnd) Run(ctx context.Context) error {
	m, w := c.m, c.m.process.w
	defer w.lock()()

	var earlier []*event
	for _, p := range m.group.partitions {
		earlier = slices.Concat(earlier, p.log.events)
	}

	var err error
	w.unlocked(func() { err = c.RunToEnd(ctx) })
	w.tracef("%v has run %s to its end: %v", m, m.group.id.Stream, err)

	if err == nil {
		m.endsAreReached(earlier)
	}

	m.process.stop()
	return nil
}

func TestGenerator_RunsToEnd(t *testing.T) {
	for seed := range uint64(200) {
		if s := generate(seed); s.has("to end") {
			return
		}
	}

	t.Fatal("no scenario calls RunToEnd, so endsAreReached checks nothing")
}

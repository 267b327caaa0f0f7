package consumer_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

// The group has handled all events, and retention has since dropped the first 900.
func TestReset_BeforeRetentionCountsNothingAsExpired(t *testing.T) {
	t.Parallel()

	for name, test := range map[string]struct {
		to       tenure.Position
		warnings int
	}{
		"earliest": {tenure.Earliest(), 0},
		"a number": {tenure.At(5), 1},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			w.store(tenure.Checkpoint{Position: at("a", 909)})
			w.reset(test.to)

			p := w.start(newTopic("a", 900, 909), w.each(nil), options{})
			w.awaitHandled(10)

			require.Zero(t, p.expired(t))
			require.Len(t, w.logged("expired"), test.warnings)
		})
	}
}

// Once an owner has started at the earliest event, that position is like any other.
func TestReset_IsClearedInIdlePartition(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.reset(tenure.Earliest())
		s := newTopic("a", 0, -1)

		first := w.start(s, w.each(nil), options{})
		w.await("the reset is cleared", func() bool { return !w.checkpoint().Reset })
		require.NoError(t, first.stop())

		s.set("a", 5, 9)
		second := w.start(s, w.each(nil), options{})
		w.awaitHandled(5)
		require.Equal(t, 5, second.expired(t))
	})
}

func TestReset_ToEarliestAppliesToAnyGeneration(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.store(tenure.Checkpoint{Position: at("old", 999)})
		w.reset(tenure.Earliest())

		p := w.start(newTopic("new", 5, 9), w.each(nil), options{})
		w.awaitHandled(5)

		require.Equal(t, between(5, 9), w.handled())
		require.Zero(t, p.expired(t))
	})
}

// The topic is mirrored to another cluster, where it has another ID, and event 999 has the number 799.
func TestReset_ToMirrorRepeatsNothing(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.store(tenure.Checkpoint{Position: at("old", 999)})
		w.reset(tenure.At(799))

		// The consumer cannot know which of the topics the number is meant for.
		w.start(newTopic("new", 0, 809), w.each(nil), options{})
		require.Contains(t, w.awaitPause(), "--to sequence:799 --generation new")

		// Resuming the partition does not tell it.
		w.resume()
		w.await("it is paused again", func() bool { return len(w.logged("partition paused")) == 2 })
		w.awaitPause()

		// The command in the reason does.
		w.reset(at("new", 799))
		w.resume()
		pass(time.Minute)
		require.Equal(t, between(800, 809), w.handled())
	})
}

// Each skip is followed by a deploy, and none is at the checkpoint's position, because an older key waits.
func TestSkips_AreCountedAcrossMovesUntilReset(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		bad := w.each(func(n int64) error {
			if n == 0 {
				return tenure.RetryAfter(time.Hour, errBroken)
			}
			return tenure.Permanent(errBroken)
		})

		for events := range int64(6) {
			p := w.start(backlog(events+2, keys(100)), bad, options{Concurrency: 4, MaxConsecutiveSkips: 3})
			pass(20 * time.Second)
			require.NoError(t, p.stop())
		}

		require.Equal(t, []int64{1, 2, 3}, w.skipped())
		require.Equal(t, 3, w.checkpoint().Skips)

		w.reset(tenure.At(3))
		require.Zero(t, w.checkpoint().Skips)
	})
}

// The stream has no bounds, and reports what it has dropped in its pages. The group had handled all of that.
func TestReset_WithoutBoundsCountsNothingAsExpired(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.rewrite(909)
		w.reset(tenure.Earliest())

		retained := numbered(between(900, 909)...)
		retained.Expired = 900

		p := w.start(pages(retained), w.each(nil), options{})
		w.awaitHandled(10)
		require.Zero(t, p.expired(t))
	})
}

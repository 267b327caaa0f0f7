package consumer_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
)

func TestTruncation_PausesAlthoughStreamGrowsBackDuringTakeover(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s, db := newTopic("g", 0, 99), newDatabase(w)
		db.consume(s, options{})

		// The broker loses 20 events, and gets 30 new ones while the next owner waits for its ledger.
		s.set("g", 0, 79)
		db.before = func(string) error {
			s.set("g", 0, 109)
			return nil
		}

		w.start(s, db.handler(), options{})
		pass(time.Minute)
		require.Len(t, w.logged("partition paused"), 1)
	})
}

func TestTruncation_IsNotHiddenByRewind(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The reader waits for events, so the ledger is the first to notice a restore.
		s, db := newTopic("g", 0, 9), newDatabase(w)
		restore := db.backup()
		w.start(stating{backlog(10), func(source *consumer.Source) { source.Bounds = s.bounds }}, db.handler(), options{})
		pass(10 * time.Second)

		// The stream is in the same database.
		restore()
		s.set("g", 0, -1)

		pass(10 * time.Second)
		require.Len(t, w.logged("partition paused"), 1)
		require.Empty(t, w.logged("rewinding"))
	})
}

func TestTruncation_OfDelayedEventPauses(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("g", 0, 10)
		p := w.start(s, w.each(failsAt(tenure.RetryAfter(time.Hour, errBroken), 10)), options{})
		pass(10 * time.Second)
		require.NoError(t, p.stop())

		// The checkpoint's position is still within the bounds. But the next event 10 would wait for an hour.
		s.set("g", 0, 9)
		w.start(s, w.each(nil), options{})
		pass(10 * time.Second)
		require.Len(t, w.logged("partition paused"), 1)
	})
}

func TestLatest_IsStoredWhileBatchFills(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// The reader resolves "latest" without reporting it. The partition moves before its first call.
		p := w.start(pages(numbered(100, 101)), consumer.Batch(100, time.Minute, w.record), options{})
		pass(10 * time.Second)
		require.NoError(t, p.stop())

		require.Empty(t, w.handled())
		require.EqualValues(t, 99, w.checkpoint().SequenceNumber)
	})
}

func TestLatest_SurvivesOutageOfLedger(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s, db, began := newTopic("g", 0, 99), newDatabase(w), time.Now()
		s.start = consumer.StartAtLatest
		db.before = func(call string) error {
			if call == "Resume" && time.Since(began) < 20*time.Second {
				return errBroken
			}

			return nil
		}

		// Events arrive after the start was chosen, and before the database is up.
		w.start(s, db.handler(), options{})
		pass(5 * time.Second)
		s.set("g", 0, 149)

		pass(time.Minute)
		require.Equal(t, between(100, 149), db.effects())
	})
}

func TestGeneration_GainedDuringRunShowsRecreation(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("", 0, 9)
		w.start(s, w.each(nil), options{})
		w.awaitHandled(10)

		// The broker is upgraded, and later the partition is recreated with more events.
		s.set("a", 0, 19)
		pass(10 * time.Second)
		s.set("b", 0, 29)
		pass(10 * time.Second)

		require.Equal(t, append(upTo(20), upTo(30)...), w.handled())
	})
}

func TestGeneration_IsGainedBehindFailingEvent(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := newTopic("", 0, 9)
		w.start(s, w.each(failsAt(errBroken, 5)), options{})
		w.awaitHandled(5)

		s.set("a", 0, 9)
		pass(10 * time.Second)
		require.Equal(t, "a", w.checkpoint().Stream)
	})
}

func TestExpiry_IgnoresUnusedNumbers(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		// Partitions share their numbers. This one has dropped its events up to 9, which were handled.
		bounds := newTopic("g", 10, 5000).bounds
		s := stating{pages(numbered(5000)), func(source *consumer.Source) { source.Bounds = bounds }}
		w.rewrite(9)

		p := w.start(s, w.each(nil), options{})
		w.awaitHandled(1)
		require.Zero(t, p.expired(t))
	})
}

//go:build integration

package exactlyonce

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

// Two groups of the same stream each apply all events, once.
func TestRecord_IsSeparateForEachGroup(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a := w.start("a")

		received := 0
		handleAs := func(group tenure.Group) error {
			p := w.partition("0")
			p.Group = group

			ledger := a.db.eventLedger(p, func(_ context.Context, _ execute, events []event) error {
				received += len(events)
				return nil
			})
			return ledger.Apply(t.Context(), span(0, 1))
		}

		// One group has applied two events. The other still receives them.
		other := tenure.NewGroup("orders", "count")
		require.NoError(t, a.handle(0, 1))
		require.NoError(t, handleAs(other))
		require.Equal(t, 2, received)

		// Neither receives them again.
		require.NoError(t, handleAs(other))
		require.NoError(t, handleAs(w.group))
		require.Equal(t, 2, received)
		w.requireEffects(2)
	})
}

// A recreated stream reuses sequence numbers for other events, which must not count as applied.
func TestRecord_IsSeparateForEachGeneration(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		const eventsOf = `select count(distinct event) from effects where stream = $1`
		w := newWorld(t, c)
		a := w.start("a")
		b := w.start("b")

		// The stream is recreated between two owners.
		a.claim("created on Monday")
		require.NoError(t, a.handle(0, 2))
		b.claim("created on Tuesday")
		require.NoError(t, b.handle(0, 4))

		// The first owner still has an event of the old stream, with a number that the new one has used.
		require.NoError(t, a.handle(3, 3))
		require.Equal(t, 4, w.queryInt(eventsOf, "created on Monday"))
		require.Equal(t, 5, w.queryInt(eventsOf, "created on Tuesday"))
		require.Equal(t, 9, w.countEffects())

		// It sees the recreation, starts over, and finds the new stream's record. Only event 5 is new.
		a.use("0", a.apply)
		a.generation = "created on Tuesday"
		require.NoError(t, a.ledger.Resume(t.Context(), a.generation, false))
		require.Equal(t, a.generation, a.ledger.Record().Generation)
		require.NoError(t, a.handle(0, 5))
		require.Equal(t, 10, w.countEffects())
	})
}

// A function may change the search_path of its connection, which the pool then gives to other calls. They must still
// find the same record.
func TestRecord_IgnoresSearchPathChanges(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		w.exec(`create schema tenant; create table tenant.effects (like effects including all)`)

		// Each call leaves its connection in the other schema.
		a := w.start("a")
		a.beforeCommit = executing(`set search_path = tenant`)
		a.handleSingly(0, 4)

		// The next owner finds all five events recorded, whichever table has their effects.
		require.NoError(t, w.start("b").handle(0, 5))
		require.Equal(t, 6, w.queryInt(`select (select count(*) from effects) + (select count(*) from tenant.effects)`))
	})
}

// A key that keeps failing leaves a hole with each of its events. No row gets long, because long rows are slow to
// update.
func TestRecord_RowsStayShort(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		const events = 20 * maxRanges
		const maxRangesInRow = `select max((select count(*) from unnest(events))) from tenure_events`
		w := newWorld(t, c)

		// Only the odd events are applied. Their ranges are spread over several rows.
		w.start("a").handleEveryOther(1, events-1)
		require.LessOrEqual(t, w.queryInt(maxRangesInRow), maxRanges+2)

		// The next owner reads all of these rows, and applies only the even events.
		next := w.start("next")
		require.NoError(t, next.handle(0, events-1))
		w.requireEffects(events)

		// With the holes filled, the row that records the later events has few ranges.
		next.handleSingly(events, 2*events-1)
		const latestRow = `select id from tenure_events order by upper(events) desc limit 1`
		require.LessOrEqual(t, w.queryInt(maxRangesInRow+` where id = (`+latestRow+`)`), minSaving)
	})
}

// A full row is used again once its holes are filled. Otherwise a long epoch would add rows without limit.
func TestRecord_RowsAreReused(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		const size, rounds = 8 * maxRanges, 6
		w := newWorld(t, c)
		a := w.start("a")

		// In each round, the odd events fill several rows. The even ones, whose key was failing, follow later.
		for round := range int64(rounds) {
			first := round * size
			last := first + size - 1
			a.handleEveryOther(first+1, last)
			a.handleEveryOther(first, last)
		}

		w.requireEffects(rounds * size)
		require.LessOrEqual(t, w.queryInt(`select count(*) from tenure_events`), size/maxRanges)
	})
}

// An epoch must not add a row while a takeover is in progress. That row would survive the takeover, and the replaced
// epoch could keep writing it.
func TestRecord_ReplacedEpochAddsNoRows(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a := w.start("a")

		// One call occupies the only row. Another process has registered its epoch, but has not committed yet.
		finishFirst := a.pauseBeforeCommit(0)
		takeover := w.inTransaction(`update tenure_stream set epoch = epoch + 1`)

		// A second call needs another row, and must wait for that takeover.
		secondHandled := w.inBackground(func() error { return a.handle(1, 1) })
		w.awaitBlocked(1)

		// It then finds its epoch replaced, and begins a new one.
		require.NoError(t, takeover.Commit())
		require.NoError(t, finishFirst())
		require.NoError(t, secondHandled())
		w.requireEffects(2)
	})
}

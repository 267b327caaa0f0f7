//go:build integration

package exactlyonce

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/record/seqset"
)

// A request removes the later events of one partition from the record, and is carried out only once. Otherwise a former
// owner could make the record forget the events that have been applied since.
func TestForget_RemovesLaterNumbersOnce(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a := w.start("a")
		require.NoError(t, a.handle(0, 9))
		require.NoError(t, a.alsoOwn("1").handle(0, 9))

		// The next owner of partition 0 forgets the events after 3, and applies them again.
		next := w.start("next")
		require.NoError(t, next.ledger.Forget(t.Context(), "request", 3))
		require.NoError(t, next.handle(0, 11))
		require.Equal(t, 8, w.queryInt(`select count(*) from effects where process = 'next' and event > 3`))
		require.EqualValues(t, 4, next.duplicates.Load())

		// An owner that was paused carries out the same request.
		require.NoError(t, w.start("late").ledger.Forget(t.Context(), "request", 3))

		// That has no effect, and the other partition was never affected.
		for partition, last := range map[string]int64{"0": 11, "1": 9} {
			reader := next.alsoOwn(partition)
			require.NoError(t, reader.takeOver(t.Context()))
			require.Equal(t, []seqset.Range{{From: 0, To: last}}, reader.ledger.Record().Applied)
		}
	})
}

// A call that is still open must not write forgotten events back into the record.
func TestForget_WaitsForTransactionsOfFormerOwner(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		former := w.start("former")
		next := w.start("next")

		// The next owner is to forget all events while the former one is applying event 0.
		resume := former.pauseBeforeCommit(0)
		forgotten := w.inBackground(func() error { return next.ledger.Forget(t.Context(), "request", -1) })
		w.awaitBlocked(1)

		// Whether that call commits or is terminated, the record ends up empty.
		_ = resume()
		require.NoError(t, forgotten())
		next.claim("")
		require.Empty(t, next.ledger.Record().Applied)
	})
}

//go:build integration

package exactlyonce

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/consumer"
)

func TestForget_RemovesLaterNumbersOnce(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a := w.start("a")
		require.NoError(t, a.handle(0, 9))
		a.use("1", a.apply)
		require.NoError(t, a.handle(0, 9))

		b := w.start("b")
		require.NoError(t, b.ledger.Forget(t.Context(), "request", 3))
		require.NoError(t, b.handle(0, 11))
		require.Equal(t, 8, w.number(`select count(*) from effects where process = 'b' and event > 3`))
		require.EqualValues(t, 4, b.duplicates.Load())

		// An owner that was paused carries out the same request.
		require.NoError(t, w.start("late").ledger.Forget(t.Context(), "request", 3))
		for partition, last := range map[string]int64{"0": 11, "1": 9} {
			b.use(partition, b.apply)
			require.NoError(t, b.ledger.Resume(t.Context(), "", true))
			require.Equal(t, []consumer.Range{{From: 0, To: last}}, b.ledger.Record().Applied)
		}
	})
}

func TestForget_WaitsForTransactionsOfFormerOwner(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		a, b := w.start("a"), w.start("b")
		finish := a.hold()

		forgotten := make(chan error, 1)
		go func() { forgotten <- b.ledger.Forget(t.Context(), "request", -1) }()
		w.awaitLock()
		_ = finish() // It commits, or it is terminated.
		require.NoError(t, <-forgotten)

		b.resume("", true)
		require.Empty(t, b.ledger.Record().Applied)
	})
}

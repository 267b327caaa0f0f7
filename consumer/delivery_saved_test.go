package consumer_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/groups"
)

func rejectAll(int64) error { return errRejected }

// skipUpTo runs a handler that rejects all events, until the checkpoint is at the end of the stream.
func (w *world) skipUpTo(last int64, s consumer.Stream[int64], h handler) {
	w.t.Helper()

	p := w.start(s, h, options{MaxConsecutiveSkips: 10 * groups.MaxSaved, SkipAfter: 1})
	w.await("all events are covered", func() bool { return w.checkpoint().SequenceNumber == last })
	require.NoError(w.t, p.stop())
}

func TestSaved_OnlyTheseRecordsAreDeleted(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		saving := w.each(rejectAll).OnSkip(deadLetterIn(0))

		// The first release has no OnSkip, and an operator's skip calls none.
		w.skipUpTo(1, backlog(2), w.each(rejectAll))
		w.skip(2)

		// The count of saved records includes those of the previous owner.
		w.skipUpTo(499, backlog(500), saving)
		w.skipUpTo(1009, backlog(1010), saving)
		require.Equal(t, append(upTo(3), between(10, 1009)...), w.skipped())

		// A replay skips the event of the oldest record again, which displaces no other.
		w.reset(tenure.At(9))
		w.skipUpTo(10, backlog(11), saving)
		require.Equal(t, append(upTo(3), between(10, 1009)...), w.skipped())
	})
}

func TestSaved_RecordsStayIfProgramNeedsThem(t *testing.T) {
	t.Parallel()
	const events = groups.MaxSaved + 5

	for name, handlerOf := range map[string]func(*world) handler{
		"StartAfter": func(*world) handler { return settleEach(fromEmptySnapshot, rejectAll) },
		"WithLedger": func(w *world) handler {
			db := newDatabase(w)
			db.reject(upTo(events)...)
			return db.handler()
		},
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			save := func(context.Context, event, error) error { return nil }

			w.skipUpTo(events-1, backlog(events), handlerOf(w).OnSkip(save))
			require.Len(t, w.skipped(), events)
		})
	}
}

package consumer_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// checkpointWrites returns how often the checkpoint of partition 0 was written.
func (w *world) checkpointWrites() int64 {
	w.t.Helper()
	client, _ := w.Client()
	got, err := client.Get(w.ctx, keyOf("checkpoint", "0"))
	require.NoError(w.t, err)
	return got.Kvs[0].Version
}

// repeatsAtMost returns a handler which checks that a crash after any event would repeat at most count events.
func (w *world) repeatsAtMost(count int64) handler {
	return w.each(func(int64) error {
		handled := int64(len(w.handled())) + 1
		c := w.checkpoint()
		covered := c.SequenceNumber + 1 + seqset.Count(c.handledAhead(), c.SequenceNumber, seqset.Last(c.handledAhead()))
		assert.LessOrEqual(w.t, handled-covered, count)
		return nil
	})
}

// A partition handles half of CheckpointCount in each interval, so the periodic checkpoints are enough.
func TestCheckpoint_PeriodicOnesCountTowardsLimit(t *testing.T) {
	t.Parallel()
	for _, concurrency := range []int{1, 8} {
		subtest(t, strconv.Itoa(concurrency), func(t *testing.T, w *world) {
			s, _ := steady(97*time.Millisecond, keys(50))
			w.start(s, w.repeatsAtMost(100), options{CheckpointCount: 100, Concurrency: concurrency})
			pass(21 * time.Second)

			before := w.checkpointWrites()
			pass(time.Minute)
			require.EqualValues(t, 12, w.checkpointWrites()-before)
		})
	}
}

// A periodic checkpoint that etcd has not acknowledged does not count, whether or not it was stored.
func TestCheckpoint_UnacknowledgedOneDoesNotCount(t *testing.T) {
	t.Parallel()
	for name, lost := range map[string]etcdsim.Direction{"request": etcdsim.ToServer, "response": etcdsim.ToClient} {
		for _, concurrency := range []int{1, 8} {
			subtest(t, name+"/"+strconv.Itoa(concurrency), func(t *testing.T, w *world) {
				// Times count from the phase at which a process with this owner ID stores its checkpoints.
				pass(3500 * time.Millisecond)

				// The checkpoint at 15 s covers 70 events, and the next one would cover 140.
				s, _ := steady(72*time.Millisecond, keys(50))
				p := w.start(s, w.repeatsAtMost(100), options{
					CheckpointCount: 100, Concurrency: concurrency, LeaseTTL: time.Minute,
				})
				pass(15100 * time.Millisecond)
				require.EqualValues(t, 69, w.checkpoint().SequenceNumber)

				// That one is not acknowledged. Calls stop at the limit, before it is overdue at 25 s.
				pass(4800 * time.Millisecond)
				acknowledged := w.checkpoint().SequenceNumber + 1
				p.link.Cut(lost)
				pass(5 * time.Second)
				require.LessOrEqual(t, int64(len(w.handled())), acknowledged+100)

				// They continue once etcd responds.
				p.link.Heal()
				w.awaitHandled(500)
				require.Subset(t, w.handled(), upTo(400))
			})
		}
	}
}

//go:build integration

package exactlyonce

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/consumer"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/ledger"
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
			records, err := b.ledger.Records(t.Context())
			require.NoError(t, err)
			require.Equal(t, []consumer.Record{{Applied: []consumer.Range{{From: 0, To: last}}}}, records)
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

		records, err := b.ledger.Records(t.Context())
		require.NoError(t, err)
		require.Empty(t, records)
	})
}

// history runs consumers of one partition, one after the other, and changes the checkpoint in between.
type history struct {
	*world

	etcd    *clientv3.Client
	records *groups.Store
}

func newHistory(t *testing.T) *history {
	t.Helper()
	h := &history{world: newWorld(t, clients()[0])}
	h.etcd = h.startEtcd()

	var err error
	h.records, err = groups.Open(h.etcd, "", zap.NewNop())
	require.NoError(t, err)
	t.Cleanup(func() { h.records.Close() })
	return h
}

// boundedStream has the events from 0 to last.
type boundedStream struct {
	consumer.Stream[int64]

	generation string
	last       int64
}

func (s boundedStream) Bounds(context.Context, string) (consumer.Bounds, error) {
	return consumer.Bounds{Generation: s.generation, Earliest: tenure.Earliest(), Latest: tenure.At(s.last)}, nil
}

func (h *history) snapshot() *groups.Snapshot {
	h.t.Helper()
	mirror, err := h.records.Watch(h.t.Context(), h.group, &groups.WatchOptions{Checkpoints: true})
	require.NoError(h.t, err)
	defer mirror.Close()
	return mirror.Snapshot()
}

// consumeUpTo resumes the partition, and runs a consumer until it has reached the last event or paused the partition.
// It returns the reason of the pause.
func (h *history) consumeUpTo(isBounded bool, generation string, last int64) (reason string) {
	h.t.Helper()
	require.NoError(h.t, h.records.RemoveControl(h.t.Context(), h.group, groups.Pause, "0"))

	events := span(0, last)
	stream := consumer.Stream[int64](boundedStream{h.stream(map[string][]event{"0": events}), generation, last})
	if !isBounded {
		for i := range events {
			events[i].Position = events[i].Position.WithGeneration(generation)
		}
		stream = h.stream(map[string][]event{"0": events})
	}

	p := h.start("a")
	options := consumer.Options{Options: balancer.Options{Logger: zap.NewNop()}}
	options.CheckpointInterval = 100 * time.Millisecond
	_, stop := h.run(h.etcd, stream, p.db.events("effects", 100, p.apply), options)
	defer stop()

	require.Eventually(h.t, func() bool {
		seen := h.snapshot()
		reason = seen.Controls.Paused["0"].Reason
		return reason != "" || seen.Checkpoints["0"].Position == tenure.At(last).WithGeneration(generation)
	}, time.Minute, 20*time.Millisecond)
	return reason
}

// reset does what "tenure checkpoint reset" does.
func (h *history) reset(to tenure.Position, request string) {
	h.t.Helper()
	seen := h.snapshot()
	to = to.WithGeneration(seen.Checkpoints["0"].Position.Generation())

	checkpoint := tenure.Checkpoint{Group: h.group, PartitionID: "0", Position: to, Ledger: request}
	require.NoError(h.t, h.records.RewriteCheckpoints(h.t.Context(), seen, []tenure.Checkpoint{checkpoint}, nil))
}

func (h *history) effects() int { return h.number(`select count(*) from effects`) }

func TestReset_AcrossGenerationPauses(t *testing.T) {
	t.Parallel()

	for name, test := range map[string]struct {
		isBounded bool
		to        tenure.Position
	}{
		"bounds":               {true, tenure.Earliest()},
		"no bounds":            {false, tenure.Earliest()},
		"by one event":         {true, tenure.At(18)},
		"a deleted checkpoint": {true, tenure.Position{}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newHistory(t)

			// The stream gains a generation. Reading on is safe, and so is going back within the new record.
			require.Empty(t, h.consumeUpTo(test.isBounded, "", 19))
			require.Empty(t, h.consumeUpTo(test.isBounded, "g", 39))
			h.reset(tenure.At(19), "")
			require.Empty(t, h.consumeUpTo(test.isBounded, "g", 39))
			h.requireEffects(40)

			h.reset(test.to, "")
			for range 2 { // Resuming the partition is not enough.
				require.Contains(t, h.consumeUpTo(test.isBounded, "g", 39), "--reapply")
				h.requireEffects(40)
			}

			h.reset(tenure.At(9), ledger.NewForget(9).Encode())
			require.Empty(t, h.consumeUpTo(test.isBounded, "g", 39))
			require.Equal(t, 70, h.effects())
		})
	}
}

func TestGeneration_GainedAfterCrashPauses(t *testing.T) {
	t.Parallel()
	h := newHistory(t)
	require.Empty(t, h.consumeUpTo(true, "", 9))
	require.NoError(t, h.start("crashed").handle(10, 19)) // No checkpoint covers these.

	require.Contains(t, h.consumeUpTo(true, "g", 39), "--to sequence:19")
	h.requireEffects(20)

	h.reset(tenure.At(19), "")
	require.Empty(t, h.consumeUpTo(true, "g", 39))
	h.requireEffects(40)
}

func TestGeneration_GainedWithUnappliedEventsSuggestsNoReset(t *testing.T) {
	t.Parallel()
	h := newHistory(t)
	require.Empty(t, h.consumeUpTo(true, "", 9))
	require.NoError(t, h.start("crashed").handle(12, 19)) // The calls for 10 and 11 did not commit.

	reason := h.consumeUpTo(true, "g", 39)
	require.Contains(t, reason, "run the previous version")
	require.NotContains(t, reason, "--to sequence:")

	require.Empty(t, h.consumeUpTo(true, "", 19))
	require.Empty(t, h.consumeUpTo(true, "g", 39))
	h.requireEffects(40)
}

func TestReset_AfterRecreation(t *testing.T) {
	t.Parallel()
	h := newHistory(t)
	require.Empty(t, h.consumeUpTo(true, "a", 39))
	require.Empty(t, h.consumeUpTo(true, "b", 9))

	h.reset(tenure.Earliest(), "")
	require.Empty(t, h.consumeUpTo(true, "b", 19), "all events of b were read in b")
	require.Equal(t, 60, h.effects())

	h.reset(tenure.Earliest(), "")
	require.Contains(t, h.consumeUpTo(true, "a", 49), "--to earliest --reapply", "the position was chosen in b")
	require.Equal(t, 60, h.effects())

	h.reset(tenure.Earliest(), ledger.NewForget(-1).Encode())
	require.Empty(t, h.consumeUpTo(true, "a", 49))
	require.Equal(t, 110, h.effects())
}

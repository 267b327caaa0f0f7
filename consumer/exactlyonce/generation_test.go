//go:build integration

package exactlyonce

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/groups/admin/edit"
)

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

// boundedStream has the events from 0 to last. It has no bounds if its generation is empty.
type boundedStream struct {
	consumer.Stream[int64]

	generation string
	last       int64
}

func (s boundedStream) Source() consumer.Source {
	source := s.Stream.Source()
	if s.generation != "" {
		source.Bounds = func(context.Context, string) (consumer.Bounds, error) {
			return consumer.Bounds{Generation: s.generation, Earliest: tenure.Earliest(), Latest: tenure.At(s.last)}, nil
		}
	}
	return source
}

func (h *history) snapshot() *groups.Snapshot {
	h.t.Helper()
	mirror, err := admin.Watch(h.t.Context(), h.records, h.group, &admin.WatchOptions{Checkpoints: true})
	require.NoError(h.t, err)
	defer mirror.Close()
	return mirror.Snapshot()
}

// consumeUpTo resumes the partition, and runs a consumer until it has reached the last event or paused the partition.
// It returns the reason of the pause.
func (h *history) consumeUpTo(generation string, last int64) (reason string) {
	h.t.Helper()
	require.NoError(h.t, admin.RemoveControl(h.t.Context(), h.records, h.group, groups.Pause, "0"))
	stream := boundedStream{h.stream(map[string][]event{"0": span(0, last)}), generation, last}

	p := h.start("a")
	options := consumer.Options{Options: balancer.Options{Logger: zap.NewNop()}}
	options.CheckpointInterval = 100 * time.Millisecond
	_, stop := h.run(h.etcd, stream, p.db.events("effects", 100, p.apply), options)
	defer stop()

	require.Eventually(h.t, func() bool {
		seen := h.snapshot()
		reason = seen.Controls.Paused["0"].Reason
		return reason != "" || seen.Checkpoints["0"].Position.SequenceNumber() == last
	}, time.Minute, 20*time.Millisecond)
	return reason
}

// reset is "tenure checkpoint reset".
func (h *history) reset(to tenure.Position, reapply bool) {
	h.t.Helper()
	seen := h.snapshot()

	c, err := edit.Reset(seen, edit.NewRequest("0", "operator"), to, reapply)
	require.NoError(h.t, err)
	require.NoError(h.t, h.records.RewriteCheckpoints(h.t.Context(), seen, []tenure.Checkpoint{c}, nil))
}

func (h *history) effects() int { return h.number(`select count(*) from effects`) }

func (w *world) generations() (all string) {
	w.t.Helper()
	query := `select string_agg(quote_literal(generation), ' ' order by id) from tenure_stream`
	require.NoError(w.t, w.db.QueryRowContext(w.t.Context(), query).Scan(&all))
	return all
}

// crashInRename begins the takeover of a version with bounds, and ends its connection between the rename and the
// COMMIT.
func (h *history) crashInRename() {
	h.t.Helper()
	blocker := h.inTransaction(`select from tenure_events for update`)

	ctx, cancel := context.WithCancel(h.t.Context())
	ledger := h.start("crashes").ledger
	resumed := make(chan error, 1)
	go func() { resumed <- ledger.Resume(ctx, "g", true) }()

	h.awaitLock()
	cancel()
	require.Error(h.t, <-resumed)
	require.NoError(h.t, blocker.Rollback())
	require.Equal(h.t, "''", h.generations())
}

// A deploy gives the stream bounds. Its process crashes, and either it or the previous version takes over.
func TestGeneration_IsGainedDespiteCrashAtEachStep(t *testing.T) {
	t.Parallel()

	for step, crash := range map[string]func(h *history){
		"before the rename": func(*history) {},
		"in the rename":     (*history).crashInRename,
		"after the rename":  func(h *history) { h.start("crashes").resume("g", true) },
		"after further events": func(h *history) {
			require.Empty(h.t, h.consumeUpTo("g", 20))

			crashes := h.start("crashes")
			crashes.resume("g", true)
			require.NoError(h.t, crashes.handle(21, 29))
		},
	} {
		for next, generation := range map[string]string{"restart": "g", "rollback": ""} {
			t.Run(step+", then a "+next, func(t *testing.T) {
				t.Parallel()
				h := newHistory(t)

				// The previous version has crashed too, so its record is ahead of the checkpoint, and has a hole.
				require.Empty(t, h.consumeUpTo("", 9))
				require.NoError(t, h.start("previous").handle(12, 19))

				crash(h)

				require.Empty(t, h.consumeUpTo(generation, 39))
				require.Empty(t, h.consumeUpTo("g", 49))
				h.requireEffects(50)
				require.Equal(t, "'g'", h.generations())
			})
		}
	}
}

func TestGeneration_RestoreFromBeforeRenameLosesNothing(t *testing.T) {
	t.Parallel()

	for name, generation := range map[string]string{"with bounds": "g", "after a rollback": ""} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newHistory(t)
			require.Empty(t, h.consumeUpTo("", 9))
			restore := h.dump()
			require.Empty(t, h.consumeUpTo("", 19))
			require.Empty(t, h.consumeUpTo("g", 29))

			restore()

			require.Empty(t, h.consumeUpTo(generation, 39))
			h.requireEffects(40)
		})
	}
}

// The record in the backup has no generation, but its events are those of the stream before the recreation.
func TestGeneration_RestoreFromBeforeRecreationIsNotAdopted(t *testing.T) {
	t.Parallel()
	h := newHistory(t)
	require.Empty(t, h.consumeUpTo("", 19))
	restore := h.dump()
	require.Empty(t, h.consumeUpTo("old", 29))
	require.Empty(t, h.consumeUpTo("new", 9))

	restore()

	require.Empty(t, h.consumeUpTo("new", 24))
	require.Equal(t, 25, h.number(`select count(*) from effects where stream = 'new'`))
	require.Equal(t, "'' 'new'", h.generations())
}

func TestGeneration_ResetAcrossRenameRepeatsNothing(t *testing.T) {
	t.Parallel()
	h := newHistory(t)
	require.Empty(t, h.consumeUpTo("", 19))
	require.Empty(t, h.consumeUpTo("g", 39))

	h.reset(tenure.Earliest(), false)
	require.Empty(t, h.consumeUpTo("g", 39))
	h.requireEffects(40)

	h.reset(tenure.At(9), true)
	require.Empty(t, h.consumeUpTo("g", 39))
	require.Equal(t, 70, h.effects())
}

// The mirror lacks the first 20 events, so the last one that was applied has the number 79 there.
func TestGeneration_MoveToMirrorRepeatsNothing(t *testing.T) {
	t.Parallel()
	h := newHistory(t)
	require.Empty(t, h.consumeUpTo("old", 99))

	h.reset(tenure.At(79), false)
	require.Contains(t, h.consumeUpTo("mirror", 89), "--to sequence:79 --generation 'mirror'")

	h.reset(tenure.At(79).WithGeneration("mirror"), false)
	require.Empty(t, h.consumeUpTo("mirror", 89))
	require.Equal(t, 110, h.effects())
}

// A process of the previous version was paused with events in its buffer, and has applied none yet.
func TestResume_FormerOwnerStartsNoSecondRecord(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		paused, next := w.start("paused"), w.start("next")
		paused.resume("", true)
		next.resume("g", true)
		require.NoError(t, next.handle(0, 4))

		require.ErrorIs(t, paused.handle(0, 4), consumer.ErrLedgerChanged)
		w.requireEffects(5)
		require.Equal(t, "'g'", w.generations())
	})
}

// Both versions take over a partition that has no record yet, at the same time.
func TestResume_ConcurrentVersionsShareOneRecord(t *testing.T) {
	t.Parallel()
	w := newWorld(t, clients()[0])
	versions := map[string]*process{"": w.start("previous"), "g": w.start("next")}

	const partitions = 30
	for partition := range partitions {
		var resuming sync.WaitGroup
		for generation, p := range versions {
			p.use(strconv.Itoa(partition), p.apply)
			resuming.Go(func() { assert.NoError(t, p.ledger.Resume(t.Context(), generation, true)) })
		}

		resuming.Wait()
	}

	require.Equal(t, partitions, w.number(`select count(*) from tenure_stream`))
}

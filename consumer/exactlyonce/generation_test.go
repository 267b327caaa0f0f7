//go:build integration

package exactlyonce

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/groups/admin/edit"
)

// In these tests, the previous version of a program states no generation for its stream, and the next one states "g".
// The first takeover of that version renames the record.

// The deploy that gives a stream its generation repeats no event, wherever its process crashes, and whichever version
// runs next.
func TestGeneration_IsGainedDespiteCrashAtEachStep(t *testing.T) {
	t.Parallel()
	crashes := map[string]func(h *history){
		"before the rename":    func(*history) {},
		"in the rename":        (*history).crashInRename,
		"after the rename":     (*history).crashAfterRename,
		"after further events": (*history).crashAfterFurtherEvents,
	}

	for step, crash := range crashes {
		for next, generation := range map[string]string{"restart": "g", "rollback": ""} {
			t.Run(step+", then a "+next, func(t *testing.T) {
				t.Parallel()
				h := newHistory(t)

				// The previous version has crashed too, so its record is ahead of the checkpoint, and has a hole.
				h.consumeUpTo("", 9)
				require.NoError(t, h.start("previous").handle(12, 19))

				crash(h)

				// One of the versions takes over, and later the deploy succeeds.
				h.consumeUpTo(generation, 39)
				h.consumeUpTo("g", 49)

				h.requireEffects(50)
				require.Equal(t, "'g'", h.generations())
			})
		}
	}
}

// A backup from before the rename has the same record under its old name. Either version finds what it has lost.
func TestGeneration_RestoreFromBeforeRenameLosesNothing(t *testing.T) {
	t.Parallel()

	for name, generation := range map[string]string{"with bounds": "g", "after a rollback": ""} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newHistory(t)
			h.consumeUpTo("", 9)

			// The restore loses ten events of each version, and undoes the rename.
			restore := h.dump()
			h.consumeUpTo("", 19)
			h.consumeUpTo("g", 29)
			restore()

			h.consumeUpTo(generation, 39)
			h.requireEffects(40)
		})
	}
}

// If the stream was recreated after the backup, a record without a generation must not be renamed: its events are those
// of the old stream.
func TestGeneration_RestoreFromBeforeRecreationIsNotAdopted(t *testing.T) {
	t.Parallel()
	h := newHistory(t)
	h.consumeUpTo("", 19)

	// Between the backup and its restore, the stream gains a generation, and is then recreated.
	restore := h.dump()
	h.consumeUpTo("old", 29)
	h.consumeUpTo("new", 9)
	restore()

	// All events of the new stream are applied, under a record of its own.
	h.consumeUpTo("new", 24)
	require.Equal(t, 25, h.queryInt(`select count(*) from effects where stream = 'new'`))
	require.Equal(t, "'' 'new'", h.generations())
}

// A reset treats the events from before the rename like the later ones: they are repeated only with --reapply.
func TestGeneration_ResetAcrossRenameRepeatsNothing(t *testing.T) {
	t.Parallel()
	h := newHistory(t)
	h.consumeUpTo("", 19)
	h.consumeUpTo("g", 39)

	// After a plain reset, all events are deduplicated.
	h.reset(tenure.Earliest())
	h.consumeUpTo("g", 39)
	h.requireEffects(40)

	// With --reapply, the 30 events after the position are applied again.
	h.resetAndReapply(tenure.At(9))
	h.consumeUpTo("g", 39)
	require.Equal(t, 40+30, h.countEffects())
}

// A mirror has other numbers for the same events. The consumer continues there only at a position that names the
// mirror's generation.
func TestGeneration_MoveToMirrorRepeatsNothing(t *testing.T) {
	t.Parallel()
	h := newHistory(t)
	h.consumeUpTo("old", 99)

	// The mirror lacks the first 20 events, so the last one that was applied has the number 79 there. The operator omits
	// the generation, so the partition is paused, with advice.
	h.reset(tenure.At(79))
	require.Contains(t, h.tryConsumeUpTo("mirror", 89), "--to sequence:79 --generation mirror")

	// The operator follows it, and only the mirror's ten new events are applied.
	h.reset(tenure.At(79).WithGeneration("mirror"))
	h.consumeUpTo("mirror", 89)
	require.Equal(t, 100+10, h.countEffects())
}

// A process of the previous version that has missed the rename must not start a record without a generation, in which
// no event would count as applied.
func TestResume_FormerOwnerStartsNoSecondRecord(t *testing.T) {
	forEachClient(t, func(t *testing.T, c client) {
		w := newWorld(t, c)
		former := w.start("former")
		next := w.start("next")

		// The former owner is paused with events in its buffer. The next version renames the record, and applies them.
		former.claim("")
		next.claim("g")
		require.NoError(t, next.handle(0, 4))

		// The former owner resumes.
		require.ErrorIs(t, former.handle(0, 4), driver.ErrLedgerChanged)
		w.requireEffects(5)
		require.Equal(t, "'g'", w.generations())
	})
}

// If both versions take over a partition without a record concurrently, they must not create one each. Both would then
// apply the first event.
func TestResume_ConcurrentVersionsShareOneRecord(t *testing.T) {
	t.Parallel()
	w := newWorld(t, pgxClient)
	previous := w.start("previous")
	next := w.start("next")

	// The race is short, so it is repeated for many partitions.
	const partitions = 30
	for partition := range partitions {
		withoutGeneration := previous.alsoOwn(strconv.Itoa(partition)).ledger
		withGeneration := next.alsoOwn(strconv.Itoa(partition)).ledger

		previousResumed := w.inBackground(func() error { return withoutGeneration.Resume(t.Context(), "", true) })
		nextResumed := w.inBackground(func() error { return withGeneration.Resume(t.Context(), "g", true) })
		require.NoError(t, previousResumed())
		require.NoError(t, nextResumed())
	}

	require.Equal(t, partitions, w.queryInt(`select count(*) from tenure_stream`))
}

// history runs consumers of one partition, one after the other, and changes the checkpoint in between.
type history struct {
	*world

	etcd    *clientv3.Client
	records *groups.Store
}

func newHistory(t *testing.T) *history {
	t.Helper()
	h := &history{world: newWorld(t, pgxClient)}
	h.etcd = h.startEtcd()

	var err error
	h.records, err = groups.Open(h.etcd, "", zap.NewNop())
	require.NoError(t, err)
	t.Cleanup(func() { h.records.Close() })

	return h
}

// consumeUpTo runs a consumer of a stream with the events from 0 to last, until its checkpoint is at the last one.
func (h *history) consumeUpTo(generation string, last int64) {
	h.t.Helper()
	require.Empty(h.t, h.tryConsumeUpTo(generation, last), "the partition was paused")
}

// tryConsumeUpTo is consumeUpTo for a consumer that may pause the partition instead. An earlier pause is lifted.
func (h *history) tryConsumeUpTo(generation string, last int64) (pauseReason string) {
	h.t.Helper()
	require.NoError(h.t, admin.RemoveControl(h.t.Context(), h.records, h.group, groups.Pause, "0"))

	a := h.start("a")
	options := balancer.Options{Logger: zap.NewNop(), CheckpointInterval: 100 * time.Millisecond}
	stream := h.streamOfGeneration(generation, last)
	_, stop := h.run(h.etcd, stream, a.db.events(100, a.apply), consumer.Options{Options: options})
	defer stop()

	h.await("the consumer has caught up or paused the partition", func() bool {
		snapshot := h.snapshot()
		pauseReason = snapshot.Controls.Paused["0"].Reason
		return pauseReason != "" || snapshot.Checkpoints.Get("0").Position.SequenceNumber() == last
	})

	return pauseReason
}

func (h *history) snapshot() *groups.Snapshot {
	h.t.Helper()
	mirror, err := admin.Watch(h.t.Context(), h.records, h.group, &admin.WatchOptions{Checkpoints: true})
	require.NoError(h.t, err)
	defer mirror.Close()

	return mirror.Snapshot()
}

// reset is "tenure checkpoint reset".
func (h *history) reset(to tenure.Position) {
	h.t.Helper()
	h.rewriteCheckpoint(to, false)
}

// resetAndReapply is "tenure checkpoint reset --reapply".
func (h *history) resetAndReapply(to tenure.Position) {
	h.t.Helper()
	h.rewriteCheckpoint(to, true)
}

func (h *history) rewriteCheckpoint(to tenure.Position, reapply bool) {
	h.t.Helper()
	snapshot := h.snapshot()

	checkpoint, err := edit.Reset(snapshot, edit.NewRequest("0", "operator"), to, reapply)
	require.NoError(h.t, err)
	require.NoError(h.t, h.records.RewriteCheckpoints(h.t.Context(), snapshot, []tenure.Checkpoint{checkpoint}, nil))
}

// crashInRename ends the next version's takeover between the rename and the COMMIT.
func (h *history) crashInRename() {
	h.t.Helper()

	// A lock holds the takeover up at its last statement.
	blocker := h.inTransaction(`select from tenure_events for update`)
	ctx, crash := context.WithCancel(h.t.Context())
	ledger := h.start("crashes").ledger
	resumed := h.inBackground(func() error { return ledger.Resume(ctx, "g", true) })
	h.awaitBlocked(1)

	// Its connection is closed, and the rename is rolled back.
	crash()
	require.Error(h.t, resumed())
	require.NoError(h.t, blocker.Rollback())
	require.Equal(h.t, "''", h.generations())
}

// crashAfterRename leaves a record with a generation, and a checkpoint without one.
func (h *history) crashAfterRename() {
	h.t.Helper()
	h.start("crashes").claim("g")
}

// crashAfterFurtherEvents leaves a checkpoint with a generation, and a record that is ahead of it.
func (h *history) crashAfterFurtherEvents() {
	h.t.Helper()
	h.consumeUpTo("g", 20)

	crashes := h.start("crashes")
	crashes.claim("g")
	require.NoError(h.t, crashes.handle(21, 29))
}

// generations returns the quoted generation of each record, oldest first.
func (w *world) generations() (all string) {
	w.t.Helper()
	query := `select string_agg(quote_literal(generation), ' ' order by id) from tenure_stream`
	require.NoError(w.t, w.db.QueryRowContext(w.t.Context(), query).Scan(&all))
	return all
}

// streamOfGeneration returns a stream with one partition, which has the events from 0 to last.
func (w *world) streamOfGeneration(generation string, last int64) boundedStream {
	return boundedStream{Stream: w.stream(map[string][]event{"0": span(0, last)}), generation: generation, last: last}
}

// boundedStream states its generation in its bounds. It has no bounds if its generation is empty.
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

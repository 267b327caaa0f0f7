package lost

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/consumertest"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/record"
)

func TestConsumer_DoesNotStartOver(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newConsumers(s, consumer.StartAtEarliest)

		f.lose()
		f.requireContinues()
	})
}

func TestConsumer_DoesNotSkipToLatest(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newConsumers(s, consumer.StartAtLatest)

		f.lose()
		f.requireContinues()
	})
}

// The members still trust their leases, so a checkpoint may be the first request to meet the empty etcd. Its revision
// soon passes that of a young one.
func TestConsumer_SurvivesImmediateReplacementOfYoungEtcd(t *testing.T) {
	t.Parallel()

	for seed := range uint64(6) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()

			runYoung(t, seed, func(s *site) {
				f := newConsumers(s, consumer.StartAtLatest)
				elapse(time.Duration(seed) * 900 * time.Millisecond)

				f.etcd.Stop()
				f.comeBackEmptyAfter(0)
				f.requireContinues()
			})
		})
	}
}

func TestConsumer_SurvivesTwoLosses(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newConsumers(s, consumer.StartAtLatest)

		f.lose()
		f.requireContinues()

		f.lose()
		f.requireContinues()
	})
}

func TestConsumer_SurvivesLossRightAfterMove(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newConsumers(s, consumer.StartAtLatest)

		// A partition moves to d. Its former owner must not put back what it had.
		f.join("d")
		elapse(5 * time.Second)
		f.ownedBy("d")

		f.lose()
		f.requireContinues()
	})
}

func TestConsumer_PartitionsOfDeadOwnerStayPaused(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newConsumers(s, consumer.StartAtEarliest)
		orphans := f.ownedBy("b")

		f.etcd.Stop()
		f.kill("b")
		f.comeBackEmptyAfter(outage)

		f.requireContinues(orphans...)
	})
}

func TestConsumer_LateOwnerResumesItsPartitions(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newConsumers(s, consumer.StartAtLatest)
		awaited := f.ownedBy("b")

		// The others continue without b, for longer than it takes a group to count as settled.
		f.cut("b")
		f.lose()
		elapse(time.Minute)
		f.requireContinues(awaited...)

		f.reconnect("b")
		f.requireContinues()
	})
}

func TestConsumer_LateOwnerTakesPausesAsProof(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newConsumers(s, consumer.StartAtLatest)

		// By the time that b returns, the revision is higher than any that it knows.
		f.cut("b")
		f.lose()
		elapse(outage)
		f.passOldRevision()

		f.reconnect("b")
		f.requireContinues()
	})
}

func TestNewProcess_LosesNoEventIfFirst(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newConsumers(s, consumer.StartAtLatest)

		// A new process takes the group for a new one, and starts at the latest event.
		f.cut("a", "b", "c")
		f.lose()
		f.join("new")
		elapse(20 * time.Second)
		require.Len(t, f.ownedBy("new"), partitions)

		// The owners return, and send the group back to their checkpoints. That repeats what the new process has handled.
		f.reconnect("a", "b", "c")
		o := f.outcome()
		require.Empty(t, o.skipped)
		require.Empty(t, o.stopped)
	})
}

func TestNewProcess_DoesNotLiftPauseOfDeadOwner(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newConsumers(s, consumer.StartAtLatest)
		orphans := f.ownedBy("b")

		// A new process is first, and stores checkpoints beyond events that no process has handled.
		f.cut("a", "c")
		f.kill("b")
		f.lose()
		f.join("new")
		elapse(20 * time.Second)

		// If it had a checkpoint in flight, the rejection would make it forget the partition.
		f.stopProducing()
		elapse(10 * time.Second)

		// It is cut off while it owns everything. The survivors return, and pause the group.
		f.cut("new")
		f.reconnect("a", "c")
		elapse(settle)
		require.Equal(t, orphans, f.pausedByLoss())

		// It gets a new lease, and finds pauses on partitions that it has owned. It cannot vouch for their checkpoints.
		f.reconnect("new")
		elapse(settle)
		require.Equal(t, orphans, f.pausedByLoss())
	})
}

// startBeforeSurvivors lets a new process start on the empty etcd while a and c are cut off, and b is dead.
func (f *feed) startBeforeSurvivors(join func(name string)) {
	f.cut("a", "c")
	f.kill("b")
	f.lose()
	join("new")
	elapse(20 * time.Second)

	f.reconnect("a", "c")
	elapse(settle)
}

// importAndResume takes the steps of the runbook for partitions that stay paused. They must need no --force.
func (f *feed) importAndResume(backup *groups.Snapshot, ids ...string) {
	f.operate(func(ctx context.Context, store *groups.Store) error {
		since, err := store.Read(ctx, f.group)
		require.NoError(f.t, err)

		var imported []tenure.Checkpoint
		for _, id := range ids {
			require.False(f.t, since.Checkpoints.Has(id), "a checkpoint would pass for the progress of partition %s", id)
			imported = append(imported, backup.Checkpoints.Get(id))
		}

		require.NoError(f.t, store.RewriteCheckpoints(ctx, since, imported, nil))

		return admin.RemoveControl(ctx, store, f.group, groups.Pause, ids...)
	})
}

func (f *feed) export() (backup *groups.Snapshot) {
	f.operate(func(ctx context.Context, store *groups.Store) (err error) {
		backup, err = store.Read(ctx, f.group)
		return err
	})

	return backup
}

func (f *feed) requireNothingMissing() {
	f.t.Helper()

	o := f.outcome()
	require.Empty(f.t, o.skipped)
	require.Empty(f.t, o.stopped)
}

func TestNewProcess_LeavesNoCheckpointUnderPauseOfLoss(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newConsumers(s, consumer.StartAtLatest)
		orphans := f.ownedBy("b")
		backup := f.export()

		f.startBeforeSurvivors(f.join)
		require.Equal(t, orphans, f.pausedByLoss())
		require.NotZero(t, f.logs.FilterMessageSnippet("checkpoint deleted").Len())

		f.importAndResume(backup, orphans...)
		f.requireNothingMissing()
	})
}

func TestNewProcess_LeavesNoCheckpointUnderPauseOfOperator(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newConsumers(s, consumer.StartAtLatest)
		f.pause("0", time.Time{})
		elapse(settle)
		backup := f.export()

		f.startBeforeSurvivors(f.join)
		f.importAndResume(backup, append(f.pausedByLoss(), "0")...)
		f.requireNothingMissing()
	})
}

func TestNewProcess_StoresNoLatestEventAfterPause(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		// The process has claimed a partition, but its broker is slow to name the latest event.
		f := &feed{site: s, Stream: consumertest.NewStream[string](s.group, 1), from: consumer.StartAtLatest}
		f.boundsDelay = 5 * time.Second
		f.join("new")
		elapse(2 * time.Second)
		require.NotEmpty(t, f.ownedBy("new"))

		// A survivor pauses it meanwhile. The planner has yet to see that.
		s.processes["new"].link.SilenceWatches()
		s.put("control/pause/0", record.EncodeLossPause())
		elapse(settle)
		require.Empty(t, s.record("checkpoint/0"))
	})
}

func TestRestore_HealsGroupThatIsYoungerThanSnapshot(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		lastNight := s.etcd.Snapshot()
		f := newConsumers(s, consumer.StartAtLatest)

		// One member returns only after the others have created the group again.
		f.cut("b")
		f.restore(lastNight)
		elapse(outage)
		f.reconnect("b")
		f.requireContinues()
	})
}

func TestStraggler_DoesNotStopReplacedFleet(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newConsumers(s, consumer.StartAtEarliest)
		owned := f.ownedBy("b")

		// All processes but b are replaced together with etcd, and the new fleet runs for minutes.
		f.cut("b")
		f.kill("a", "c")
		f.lose()
		f.join("d")
		elapse(2 * time.Minute)

		// If b paused the group, no process would resume the partitions of a and c.
		f.reconnect("b")
		require.Empty(t, f.outcome().stopped)
		require.Empty(t, f.pausedByLoss())

		// Its positions are in its log, for the operator to import.
		logged := f.logs.FilterMessage("position that etcd may have lost").FilterField(zap.String("owner", "b")).All()
		require.Len(t, logged, len(owned))

		for i, id := range owned {
			line := fmt.Sprintf("%s", logged[i].ContextMap()["import"])
			require.Regexp(t, `"partition":"`+id+`","sequence_number":[23]\d\b`, line)
		}
	})
}

func TestRestore_PausesNothing(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newConsumers(s, consumer.StartAtLatest)
		backup := f.etcd.Snapshot()

		// The snapshot has the checkpoints of the dead process too.
		f.etcd.Stop()
		f.kill("b")
		f.restore(backup)
		f.requireContinues()
	})
}

func TestRestore_ResumesWhatLossHasPaused(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newConsumers(s, consumer.StartAtLatest)
		backup := f.etcd.Snapshot()
		orphans := f.ownedBy("b")

		f.etcd.Stop()
		f.kill("b")
		f.comeBackEmptyAfter(outage)
		f.requireContinues(orphans...)

		// The other partitions repeat what they have handled since the backup.
		f.restore(backup)
		o := f.outcome()
		require.Empty(t, o.stopped)
		require.Empty(t, o.skipped)
	})
}

func TestOutage_DoesNotUndoReset(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newFeed(s, consumer.StartAtEarliest, (*feed).join, "a")

		// The owner loses its lease, and remembers a later checkpoint than the operator's.
		f.cut("a")
		f.rewrite("3", tenure.At(9))
		elapse(outage)

		f.reconnect("a")
		require.Empty(t, f.outcome().stopped)
		require.Equal(t, 1, f.timesHandled("3", 9))
		require.Equal(t, 2, f.timesHandled("3", 10))
	})
}

func TestOutage_DoesNotUndoDeletion(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newFeed(s, consumer.StartAtEarliest, (*feed).join, "a")

		// The owner loses its lease, and finds its checkpoint missing. That alone is no proof of a loss.
		f.cut("a")
		f.rewrite("3", tenure.Position{})
		elapse(outage)

		f.reconnect("a")
		require.Equal(t, outcome{startedOver: []string{"3"}}, f.outcome())
	})
}

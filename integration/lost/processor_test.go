package lost

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/record"
)

func TestProcessor_DoesNotSkipEvents(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newProcessors(s)

		f.lose()
		f.requireContinues()
	})
}

func TestProcessor_SurvivesImmediateReplacement(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newProcessors(s)

		f.etcd.Stop()
		f.comeBackEmptyAfter(0)
		f.requireContinues()
	})
}

func TestProcessor_LateOwnerTakesPausesAsProof(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newProcessors(s)

		// By the time that b returns, the revision is higher than any that it knows.
		f.cut("b")
		f.lose()
		elapse(outage)
		f.passOldRevision()

		f.reconnect("b")
		f.requireContinues()
	})
}

func TestProcessor_PartitionsOfDeadOwnerStayPaused(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newProcessors(s)
		orphans := f.ownedBy("b")

		f.etcd.Stop()
		f.kill("b")
		f.comeBackEmptyAfter(outage)
		elapse(outage)

		// Its replacement wants these partitions, and would start them at the latest event.
		f.joinProcessor("e")
		f.requireContinues(orphans...)
	})
}

func TestProcessor_ThatWasFirstGivesLostPartitionsUp(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newProcessors(s)
		orphans := f.ownedBy("b")
		backup := f.export()

		// "e" begins its search where b did, and reads those partitions from the latest event.
		f.startBeforeSurvivors(func(string) { f.joinProcessor("e") })
		require.Equal(t, orphans, f.pausedByLoss())

		f.importAndResume(backup, orphans...)
		f.requireNothingMissing()
	})
}

// Such a reader must not replace the checkpoint that the survivor has deleted.
func TestProcessor_ThatIgnoresRejectionsStoresNothingUnderPause(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		first := s.openStore()
		require.Len(t, s.claim(first, "a"), 1)

		checkpoint := func(n int64) error {
			c := tenure.Checkpoint{Group: s.group, PartitionID: "0", Position: tenure.At(n)}
			return first.UpdateCheckpoint(s.t.Context(), c)
		}
		require.NoError(t, checkpoint(7))

		s.put("control/pause/0", record.EncodeLossPause())
		_, err := s.etcd.Observer().Delete(s.t.Context(), s.key("checkpoint/0"))
		require.NoError(t, err)

		for n := range int64(5) {
			require.ErrorIs(t, checkpoint(8+n), tenure.ErrOwnershipLost)
		}

		require.Empty(t, s.record("checkpoint/0"))
		require.Empty(t, s.record("ownership/0"))
	})
}

// A process that was first on the empty etcd may have stored that checkpoint, in the wrong place.
func TestProcessor_DoesNotGainPausedPartitionWithCheckpoint(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		first := s.openStore()
		require.Len(t, s.claim(first, "a"), 1)
		require.NoError(t, first.UpdateCheckpoint(s.t.Context(),
			tenure.Checkpoint{Group: s.group, PartitionID: "0", Position: tenure.At(7)}))
		require.NoError(t, first.Close(s.t.Context()))

		s.put("control/pause/0", record.EncodeLossPause())
		require.Empty(t, s.claim(s.openStore(), "b"))
	})
}

func TestProcessor_IgnoresPauseOfOperator(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		s.pause("0", time.Time{})

		// That holds for renewals too.
		store := s.openStore()
		won := s.claim(store, "a")
		renewed, err := store.ClaimOwnership(s.t.Context(), won)
		require.NoError(t, err)
		require.Len(t, renewed, 1)

		// And for the reclaim after a lost lease.
		s.etcd.Revoke(s.etcd.LeaseOf(s.key("ownership/0")))
		elapse(outage)
		require.NotEmpty(t, s.ownedBy("a"))
	})
}

func (s *site) openStore() *etcdstore.CheckpointStore {
	client, _ := s.etcd.Client()
	store, err := etcdstore.NewCheckpointStore(s.t.Context(), client, s.storeOptions())
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = store.Close(context.Background()) })

	return store
}

// claim claims partition 0, which is unowned, and returns what the store grants.
func (s *site) claim(store *etcdstore.CheckpointStore, owner string) []tenure.Ownership {
	won, err := store.ClaimOwnership(s.t.Context(), []tenure.Ownership{{Group: s.group, PartitionID: "0", OwnerID: owner}})
	require.NoError(s.t, err)

	return won
}

// put writes one of the group's records.
func (s *site) put(name, value string) {
	_, err := s.etcd.Observer().Put(s.t.Context(), s.key(name), value)
	require.NoError(s.t, err)
}

func TestLaterVersion_GroupIsLeftAlone(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newProcessors(s)

		// A later version is first on the empty etcd, and takes the group over.
		f.cut("a", "b", "c")
		f.lose()
		f.put("control/kind", `{"format":99,"kind":"stream"}`)

		// Its records may mean something else, so the survivors neither pause it nor put checkpoints back.
		f.reconnect("a", "b", "c")
		elapse(settle)
		require.Empty(t, f.pausedByLoss())
		require.Empty(t, f.record("control/lost"))
		require.Zero(t, f.logs.FilterMessageSnippet("checkpoints put back").Len())
	})
}

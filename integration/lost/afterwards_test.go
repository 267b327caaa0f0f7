package lost

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/consumer"
)

// A paused partition has no owner, so its pause comes back without its checkpoint.
func TestPause_ThatExpiresAfterLossDoesNotStartOver(t *testing.T) {
	t.Parallel()

	for name, from := range map[string]consumer.Start{
		"earliest": consumer.StartAtEarliest, "latest": consumer.StartAtLatest,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			run(t, func(s *site) {
				const length = 2 * time.Minute

				f := newConsumers(s, from)
				f.pause("3", time.Now().Add(length))
				elapse(settle)

				f.lose()
				elapse(length + settle)
				f.requireContinues("3")
			})
		})
	}
}

func TestProcessor_LostPartitionsStayPausedAfterSecondLoss(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newProcessors(s)
		orphans := f.ownedBy("b")

		f.etcd.Stop()
		f.kill("b")
		f.comeBackEmptyAfter(outage)
		f.requireContinues(orphans...)

		// After a rolling deploy, no process has seen an ownership of the paused partitions.
		for _, name := range []string{"a", "c"} {
			f.processes[name].stop()
			f.joinProcessor(name + "2")
			elapse(settle)
		}

		f.joinProcessor("b2")
		f.requireContinues(orphans...)

		f.lose()
		f.requireContinues(orphans...)
	})
}

// The process is the only one that has its positions, and knows that it could not hand them over.
func TestShutdown_DuringOutageLogsPositions(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newConsumers(s, consumer.StartAtLatest)
		owned := f.ownedBy("b")

		f.etcd.Stop()
		elapse(outage)
		f.processes["b"].stop()
		f.comeBackEmptyAfter(outage)
		f.requireContinues(owned...)

		require.Equal(t, len(owned), f.logs.FilterMessage("position that etcd may have lost").Len())
	})
}

// One power cut or one "docker compose down" stops both, so the process still trusts its lease when it closes.
func TestShutdown_AtStartOfOutageLogsPositions(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newProcessors(s)
		owned := f.ownedBy("b")

		f.etcd.Stop()
		f.processes["b"].stop()

		require.Equal(t, len(owned), f.logs.FilterMessage("position that etcd may have lost").Len())
	})
}

func TestShutdown_WithEtcdLogsNoPositions(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newProcessors(s)
		f.processes["a"].stop()

		// An outage that has ended makes no difference.
		f.etcd.Stop()
		elapse(outage)
		f.etcd.Start()
		elapse(settle)
		f.processes["b"].stop()

		require.Zero(t, f.logs.FilterMessage("position that etcd may have lost").Len())
	})
}

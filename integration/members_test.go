package integration_test

import (
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// Three consumers share a growing stream. A fourth one joins, and one of the first three leaves. Every event is printed
// exactly once.
func TestConsume_JoinAndLeaveRepeatNothing(t *testing.T) {
	t.Parallel()
	eachStream(t, func(t *testing.T, newStream func(*testing.T) stream) {
		// On a busy machine, a shorter lease may expire, and this process may need longer than the default drain timeout to
		// read what a consumer has printed. Either would repeat events.
		f := newFleet(t, newStream(t), etcdtest.Start(t).Endpoints(), "--ttl", "10s", "--drain-timeout", "1m")
		f.start("a", "b", "c")
		f.awaitShared("a", "b", "c")
		f.start("d")
		f.awaitShared("a", "b", "c", "d")
		f.leave("b")
		f.awaitShared("a", "c", "d")
		f.awaitCaughtUp()
		f.leave("a", "c", "d")

		checkpoints := f.requireGuarantees()
		require.Zero(t, f.repeated, "repeated events")
		history, events := f.checkpoints(), int64(0)
		for partition, all := range history {
			last := all[len(all)-1].sequence
			require.Len(t, f.seen[partition], int(last+1), "%s: printed events after the last checkpoint", partition)
			require.Equal(t, last+1, f.covered[partition], "%s: an event was not printed", partition)
			events += last + 1
		}
		t.Logf("%d events printed once each; %d checkpoints", events, checkpoints)
	})
}

// A consumer is killed. Within the TTL and a second, others read its partitions from the last checkpoints. Only events
// after these are repeated, and none is lost.
func TestConsume_TakesOverFromKilledProcess(t *testing.T) {
	t.Parallel()
	const (
		ttl   = 10 * time.Second // On a busy machine, shorter leases of the other consumers may expire too.
		limit = ttl + time.Second
	)
	eachStream(t, func(t *testing.T, newStream func(*testing.T) stream) {
		testkit.Within(t, limit, func(t *testing.T) time.Duration {
			f := newFleet(t, newStream(t), etcdtest.Start(t).Endpoints(), "--ttl", ttl.String())
			f.start("a", "b", "c")
			f.awaitShared("a", "b", "c")
			held := f.awaitCheckpoints("c")
			f.signal("c", syscall.SIGKILL)
			killed := time.Now()
			f.consumers["c"].Wait()
			taken, longest := f.awaitReassigned("c", held, killed)
			f.awaitShared("a", "b")
			events := f.awaitCaughtUp()
			f.leave("a", "b")

			f.requireGuarantees()
			history, repeated := f.checkpoints(), int64(0)
			for _, partition := range taken {
				require.Equal(t, lastBy("c", history[partition.partition])+1, partition.first,
					"%s: the first event by %s", partition.partition, partition.by)
				repeated += partition.repeated
			}
			require.EqualValues(t, repeated, f.repeated, "repeated events of other partitions")
			t.Logf("others read %d partitions of the killed consumer after at most %v (limit %v); %d of %d events repeated",
				len(held), longest.Round(time.Millisecond), limit, f.repeated, events)
			return longest
		})
	})
}

// A second process with the owner id of a running one exits with an error. The first one continues.
func TestConsume_RejectsOwnerIDInUse(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It is too slow for the default tests.
	t.Parallel()
	const exitUsage = 2
	stream, etcd := newFiles(t, twelveFiles()...), etcdtest.Start(t).Endpoints()
	f := newFleet(t, stream, etcd, "--ttl", "10s")
	f.start("a")
	f.awaitShared("a")

	second := newFleet(t, stream, etcd)
	second.ending["a"] = true
	second.start("a")
	second.await("the second process exits", func() bool { return second.hasExited("a") })
	require.Equal(t, exitUsage, second.exited["a"])
	last := second.entries["a"][len(second.entries["a"])-1]
	require.Contains(t, last.Line, `--owner-id \"a\" is in use by a process of this group`)
	require.Contains(t, last.Line, "omit it for a random one")

	f.awaitCaughtUp()
	f.leave("a")
	f.requireGuarantees()
	require.Zero(t, f.repeated)
}

// newModerateHub returns a hub with a moderate rate, so that a small machine has time for the measurement.
func newModerateHub(t *testing.T) hub {
	t.Helper()
	return hub{hubsim.Start(t, hubsim.Options{Partitions: 16, AppendRate: 800})}
}

// eachStream runs a test with an event hub and with files.
func eachStream(t *testing.T, test func(t *testing.T, newStream func(*testing.T) stream)) {
	t.Helper()
	t.Run("hub", func(t *testing.T) {
		testkit.SkipUnlessIntegration(t) // The simulated hub needs Node.
		t.Parallel()
		test(t, func(t *testing.T) stream { return newModerateHub(t) })
	})
	t.Run("files", func(t *testing.T) {
		t.Parallel()
		test(t, func(t *testing.T) stream { return newFiles(t, twelveFiles()...) })
	})
}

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

// When consumers join and leave while a stream grows, every event is printed exactly once (G5).
func TestConsume_JoinAndLeaveRepeatNothing(t *testing.T) {
	t.Parallel()
	eachStream(t, func(t *testing.T, newStream func(*testing.T) stream) {
		// On a busy machine, a shorter lease may expire, and this process may need longer than the default drain timeout to
		// read what a consumer has printed. Either would repeat events.
		f := newFleet(t, newStream(t), etcdtest.Start(t).Endpoints(), "--ttl", "10s", "--drain-timeout", "1m")
		f.start("a", "b", "c")
		f.awaitShared("a", "b", "c")

		// A fourth consumer joins, and gets partitions from the others.
		f.start("d")
		f.awaitShared("a", "b", "c", "d")

		// One of the first three leaves.
		f.leave("b")
		f.awaitShared("a", "c", "d")

		// The others catch up with the stream, and leave too. No move has repeated an event.
		f.awaitCaughtUp()
		f.leave("a", "c", "d")
		checkpoints := f.requireGuarantees()
		require.Zero(t, f.repeated, "repeated events")

		// Each partition's last checkpoint covers exactly the printed events, so a restart would repeat or miss none either.
		history := f.checkpoints()
		require.Len(t, history, len(f.seen), "partitions with a checkpoint")

		var events int64
		for partition, writes := range history {
			covered := writes[len(writes)-1].sequence + 1
			require.Len(t, f.seen[partition], int(covered), "%s: printed events after the last checkpoint", partition)
			require.Equal(t, covered, f.covered[partition], "%s: an event was not printed", partition)
			events += covered
		}

		t.Logf("%d events printed once each; %d checkpoints", events, checkpoints)
	})
}

// Other consumers read the partitions of a killed one within the TTL and a second (G6). They repeat only the events
// after its last checkpoints, and miss none (G5).
func TestConsume_TakesOverFromKilledProcess(t *testing.T) {
	t.Parallel()

	const (
		ttl   = 10 * time.Second // On a busy machine, shorter leases of the other consumers may expire too.
		limit = ttl + time.Second
	)
	eachStream(t, func(t *testing.T, newStream func(*testing.T) stream) {
		testkit.Within(t, limit, func(t *testing.T) testkit.Interval {
			f := newFleet(t, newStream(t), etcdtest.Start(t).Endpoints(), "--ttl", ttl.String())
			f.start("a", "b", "c")
			f.awaitShared("a", "b", "c")

			// One consumer is killed, after it has written a checkpoint in each of its partitions.
			owned := f.awaitCheckpoints("c")
			f.signal("c", syscall.SIGKILL)
			killedAt := time.Now()
			f.consumers["c"].Wait()

			// Its lease expires, and the others take over. The limit applies to the partition that waits longest.
			takeovers, longest := f.awaitReassigned("c", owned, killedAt)
			f.awaitShared("a", "b")

			// They print every event of the stream.
			events := f.awaitCaughtUp()
			f.leave("a", "b")
			f.requireGuarantees()

			// Each new owner began just after the killed consumer's last checkpoint. Nothing else was repeated.
			history := f.checkpoints()
			var repeated int64
			for _, takeover := range takeovers {
				require.Equal(t, lastBy("c", history[takeover.partition])+1, takeover.first,
					"%s: the first event by %s", takeover.partition, takeover.by)
				repeated += takeover.repeated
			}
			require.EqualValues(t, repeated, f.repeated, "repeated events of other partitions")

			t.Logf("others read %d partitions of the killed consumer after at most %v (limit %v); %d of %d events repeated",
				len(owned), longest.Round(time.Millisecond), limit, f.repeated, events)
			return testkit.Interval{Start: killedAt, Length: longest}
		})
	})
}

// An owner ID belongs to the process that has it first. Giving it to a second one by mistake does not disturb that.
func TestConsume_RejectsOwnerIDInUse(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It is too slow for the default tests.
	t.Parallel()

	files := newFiles(t, twelveFiles()...)
	endpoints := etcdtest.Start(t).Endpoints()
	first := newFleet(t, files, endpoints, "--ttl", "10s")
	first.start("a")
	first.awaitShared("a")

	// A second process starts with the same owner ID.
	second := newFleet(t, files, endpoints)
	second.ending["a"] = true
	second.start("a")

	// It exits with a usage error that names the flag and the remedy.
	const exitUsage = 2
	second.await("the second process exits", func() bool { return second.hasExited("a") })
	require.Equal(t, exitUsage, second.exited["a"])

	log := second.entries["a"]
	lastLine := log[len(log)-1].Line
	require.Contains(t, lastLine, `--owner-id \"a\" is in use by a process of this group`)
	require.Contains(t, lastLine, "omit it for a random one")

	// The first process continues, and repeats no event.
	first.awaitCaughtUp()
	first.leave("a")
	first.requireGuarantees()
	require.Zero(t, first.repeated, "repeated events")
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

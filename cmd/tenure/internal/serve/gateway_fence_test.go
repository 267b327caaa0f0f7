package serve

import (
	"testing"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	"github.com/stretchr/testify/require"
)

// A checkpoint request does not name its writer. The gateway fences it anyway, because it serves only one process.
func TestCheckpoint_IsFenced(t *testing.T) {
	t.Parallel()
	f := realFleet(t)
	ann := f.start("ann", "go")
	bob := f.start("bob", "go")

	// While a partition has an owner, no other client writes its checkpoint.
	ann.take("0")
	require.NoError(t, ann.checkpoint("0", 10))
	bob.requireRejected(11)

	// The owner is paused. Another client steals the partition, and continues at its checkpoint.
	bob.take("0")
	require.Equal(t, map[string]string{"0": "1000"}, bob.starts())
	require.NoError(t, bob.checkpoint("0", 50))

	// The former owner resumes. Its reader is rejected, even after the successor has left.
	ann.requireRejected(11)
	bob.stopGateway()
	ann.requireRejected(12)
	ann.requireRejected(13)

	// It claims the partition again and opens a new reader. Only that one is admitted.
	ann.take("0")
	require.Equal(t, map[string]string{"0": "5000"}, ann.starts())
	ann.requireRejected(14)
	require.NoError(t, ann.checkpoint("0", 51))
	require.Equal(t, event(51), f.position())
}

// A sidecar may restart while its program keeps running. It does not know which readers the program still has, so it
// protects the stored checkpoint from the first request on.
func TestCheckpoint_FencesOldReadersAfterRestart(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		// While the sidecar is down, another owner advances the partition and leaves.
		bob := f.start("bob", "go")
		bob.take("0")
		require.NoError(f, bob.checkpoint("0", 50))
		bob.stopGateway()

		// The old reader is rejected before any claim.
		ann := f.startSidecar("ann", "go")
		ann.requireRejected(11)

		// Neither a lost claim nor a successful one admits it.
		require.Nil(f, ann.tryClaim("0", "ann", new(azcore.ETag("malformed"))))
		ann.requireRejected(11)
		ann.take("0")
		ann.requireRejected(11)

		// A reader that continues after the checkpoint is admitted, and so is a start position for another partition.
		require.NoError(f, ann.checkpoint("0", 51))
		require.NoError(f, ann.checkpoint("1", 5))
	})
}

// A restarted sidecar cannot know whether the open readers have seen another writer's checkpoint, and assumes not.
func TestCheckpoint_ResetDuringSidecarRestartIsReported(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		ann := f.startSidecar("ann", "go")
		ann.take("0")
		ann.read(10, 10)

		// An operator resets the partition while its reader is open and its sidecar is down.
		ann.stopGateway()
		f.reset("0", event(2))

		// The program claims the partition again, but its old reader must not undo the reset.
		ann = f.startSidecar("ann", "go")
		ann.take("0")
		ann.requireRejected(11)

		// A new reader starts at the reset.
		require.Equal(f, map[string]string{"0": "200"}, ann.starts())
		ann.read(3, 4)
	})
}

// Java checks that a checkpoint exists before each write. If that counted as the start of a reader, one from before a
// reset would undo it.
func TestCheckpoint_ResetIsReportedOnce(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		java := f.start("ann", "java")
		java.take("0")
		f.reset("0", event(3))

		// The open reader's check shows the reset, but its write is still rejected.
		java.requireReadsCheckpoint("3", "300")
		java.requireRejected(40)

		// The program has been told, and continues after the reset.
		require.NoError(f, java.checkpoint("0", 4))
	})
}

// .NET sends the same request as Java, but only to start a reader. That reader knows of the reset.
func TestCheckpoint_ResetIsNotReportedToNewDotNetReader(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		dotNet := f.start("ann", "net")
		dotNet.take("0")
		f.reset("0", event(3))

		dotNet.requireReadsCheckpoint("3", "300")
		require.NoError(f, dotNet.checkpoint("0", 4))
	})
}

// requireReadsCheckpoint reads the checkpoint of partition 0 without a listing, and requires a position.
func (p *program) requireReadsCheckpoint(sequenceNumber, offset string) {
	p.Helper()

	read := p.send("HEAD " + folder + "checkpoint/0")
	require.Equal(p, sequenceNumber, read.header.Get("X-Ms-Meta-Sequencenumber"))
	require.Equal(p, offset, read.header.Get("X-Ms-Meta-Offset"))
}

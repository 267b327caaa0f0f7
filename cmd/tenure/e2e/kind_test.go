//go:build unix

package e2e

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

func TestRunJob_IsRefusedInGroupOfStream(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes several seconds.
	t.Parallel()
	f := newFleet(t, 2)
	stream := f.run("--", "sh", "-c", beater)
	f.awaitBeats(nil)

	// A one-off job is started with the stream's --group.
	job := f.runJob("true")
	require.Error(t, job.ended())
	require.Equal(t, exitUsage, job.ProcessState.ExitCode())
	require.Contains(t, job.stderr.String(), "group local/orders/billing belongs to a stream, but this member runs a job")
	require.Contains(t, job.stderr.String(), "tenure group delete local/orders/billing")
	require.Contains(t, f.operate("group show orders/billing").stdout, "2 partitions, 2 owned")

	// The operator follows the advice.
	stream.signal(syscall.SIGTERM)
	require.NoError(t, stream.ended())
	f.operate("group delete local/orders/billing").require(t, exitOK)
	require.NoError(t, f.runJob("true").ended())

	// Now the group belongs to the job, although that has ended.
	f.operate("consume --group orders/billing --source files:"+t.TempDir()).
		require(t, exitUsage, "belongs to a job, but this member runs a stream")
}

func TestGroupShow_ReportsFinishedPartitionOfStream(t *testing.T) {
	t.Parallel()
	s := see(t)
	const group = "/tenure/v1/local/orders/imported/"

	// A job's checkpoint is imported. Until a member joins, the group may be meant for a job.
	s.put(group+"checkpoint/0", `{"sequence_number":7,"finished":true}`)
	s.put(group+"control/finished/0", `{}`)
	require.NotContains(t, s.command("group", "show", "orders/imported").stdout, "PROBLEM")

	s.put(group+"control/kind", `{"kind":"stream"}`)
	shown := s.command("group", "show", "orders/imported").stdout
	require.Contains(t, shown, "PROBLEM  partition 0 is finished, so no member handles it")
	require.Contains(t, shown, "tenure checkpoint reset local/orders/imported 0 --to POSITION")

	// The advice makes it a partition like any other.
	s.command("checkpoint", "reset", "orders/imported", "0", "--to", "sequence:7").require(t, exitOK)
	require.NotContains(t, s.command("group", "show", "orders/imported").stdout, "finished")
}

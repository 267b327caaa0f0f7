//go:build unix

package etcdstore

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// A checkpoint is acknowledged only when a majority of etcd nodes has it, so it survives the loss of any one (G4).
func TestCheckpoint_SurvivesLossOfEtcdLeader(t *testing.T) {
	t.Parallel()

	etcd := etcdtest.StartProcesses(t, 3)
	f := startWriter(t, etcd.Endpoints(), 1)

	// The leader is killed right after it has acknowledged a checkpoint.
	former := etcd.Leader()
	require.NoError(t, f.claims[0].Checkpoint(harness.Context(t), tenure.At(1)))
	etcd.Kill(former)

	// The other two nodes elect a successor, and have the checkpoint.
	successor := etcd.Leader()
	require.Equal(t, map[string]int64{"0": 1}, f.stored())

	// The last follower is paused. Only the leader can store the next checkpoint, so that is not acknowledged.
	for node := range 3 {
		if node != former && node != successor {
			etcd.Pause(node)
			t.Cleanup(func() { etcd.Resume(node) })
		}
	}

	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()

	require.ErrorIs(t, f.claims[0].Checkpoint(ctx, tenure.At(2)), context.DeadlineExceeded)
}

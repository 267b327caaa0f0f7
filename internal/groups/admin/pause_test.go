package admin

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/groups"
)

func TestPauseAndResume_KeepPauseSetAfterSnapshot(t *testing.T) {
	t.Parallel()
	ctx := harness.Context(t)
	client := etcdtest.Start(t).Client(t)
	group := harness.Group(t)
	s := startStore(t, client, nil, nil)
	now := func() *groups.Snapshot { return snapshotAt(t, s, client, group, revisionNow(t, client), true) }

	// After the operator has looked, partition 0 is paused because its stream was truncated.
	seen := now()
	require.NoError(t, SetControl(ctx, s.Store, group, groups.Pause, groups.Control{Failed: true, Survived: "812"}, "0"))

	// The operator pauses more partitions than fit in one transaction.
	all := harness.Partitions(300)
	require.NoError(t, Pause(ctx, s.Store, seen, groups.Control{Reason: "maintenance"}, all...))
	require.Len(t, now().Controls.Paused, len(all))
	require.Equal(t, "812", now().Controls.Paused["0"].Survived)

	// The same happens to partition 1 before the operator resumes them.
	seen = now()
	require.NoError(t, SetControl(ctx, s.Store, group, groups.Pause, groups.Control{Failed: true, Survived: "5"}, "1"))
	require.NoError(t, Resume(ctx, s.Store, seen, all...))
	require.Len(t, now().Controls.Paused, 1)
	require.Equal(t, "5", now().Controls.Paused["1"].Survived)
}

package admin

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// copyWithoutLeases copies all records to another etcd, like "etcdctl make-mirror".
func copyWithoutLeases(t *testing.T, from, to *clientv3.Client) {
	t.Helper()
	found, err := from.Get(harness.Context(t), record.DefaultPrefix, clientv3.WithPrefix())
	require.NoError(t, err)
	for _, kv := range found.Kvs {
		_, err := to.Put(harness.Context(t), string(kv.Key), string(kv.Value))
		require.NoError(t, err)
	}
}

// A group is copied to another etcd without its leases. There, readers ignore the records that describe its processes,
// and the planner deletes them. Operators' controls stay, with their intended lifetimes.
func TestRepairLeases_CopiedGroup(t *testing.T) {
	t.Parallel()
	from, to, group := etcdtest.Start(t).Client(t), etcdtest.Start(t).Client(t), harness.Group(t)
	ctx := harness.Context(t)
	start := func(client *clientv3.Client) *stores {
		return startStore(t, client, harness.StartKeeper(t, client, 10*time.Second))
	}
	s, sdk := start(from), start(from)
	_, err := s.Join(ctx, group, groups.Stream, memberNamed("a", "1"))
	require.NoError(t, err)
	_, err = s.KeepGrace(ctx, group, groups.MemberRecord{OwnerID: "a"}, time.Second)
	require.NoError(t, err)
	require.NoError(t, s.AddPartitions(ctx, group, harness.Partitions(4)))
	won := claimAll(t, s, harness.Claims(group, "a", []string{"0", "1"}))
	require.NoError(t, won[0].WriteCheckpoint(ctx, at(41)))
	claimAll(t, sdk, harness.Claims(group, "sdk", []string{"2"}))
	require.NoError(t, s.AwaitUnowned(ctx, group, []string{"2"}, nil, func(string, string) {}))
	require.NoError(t, s.SetFailures(ctx, group, []groups.Failure{{PartitionID: "1", OwnerID: "a", Count: 2}}, nil))
	planner, err := s.BecomePlanner(ctx, group, "a", "")
	require.NoError(t, err)
	_, err = planner.Assignments(ctx)
	require.NoError(t, err)
	assignments := map[string]*groups.Assignment{"a": {Partitions: []string{"0", "1"}}}
	require.NoError(t, planner.Assign(ctx, groups.Plan{Assignments: assignments}))
	byOperator := groups.Control{OwnerID: "b", SetBy: "ann"}
	require.NoError(t, SetControl(ctx, s.Store, group, groups.Exclude, byOperator, "3"))
	require.NoError(t, SetControl(ctx, s.Store, group, groups.Pause, groups.Control{SetBy: "ann"}, "3"))
	require.NoError(t,
		SetControl(ctx, s.Store, group, groups.Drain, groups.Control{ExpiresAt: time.Now().Add(time.Hour)}, "b"))
	copyWithoutLeases(t, from, to)

	copied := start(to)
	mirror, err := Watch(ctx, copied.Store, group, &WatchOptions{Checkpoints: true})
	require.NoError(t, err)
	defer mirror.Close()
	all, err := ListGroups(ctx, copied.Store)
	require.NoError(t, err)
	reader := copied.NewReader(group)
	_, err = reader.Read(ctx)
	require.NoError(t, err)
	views := map[string]*groups.Snapshot{"mirror": mirror.Snapshot(), "list": all[0], "reader": reader.Snapshot}
	for name, seen := range views {
		require.Empty(t, seen.Members, name)
		require.Empty(t, seen.Graces, name)
		require.Empty(t, seen.Failures, name)
		require.Empty(t, seen.Controls.Consumers, name)
		require.Zero(t, seen.Planner, name)
		require.Equal(t, []string{"3"}, slices.Collect(maps.Keys(seen.Controls.Excluded)), name)
		require.Contains(t, seen.Controls.Paused, "3", name)
		require.Contains(t, seen.Controls.Drained, "b", name)
		require.False(t, isInUse(seen), name)
	}
	read, err := copied.Read(ctx, group)
	require.NoError(t, err)
	require.Empty(t, read.Members)

	// Owners that are not members are detected, even though their old records still exist.
	claimAll(t, copied, []tenure.Ownership{{
		Group: group, PartitionID: "2", OwnerID: "a", ETag: mirror.Snapshot().Ownerships.Get("2").ETag,
	}})
	require.NoError(t, copied.AwaitUnowned(ctx, group, []string{"2"}, nil, func(string, string) {}))
	awaitMirror(t, mirror, func(s *groups.Snapshot) bool { return len(s.Controls.Consumers) == 1 })

	reader.RepairLeases(ctx)
	left, err := to.Get(ctx, copied.Store.Session.Keys.Group(group), clientv3.WithPrefix())
	require.NoError(t, err)
	var names []string
	for _, kv := range left.Kvs {
		names = append(names, strings.TrimPrefix(string(kv.Key), copied.Store.Session.Keys.Group(group)))
		if strings.HasSuffix(string(kv.Key), "/control/drain/b") {
			lease, err := to.TimeToLive(ctx, clientv3.LeaseID(kv.Lease))
			require.NoError(t, err)
			require.InDelta(t, time.Hour.Seconds(), lease.GrantedTTL, 1)
		}
	}
	require.Equal(t, []string{
		"assignment/a", "checkpoint/0", "control/changes", "control/consumer/a", "control/drain/b", "control/exclude/3/b",
		"control/kind", "control/partitions", "control/pause/3", "control/program", "ownership/2",
	}, names)
	_, err = copied.Join(ctx, group, groups.Stream, memberNamed("a", "2"))
	require.NoError(t, err)
}

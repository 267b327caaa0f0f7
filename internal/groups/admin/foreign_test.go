package admin

import (
	"maps"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/groups"
)

// Each operation that finds the keys to delete in a range deletes its records, and leaves all other keys as they are.
func TestStore_PreservesForeignKeys(t *testing.T) {
	t.Parallel()
	const expiring = `{"set_at":"2026-03-01T12:00:00Z","expires_at":"2026-03-01T13:00:00Z"}`
	foreign := map[string]string{
		"settings":               "on",
		"skipped/0/first":        `{"error":"x"}`,
		"assignment/notes":       `{"colour":"blue"}`,
		"checkpoint/0.bak":       "41",
		"report/failure/weather": `{"colour":"blue"}`,
		"control/banner/x":       expiring,
		"control/consumer/x/y":   "{}",
		"control/exclude/0":      "{}",
		"control/finished/0/x":   `{"failed":true}`,
		"grace/period":           `{"days":3}`,
		"member/list":            `{"owner_id":"ann"}`,
		"ownership/team":         "billing",
		"planner/notes":          `{"owner_id":"ann"}`,

		// Consumer groups of a fleet whose prefix has one more segment.
		"control/member/a": `{"owner_id":"a"}`,
	}
	for i := range 200 { // more than a transaction has operations
		foreign["billing/checkpoint/"+strconv.Itoa(i)] = `{"sequence_number":1}`
	}
	records := map[string]string{
		"skipped/0/7":        `{"error":"x"}`,
		"assignment/a":       `{"partitions":["0"]}`,
		"checkpoint/0":       `{"sequence_number":1}`,
		"checkpoint/1":       `{"sequence_number":1}`,
		"report/failure/0":   `{"owner_id":"a","count":2}`,
		"control/changes":    `{"write_id":"x"}`,
		"control/consumer/x": "{}",
		"control/finished/0": `{"failed":true}`,
		"control/kind":       `{"kind":"job"}`,
		"control/partitions": `{"partitions":["0"]}`,
		"control/pin/0":      `{"owner_id":"a"}`,
		"control/attempts/0": `{"count":1}`,
		"grace/a":            `{"seconds":40}`,
		"member/a":           `{"owner_id":"a"}`,
		"ownership/0":        `{"owner_id":"a"}`,
		"planner/current":    `{"owner_id":"a"}`,
	}
	client, group, ctx := etcdtest.Start(t).Client(t), harness.Group(t), harness.Context(t)
	core, logs := observer.New(zap.InfoLevel)
	s := startStore(t, client, nil, &etcdstore.Options{Logger: zap.New(core)})
	prefix := s.Store.Session.Keys.Group(group)
	var puts []clientv3.Op
	for _, all := range []map[string]string{foreign, records} {
		for name, value := range all {
			puts = append(puts, clientv3.OpPut(prefix+name, value))
		}
	}
	planted, err := client.Txn(ctx).Then(s.Store.Session.Txn.Limits.Nest(puts)...).Commit()
	require.NoError(t, err)
	requireDeleted := func(names ...string) {
		t.Helper()
		for _, name := range names {
			delete(records, name)
		}
		found, err := client.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithMaxModRev(planted.Header.Revision))
		require.NoError(t, err)
		left := make(map[string]string)
		for _, kv := range found.Kvs {
			left[string(kv.Key[len(prefix):])] = string(kv.Value)
		}
		require.Subset(t, left, foreign)
		require.Subset(t, left, records)
		require.Len(t, left, len(foreign)+len(records))
	}
	requireLogged := func(names ...string) {
		t.Helper()
		for _, name := range names {
			require.Eventually(t, func() bool { return logs.FilterField(zap.String("key", prefix+name)).Len() == 1 },
				harness.Timeout, time.Millisecond, name)
		}
	}

	before := s.NewReader(group)
	_, err = before.Read(ctx)
	require.NoError(t, err)
	require.NoError(t, s.RetryParts(ctx, before.Snapshot, slices.Collect(maps.Keys(before.Controls.Finished))))
	requireDeleted("control/finished/0", "control/attempts/0")
	requireLogged("control/finished/0")

	reader := s.NewReader(group)
	_, err = reader.Read(ctx)
	require.NoError(t, err)
	reader.RepairLeases(ctx)
	unleased := []string{"report/failure/0", "control/consumer/x", "grace/a", "member/a", "ownership/0", "planner/current"}
	requireDeleted(unleased...)
	requireLogged(unleased...)

	listed, err := ListForeign(ctx, s.Store, group)
	require.NoError(t, err)
	require.Len(t, listed, len(foreign))
	_, err = reader.Read(ctx)
	require.NoError(t, err)
	require.NoError(t, DeleteGroup(ctx, s.Store, reader.Snapshot))
	clear(records)
	requireDeleted()
}

// A member needs the keys of its own records, and those of its partitions.
func TestStore_LogsReplacedCorruptRecords(t *testing.T) {
	t.Parallel()
	client, group, ctx := etcdtest.Start(t).Client(t), harness.Group(t), harness.Context(t)
	core, logs := observer.New(zap.WarnLevel)
	s := startStore(t, client, harness.StartKeeper(t, client, 10*time.Second), &etcdstore.Options{Logger: zap.New(core)})
	names := []string{"member/a", "grace/a", "planner/current", "ownership/0"}
	for _, name := range names {
		_, err := client.Put(ctx, s.Store.Session.Keys.Group(group)+name, "corrupt")
		require.NoError(t, err)
	}
	join(t, s, group, memberNamed("a", "1"))
	_, err := s.KeepGrace(ctx, group, groups.MemberRecord{OwnerID: "a"}, time.Second)
	require.NoError(t, err)
	becomePlanner(t, s, group, "a")
	require.NoError(t, s.AwaitUnowned(ctx, group, []string{"0"}, nil, func(string, string) {}))
	for _, name := range names {
		key := zap.String("key", s.Store.Session.Keys.Group(group)+name)
		require.Eventually(t, func() bool {
			return logs.FilterMessage("replacing a corrupt record").FilterField(key).Len() > 0
		}, harness.Timeout, time.Millisecond, name)
	}
}

//go:build integration

package balancer

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

// Fifty planners compete for their turns on a real etcd. integration/simulation has the other tests of several streams.
func TestPlanner_FiftyGroupsSettle(t *testing.T) {
	testkit.SkipUnderRace(t) // The race detector makes etcd too slow for its time limits.
	const streams, pods = 50, 5
	etcd := etcdtest.Start(t, etcdtest.Defaults, func(cfg *embed.Config) { cfg.UnsafeNoFsync = true })
	f := newFleet(t, etcd.Endpoints(), 1)
	f.ttl = 2 * longTTL
	counts := make(chan map[string]int, 1)
	watched := make(chan error)
	go func() {
		all := make(map[tenure.Group]string)
		watched <- admin.WatchGroups(t.Context(), f.observer.Store, func(changed []*groups.Snapshot) {
			owned := make(map[string]int)
			for _, s := range changed {
				all[s.Group] = s.Ownerships["0"].OwnerID
			}
			for _, owner := range all {
				owned[owner]++
			}
			select {
			case <-counts:
			default:
			}
			counts <- owned
		})
	}()
	t.Cleanup(func() { t.Logf("the watch has ended: %v", <-watched) })
	startAndSettle := func(from, to int) {
		for pod := from; pod < to; pod++ {
			client := f.connect()
			for stream := range streams {
				f.group.Stream = fmt.Sprint("stream-", stream)
				f.makeWith(client, memberName(pod), Fixed(f.ids...), idleHandler).run()
			}
		}
		began, want := time.Now(), slices.Repeat([]int{streams / to}, to)
		for limit, owned := time.After(5*testTimeout), map[string]int{}; owned[""] > 0 ||
			!slices.Equal(slices.Collect(maps.Values(owned)), want); {
			select {
			case owned = <-counts:
			case <-limit:
				t.Fatalf("the pods have %v", owned)
			}
		}
		t.Logf("%d pods are balanced after %v", to, time.Since(began))
	}
	startAndSettle(0, 2)
	startAndSettle(2, pods)
}

// A planner whose role covers only its own group still balances that group.
func TestPlanner_PlansAloneWithoutAccessToTallies(t *testing.T) {
	t.Parallel()
	for name, readsTallies := range map[string]bool{"no access": false, "read access": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			etcd := etcdtest.Start(t, etcdtest.Defaults)
			f := newFleet(t, etcd.Endpoints(), 4)
			f.ttl = longTTL
			admin := f.connect()
			etcdtest.EnableAuth(t, admin, "secret", etcdtest.Grant{
				User: "one", Prefix: f.key("", ""), Permission: clientv3.PermissionType(clientv3.PermReadWrite),
			})
			as := func(user string) *clientv3.Client {
				return f.connect(func(c *clientv3.Config) { c.Username, c.Password = user, "secret" })
			}
			root, end := as("root"), "/tenure/v1/\x00"
			if readsTallies {
				end = clientv3.GetPrefixRangeEnd("/tenure/v1/")
			}
			_, err := root.RoleGrantPermission(soon(t), "one", "/tenure/v1/", end, clientv3.PermissionType(clientv3.PermRead))
			require.NoError(t, err)
			core, logs := observer.New(zap.WarnLevel)
			for _, id := range []string{"a", "b"} {
				f.makeWith(as("one"), id, Fixed(f.ids...), idleHandler, func(o *Options) { o.Logger = zap.New(core) }).run()
			}
			require.Eventually(t, func() bool {
				found, err := root.Get(t.Context(), f.key("ownership", ""), clientv3.WithPrefix())
				leases := make(map[int64]int)
				for i := 0; err == nil && i < len(found.Kvs); i++ {
					leases[found.Kvs[i].Lease]++
				}
				return slices.Equal(slices.Collect(maps.Values(leases)), []int{2, 2}) &&
					logs.FilterMessageSnippet("tallies denied").Len() > 0
			}, testTimeout, 50*time.Millisecond)
		})
	}
}

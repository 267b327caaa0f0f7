package monitor

import (
	"context"
	"encoding/json"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/background"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

// noticedWithin is how long the monitor may take to notice a loss. Its mirror's own timer takes a minute.
const noticedWithin = pulseInterval + time.Second

// wipeEtcd replaces etcd by an empty one. It first raises the revision, so that the new etcd does not reach it.
func (f *fleet) wipeEtcd() {
	f.ageEtcd()
	f.etcd.RestoreWithBump(f.empty, 0)
}

// ageEtcd raises etcd's revision, and waits until all processes have seen that.
func (f *fleet) ageEtcd() {
	for range 1000 {
		_, err := f.operator.Session.Client.Put(f.t.Context(), "age", "")
		require.NoError(f.t, err)
	}

	pass(75 * time.Second)
}

// runAndStop lets a member catch up and leave, as before KEDA scales its fleet to zero.
func (f *fleet) runAndStop() {
	f.consume(takes(0), "a")
	pass(time.Minute)
	f.stop("a")
}

func (f *fleet) pauseAll() {
	pause := groups.Control{Reason: "maintenance"}
	err := admin.SetControl(f.t.Context(), f.operator, f.lag.group(), groups.Pause, pause, brokerPartitions...)
	require.NoError(f.t, err)
}

// deleteGroup deletes all keys of the group, even if the fleet's links are cut.
func (f *fleet) deleteGroup() {
	_, err := f.etcd.Observer().Delete(f.t.Context(), f.operator.Session.Keys.Group(f.lag.group()), clientv3.WithPrefix())
	require.NoError(f.t, err)
}

// summary returns the monitor's summary of the group, which must exist.
func (f *fleet) summary() inspect.Group {
	f.t.Helper()

	v := f.page.Groups.Of(f.lag.group())
	require.NotNil(f.t, v, "the monitor has forgotten the group")

	return v.Summary
}

// replicas returns what an autoscaler gets.
func (f *fleet) replicas() (float64, error) {
	return f.page.needed(f.t.Context(), scaling{group: f.lag.group(), lag: 1})
}

func (f *fleet) requireReplicas(want float64) {
	f.t.Helper()

	got, err := f.replicas()
	require.NoError(f.t, err)
	require.InDelta(f.t, want, got, 0)
}

// loggedPositions returns the lines for "tenure checkpoint import" in the monitor's log.
func (f *fleet) loggedPositions() (lines []string) {
	for _, entry := range f.monitorLog.FilterMessage("position that etcd may have lost").All() {
		line, err := json.Marshal(entry.ContextMap()["import"])
		require.NoError(f.t, err)

		lines = append(lines, string(line))
	}

	return lines
}

// notice returns the page's notice of a loss, or nil.
func (f *fleet) notice() *lossNotice { return f.page.lookAtAll(time.Now())(query{}).Loss }

func titlesOf(notice *lossNotice) []string {
	return lists.Map(notice.Parts, func(p noticePart) string { return p.Title })
}

// requireNoLoss requires that the monitor reports no loss in any way.
func (f *fleet) requireNoLoss() {
	f.t.Helper()

	require.Nil(f.t, f.notice())
	require.Empty(f.t, f.loggedPositions())
}

// startHealingSDKClient starts a client that lists, claims and checkpoints as an SDK's Processor does, through errors.
// It returns a function that stops it.
func (f *fleet) startHealingSDKClient() (stop func()) {
	ctx := context.WithoutCancel(f.t.Context())
	client, _ := f.connect()
	store, err := etcdstore.NewCheckpointStore(ctx, client, &etcdstore.CheckpointStoreOptions{Clock: testkit.Clock()})
	require.NoError(f.t, err)

	round := func(ctx context.Context) {
		listed, err := store.ListOwnership(ctx, hubGroup)
		if err != nil {
			return
		}

		records := lists.KeyBy(listed, func(o tenure.Ownership) string { return o.PartitionID })
		wanted := lists.Map(brokerPartitions, func(id string) tenure.Ownership {
			return tenure.Ownership{Group: hubGroup, PartitionID: id, OwnerID: "processor", ETag: records[id].ETag}
		})

		// The next round repeats what fails during the loss.
		owned, _ := store.ClaimOwnership(ctx, wanted)
		for _, o := range owned {
			c := tenure.Checkpoint{Group: hubGroup, PartitionID: o.PartitionID, Position: tenure.At(0)}
			_ = store.UpdateCheckpoint(ctx, c)
		}
	}

	stop = background.Start(f.t.Context(), func(running context.Context) {
		for background.Pause(running, busy) {
			round(running)
		}

		assert.NoError(f.t, store.Close(ctx))
	})
	f.t.Cleanup(stop)

	return stop
}

func TestLoss_IsNoticedWithinOnePulse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, lagByMonitor)
		f.consume(takes(0), "a")
		f.ageEtcd()

		// The member dies with etcd.
		f.kill("a")
		f.etcd.RestoreWithBump(f.empty, 0)
		pass(noticedWithin)

		require.Zero(t, f.summary().Members)
		require.Equal(t, 4, f.summary().Lost)

		// No operator has done that.
		changes := fmt.Sprint(f.page.Groups.live(hubGroup, nil, time.Now()).Changes)
		require.Contains(t, changes, "member a is gone: etcd has lost data")
		require.NotContains(t, changes, "operator")
	})
}

func TestLoss_PartitionsOfDeadOwnerStayLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, lagByMonitor)
		f.consume(takes(0), "a", "b")
		f.ageEtcd()

		f.kill("b")
		f.etcd.RestoreWithBump(f.empty, 0)
		pass(20 * time.Second)

		require.Equal(t, 1, f.summary().Members)
		require.Equal(t, 2, f.summary().Lost)
		require.GreaterOrEqual(t, len(f.loggedPositions()), 2)
	})
}

func TestLoss_StoppedFleetStaysAtZeroUntilRestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, lagByMonitor)
		f.runAndStop()
		backup := f.etcd.Snapshot()

		// Events arrive after the loss. A replica would start over.
		f.wipeEtcd()
		pass(noticedWithin)
		f.broker.publish(10)
		pass(2 * time.Minute)

		require.Equal(t, 4, f.summary().Lost)
		require.Len(t, f.loggedPositions(), 4)
		f.requireReplicas(0)

		// The events before its checkpoints are no lag.
		require.Nil(t, f.page.Groups.live(hubGroup, f.page.Hubs.lagsOf(hubGroup), time.Now()).Summary.Lag)

		// With its checkpoints, the group gets a replica for each partition.
		f.etcd.Restore(backup)
		pass(2 * time.Minute)

		require.Zero(t, f.summary().Lost)
		f.requireReplicas(4)
	})
}

func TestLoss_VanishedGroupIsStuckAfterLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, lagByMonitor)
		f.runAndStop()
		f.wipeEtcd()

		pass(inspect.DefaultStuckAfter - time.Minute)
		f.requireStuck(0)

		pass(2 * time.Minute)
		f.requireStuck(4)
	})
}

func TestLoss_PausedGroupIsLostAndStaysAtZero(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, lagByMonitor)
		f.consume(takes(0), "a")
		pass(time.Minute)
		f.pauseAll()

		// The member puts the pauses back, but owns no partition whose checkpoint it could vouch for.
		f.wipeEtcd()
		pass(time.Minute)
		require.Equal(t, 4, f.summary().Lost)
		require.Len(t, f.loggedPositions(), 4)

		// KEDA stops it. An error would make the fallback start it again.
		f.stop("a")
		pass(time.Minute)
		f.requireReplicas(0)
	})
}

func TestLoss_FinishedJobIsLostButNotLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, lagUnknown)
		f.runJob(3, partOf(time.Second))
		<-f.members["a"].exited

		f.wipeEtcd()
		pass(noticedWithin)

		require.Equal(t, 3, f.summary().Lost)
		require.Empty(t, f.loggedPositions(), "after such a line, an import would skip the backup's result")
	})
}

func TestLoss_RunningFleetIsNotStoppedWhileItMayHeal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, lagByMonitor)
		f.consume(takes(0), "a")
		f.ageEtcd()

		// Only the member has the positions, and it is slow to return.
		f.members["a"].link.Refuse()
		f.etcd.RestoreWithBump(f.empty, 0)
		pass(30 * time.Second)

		_, err := f.replicas()
		require.ErrorIs(t, err, errAwaitsHealing)

		f.members["a"].link.Heal()
		pass(time.Minute)

		require.Zero(t, f.summary().Lost)
		require.Equal(t, 1, f.summary().Members)
	})
}

func TestLoss_IsForgottenByNewMonitor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, lagByMonitor)
		f.runAndStop()
		f.wipeEtcd()

		f.startMonitor()
		pass(time.Minute)

		f.requireNoLoss()
		f.requireReplicas(4)
	})
}

func TestLoss_DeletionThatOnlyListingShowsIsNone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, lagByMonitor)
		f.runAndStop()

		// The group is deleted while the monitor is cut off, and etcd compacts the events away.
		f.stopEtcd()
		f.deleteGroup()
		f.etcd.Compact()
		f.stopEtcdFor(time.Minute)
		pass(2 * time.Minute)

		require.Nil(t, f.page.Groups.Of(hubGroup))
		f.requireNoLoss()
	})
}

func TestLoss_RestartAndRestoreAreNone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, lagByMonitor)
		f.runAndStop()
		backup := f.etcd.Snapshot()
		f.ageEtcd()

		f.etcd.Stop()
		pass(time.Minute)
		f.etcd.Start()
		pass(2 * time.Minute)
		f.requireNoLoss()

		f.etcd.Restore(backup)
		pass(2 * time.Minute)
		f.requireNoLoss()
	})
}

func TestReplicas_IdleFleetStaysAtZeroWithoutEtcd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, lagByMonitor)
		f.runAndStop()
		pass(time.Second)

		// KEDA's fallback must not start a pod that would be the first on an empty etcd.
		f.stopEtcd()
		pass(time.Minute)
		f.requireReplicas(0)

		// With events, the number is unknown: perhaps only the monitor is cut off.
		f.broker.publish(10)
		pass(time.Minute)

		_, err := f.replicas()
		require.ErrorIs(t, err, errNotCurrent)
	})
}

func TestRestoresNeeded_OutlastsMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, lagByMonitor)
		f.consume(takes(0), "a")
		f.wipeEtcd()
		pass(time.Minute)
		require.EqualValues(t, 1, f.summary().RestoresNeeded)

		// The next members would get low tokens too.
		f.stop("a")
		pass(time.Minute)
		require.EqualValues(t, 1, f.summary().RestoresNeeded)
	})
}

func TestRestoresNeeded_IsZeroForSDKClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, lagByMonitor)
		stop := f.startHealingSDKClient()
		f.wipeEtcd()
		pass(time.Minute)

		require.Equal(t, 4, f.summary().Owned)
		require.Zero(t, f.summary().RestoresNeeded)
		require.Equal(t, []string{"1 group has healed", "etcd's users may be gone too"}, titlesOf(f.notice()))

		stop()
		pass(time.Minute)
		require.Zero(t, f.summary().RestoresNeeded)

		// A member that takes the group over gets tokens.
		f.consume(takes(0), "a")
		pass(time.Minute)
		require.EqualValues(t, 1, f.summary().RestoresNeeded)
	})
}

func TestSituations_LostEtcd(t *testing.T) {
	raises := func(name string, alerts []string, play func(f *fleet)) {
		situation(t, name, onlyHub, func(f *fleet, dir string) {
			play(f)
			pass(10 * time.Minute)

			const firing = `group by (alertname) (ALERTS{alertstate="firing",alertname=~".*(Lost|LostData|WentBack|Stuck)",` +
				`alertname!="TenureLeaseLost"})`

			f.writeRuleTest(dir, firing, lists.Map(alerts, func(alert string) object {
				return object{"labels": fmt.Sprintf("{alertname=%q}", alert), "value": 1}
			})...)
		})
	}

	raises("members heal", []string{"TenureEtcdLostData", "TenureFencingTokensWentBack"}, func(f *fleet) {
		f.consume(takes(0), "a")
		f.wipeEtcd()
	})

	raises("SDK clients heal", []string{"TenureEtcdLostData"}, func(f *fleet) {
		f.startHealingSDKClient()
		f.wipeEtcd()
	})

	raises("a stopped group vanishes", []string{"TenureEtcdLostData", "TenureCheckpointsLost", "TenurePartitionsStuck"},
		func(f *fleet) {
			f.runAndStop()
			f.wipeEtcd()
		})

	raises("the monitor restarts with etcd", []string{"TenureEtcdLostData"}, func(f *fleet) {
		f.runAndStop()
		f.wipeEtcd()
		f.startMonitor()
	})

	raises("a backup is restored", nil, func(f *fleet) {
		f.runAndStop()
		backup := f.etcd.Snapshot()
		f.ageEtcd()
		f.etcd.Restore(backup)
	})
}

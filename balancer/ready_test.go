package balancer

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
)

// A member whose handlers all fail is not ready until one has worked. That stops the rollout of a broken version.
func TestReady_AfterHandlerSucceeds(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		db := downDatabase()
		var events eventLog
		m := f.make("a", Fixed(f.ids...), func(ctx context.Context, p *Partition) error {
			if err := db.ping(ctx); err != nil {
				return err
			}
			if err := p.Checkpoint(tenure.At(1)); err != nil {
				return err
			}
			return idleHandler(ctx, p)
		}, recordIn(&events))
		m.timing.restartFirst = 10 * time.Millisecond
		m.run()

		// The handlers fail repeatedly. Ready wraps their error, but does not quote it.
		events.await(t, EventFailed, 4)
		require.ErrorIs(t, m.Ready(), errNoDatabase)
		require.NotContains(t, m.Ready().Error(), errNoDatabase.Error(), "probes are often public")

		// The next run writes a checkpoint.
		db.comeBack()
		f.awaitReadiness(m)
	})
}

// A member without partitions has no handler that could prove healthy, and need not wait for one.
func TestReady_SpareNeedsNoHandler(t *testing.T) {
	runOnSharedEtcd(t, 1, func(t *testing.T, f *fleet) {
		// The owner's handler makes no progress, and has not run for long enough.
		owner := f.make("a", Fixed(f.ids...), idleHandler)
		owner.timing.worksAfter = time.Hour
		owner.run()
		f.awaitBalanced(1)
		f.pollUntil("the owner waits for its handler", func() bool { return errors.Is(owner.Ready(), errNoneHealthy) })

		// A spare joins, and is ready before the owner is.
		spare := f.start("b", idleHandler)
		f.awaitReadiness(spare)
		require.ErrorIs(t, owner.Ready(), errNoneHealthy)
	})
}

// A handler that writes no checkpoint proves healthy by running for a while without failing.
func TestReady_WithoutCheckpoints(t *testing.T) {
	runOnSharedEtcd(t, 1, func(t *testing.T, f *fleet) {
		owner := f.start("a", idleHandler)
		f.awaitBalanced(1)
		spare := f.make("b", Fixed(f.ids...), idleHandler)
		spare.timing.worksAfter = 10 * time.Millisecond
		spare.run()
		f.awaitReadiness(spare)

		// The spare takes over, so its readiness now depends on its handler.
		owner.leave()
		f.pollUntil("the handler has run for long enough", spare.status.handlerWorked.Load)
		require.NoError(t, spare.Ready())
	})
}

// A member is unready for as long as etcd has no space for its checkpoints, even though its other requests succeed.
func TestReady_KeepsReportingNoSpace(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		eventArrived := make(chan struct{})
		m := f.start("a", func(ctx context.Context, p *Partition) error {
			<-eventArrived
			if err := p.Checkpoint(tenure.At(1)); err != nil {
				return err
			}
			return idleHandler(ctx, p)
		})
		f.awaitOwned("a", 1)

		// etcd runs out of space before the handler's checkpoint.
		f.simulated.SetNoSpace(true)
		defer f.simulated.SetNoSpace(false)
		close(eventArrived)
		<-time.After(10 * time.Second)

		// No probe of the next five minutes misses that.
		for second := range 300 {
			require.ErrorIs(t, m.Ready(), tenure.ErrNoSpace, "after %d s", 10+second)
			<-time.After(time.Second)
		}
	})
}

// A member is not ready until its check has passed once. Otherwise a broken version would replace the fleet.
func TestReady_OnlyAfterCheckHasPassed(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		// The member's handler works, but its check has never passed.
		db := downDatabase()
		m := f.start("a", idleHandler, checkWith(db.ping))
		f.awaitHealth("a", groups.Failing)
		require.ErrorContains(t, m.Ready(), "check has not passed")
		require.NotContains(t, m.Ready().Error(), errNoDatabase.Error(), "probes are often public")

		// One pass is enough.
		db.comeBack()
		f.awaitHealth("a", groups.Unsteady)
		require.NoError(t, m.Ready())

		// A later outage must not make the whole fleet unready.
		db.goDown()
		f.awaitHealth("a", groups.Failing)
		require.NoError(t, m.Ready())
	})
}

// A new version starts before its database proxy does. It must not pass for a spare, or a rollout would go on although
// no handler of that version has run.
func TestReady_NewcomerWaitsUntilItCouldGetPartitions(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		f.start("old", idleHandler)
		f.awaitBalanced(1)

		// Only the newcomer's first check fails.
		db := downDatabase()
		newcomer := f.start("new", idleHandler, checkWith(db.ping))
		f.awaitHealth("new", groups.Unsteady)
		db.comeBack()

		// Several checks have passed, but it is still unsteady, and so gets no partitions.
		<-time.After(30 * time.Second)
		require.ErrorContains(t, newcomer.Ready(), "has not passed for a minute")

		// It becomes healthy, and gets its share.
		f.awaitBalanced(2)
		f.awaitReadiness(newcomer)
	})
}

// A member that has lost its partitions to a failing check counts as a spare only once it is healthy again.
func TestReady_SpareRecoversWithItsCheck(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		f.ttl = longTTL

		// A member's handler has never worked, and it loses its only partition.
		db := downDatabase()
		spare := f.start("a", db.handle, checkWith(db.ping))
		f.awaitOwned("a", 1)
		f.start("b", idleHandler)
		f.awaitOwned("b", 1)

		// It has no handler that could disprove the failure, so one passed check is not enough.
		db.comeBack()
		f.awaitHealth("a", groups.Unsteady)
		require.Error(t, spare.Ready())

		// Once it is healthy, it is ready even without a partition.
		f.awaitRecovery("a")
		f.awaitReadiness(spare)
		require.Zero(t, owners(f.mirror.Snapshot())["a"])
	})
}

// A member that has lost its partition to a hung handler counts as a spare only once that handler has returned.
func TestReady_SpareIsNotReadyWhileHandlerHangs(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		// The handler stalls before it has proved healthy, and loses its partition because it does not return.
		call := newDeafCall(t)
		m := f.start("a", func(ctx context.Context, _ *Partition) error {
			call.hang(ctx)
			return nil
		}, withoutLog, stallAfter(time.Second))
		f.awaitOwned("a", 1)
		f.start("b", idleHandler)
		f.awaitOwned("b", 1)

		// Waiting does not help.
		<-time.After(time.Minute)
		require.ErrorIs(t, m.Ready(), ErrStalled)

		call.end()
		require.NoError(t, m.readyAtRest())
	})
}

// The readiness of a spare is not final, so a broken version still stops its rollout once it gets a partition.
func TestReady_SpareIsReadyUntilItGetsPartition(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		// The member's only handler fails.
		m, runs := f.startDriver("a")
		(<-runs).Report(driver.FailureReport{Failures: 1, Err: errBroken})
		require.ErrorIs(t, m.readyAtRest(), errBroken)

		// Without the partition, it has no way to make up for that, so it is ready.
		f.put("control", "pause/0", "{}")
		f.awaitUnowned()
		f.awaitReadiness(m)

		// It gets the partition back, and its handler has still never worked.
		f.deleteKey("control", "pause/0")
		<-runs
		require.Error(t, m.readyAtRest())
	})
}

// A driver whose calls have not succeeded is ready only if all its partitions have an excuse, such as having no events.
// If one were enough, a program that fails in all others would be ready.
func TestReady_DriverNeedsExcuseFromEveryPartition(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		m, runs := f.startDriver("a")
		first := <-runs
		second := <-runs

		// Time alone proves nothing.
		<-time.After(time.Minute)
		require.ErrorIs(t, m.Ready(), errNoneHealthy)

		// Nor do excuses that never hold at the same time.
		first.SetExcused(true)
		first.SetExcused(false)
		second.SetExcused(true)
		<-time.After(time.Minute)
		require.ErrorIs(t, m.Ready(), errNoneHealthy)
		require.False(t, first.HasBeenReady())

		// Both partitions have an excuse.
		first.SetExcused(true)
		require.NoError(t, m.readyAtRest())
		require.True(t, first.HasBeenReady())

		// That is final: later failures do not make the member unready.
		first.SetExcused(false)
		first.Report(driver.FailureReport{Failures: 3, Err: errBroken})
		require.NoError(t, m.readyAtRest())
	})
}

// Each run begins without an excuse, whatever the partition's previous run has stated.
func TestReady_ExcuseEndsWithItsRun(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		m, runs := f.startDriver("a", withoutLog)
		first := <-runs
		second := <-runs

		// One partition is idle, but then fails and restarts.
		first.SetExcused(true)
		first.Abort(errBroken)
		restarted := <-runs

		// So the other partition's excuse is the only one.
		second.SetExcused(true)
		require.ErrorIs(t, m.readyAtRest(), errBroken)

		// An excuse of the new run makes up for the failure.
		restarted.SetExcused(true)
		require.NoError(t, m.readyAtRest())
	})
}

// awaitReadiness waits until a member is ready.
func (f *fleet) awaitReadiness(m *testMember) {
	f.t.Helper()
	f.pollUntil(m.OwnerID()+" is ready", func() bool { return m.Ready() == nil })
}

// readyAtRest returns the result of Ready once the member has handled all messages. It needs virtual time.
func (m *testMember) readyAtRest() error {
	synctest.Wait()
	return m.Ready()
}

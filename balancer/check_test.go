package balancer

import (
	"context"
	"errors"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/retry"
)

var errNoDatabase = errors.New("no database at db.internal")

// database is a dependency of one member, which a test takes down.
type database struct {
	isDown atomic.Bool
}

func downDatabase() *database {
	d := new(database)
	d.isDown.Store(true)

	return d
}

func (d *database) ping(context.Context) error {
	if d.isDown.Load() {
		return errNoDatabase
	}

	return nil
}

// handle is a handler that fails if it starts while the database is down.
func (d *database) handle(ctx context.Context, p *Partition) error {
	if err := d.ping(ctx); err != nil {
		return err
	}

	return idleHandler(ctx, p)
}

func checkWith(check func(context.Context) error) func(*Options) {
	return func(o *Options) { o.Check = check }
}

// awaitHealth waits until a member's record states a health, and returns the record.
func (f *fleet) awaitHealth(id string, health groups.Health) groups.MemberRecord {
	f.t.Helper()
	return f.await(id+" is "+health.Word(), func(s *groups.Snapshot) bool {
		m, isMember := s.Members[id]
		return isMember && m.Health == health
	}).Members[id]
}

// awaitRecovery waits until a member is healthy, which takes longer than testTimeout after its last failure.
func (f *fleet) awaitRecovery(id string) groups.MemberRecord {
	f.t.Helper()
	<-time.After(30 * time.Second)

	return f.awaitHealth(id, groups.Healthy)
}

func TestCheck_HealthChangesAtDocumentedTimes(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		var db database
		began := time.Now()
		m := f.start("a", idleHandler, checkWith(db.ping))

		requireHealth := func(got groups.MemberRecord, second, level int, checkError string) {
			t.Helper()
			require.InDelta(t, second, time.Since(began).Seconds(), 1)
			require.Equal(t, checkError, got.CheckError)
			require.Equal(t, level, m.read(t)("tenure_member_health"))
		}
		requireHealth(f.awaitHealth("a", groups.Healthy), 0, 0, "")

		// The next check fails, and so do those of the following 30 s.
		db.isDown.Store(true)
		requireHealth(f.awaitHealth("a", groups.Unsteady), 10, 1, errNoDatabase.Error())
		requireHealth(f.awaitHealth("a", groups.Failing), 40, 2, errNoDatabase.Error())

		// The next check passes, and so do those of the following minute.
		db.isDown.Store(false)
		requireHealth(f.awaitHealth("a", groups.Unsteady), 50, 1, errNoDatabase.Error())
		requireHealth(f.awaitRecovery("a"), 110, 0, "")
	})
}

// Three failures in a row are not enough, however often they recur.
func TestCheck_IntermittentFailuresMoveNothing(t *testing.T) {
	simulate(t, 4, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		var calls atomic.Int64
		f.start("a", idleHandler, checkWith(func(context.Context) error {
			if calls.Add(1)%4 == 1 {
				return nil
			}
			return errNoDatabase
		}))
		f.start("b", idleHandler)
		before := f.awaitBalanced(2)

		<-time.After(5 * time.Minute)
		require.Equal(t, groups.Unsteady, f.mirror.Snapshot().Members["a"].Health)
		require.Empty(t, f.history(before.Revision))
	})
}

func TestCheck_BrokenNewcomerGetsNothing(t *testing.T) {
	simulate(t, 4, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		f.start("good", idleHandler)
		before := f.awaitBalanced(1)

		// The check takes longer to fail than the planner waits for more members. Yet the first record has its result.
		f.start("bad", idleHandler, checkWith(func(ctx context.Context) error {
			return errors.Join(retry.Sleep(ctx, 4*time.Second), errNoDatabase)
		}))
		joined := f.await("it has joined", func(s *groups.Snapshot) bool { return len(s.Members) == 2 })
		require.Equal(t, groups.Unsteady, joined.Members["bad"].Health)

		<-time.After(2 * time.Minute)
		require.Empty(t, f.history(before.Revision))
	})
}

func TestCheck_BrokenMemberLosesAndRegainsItsShare(t *testing.T) {
	simulate(t, 4, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		var db database
		f.start("a", idleHandler, checkWith(db.ping))
		f.start("b", idleHandler)
		f.awaitBalanced(2)

		db.isDown.Store(true)
		broke := time.Now()
		f.awaitOwned("b", 4)
		require.Greater(t, time.Since(broke), 30*time.Second)
		f.requireWithin(broke, 45*time.Second)

		// It gets nothing back until its check has passed for a minute.
		db.isDown.Store(false)
		fixed := time.Now()
		<-time.After(time.Minute)
		require.Zero(t, owners(f.mirror.Snapshot())["a"])

		f.awaitBalanced(2)
		f.requireWithin(fixed, 72*time.Second)
	})
}

// Anonymous clients can read assignments and ownerships.
func TestCheck_ErrorIsOnlyInMemberRecord(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		var db database
		f.start("a", idleHandler, checkWith(db.ping))
		f.start("b", idleHandler)
		before := f.awaitBalanced(2)

		// The reason for the move names the check.
		db.isDown.Store(true)
		moved := f.awaitOwned("b", 2).Ownerships[before.Assignments["a"].Partitions[0]]
		require.Equal(t, "reassigned from a: the check of a fails", moved.Reason)

		// No other record quotes its error.
		all, err := f.client.Get(soon(t), "", clientv3.WithPrefix())
		require.NoError(t, err)
		for _, kv := range all.Kvs {
			if string(kv.Key) == f.key("member", "a") {
				require.Contains(t, string(kv.Value), errNoDatabase.Error())
			} else {
				require.NotContains(t, string(kv.Value), errNoDatabase.Error())
			}
		}
	})
}

func TestCheck_AcceptsAnyErrorText(t *testing.T) {
	t.Parallel()
	for name, text := range oddErrorTexts() {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, func(t *testing.T, f *fleet) {
				f.start("a", idleHandler, checkWith(func(context.Context) error { return errors.New(text) }), withoutLog)

				requireStorable(t, text, f.awaitHealth("a", groups.Unsteady).CheckError)
				requireStorable(t, text, f.awaitHealth("a", groups.Failing).CheckError)
			})
		})
	}
}

func TestCheck_MisbehaviorOnlyFailsTheCheck(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		misbehave func(call, test context.Context)
		wantError string
	}{
		"panic":  {func(_, _ context.Context) { panic("no pool") }, "no pool"},
		"Goexit": {func(_, _ context.Context) { runtime.Goexit() }, "Goexit"},
		"hang":   {func(_, test context.Context) { <-test.Done() }, "has not returned"},
		"late success": {func(call, test context.Context) {
			<-call.Done()
			_ = retry.Sleep(test, time.Second)
		}, "has not returned within 5s"},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 2, func(t *testing.T, f *fleet) {
				// Even the call before the join misbehaves. The member is alone, so it gets the partitions anyway.
				m := f.start("a", idleHandler, checkWith(func(ctx context.Context) error {
					test.misbehave(ctx, t.Context())
					return nil
				}))
				before := f.awaitBalanced(1)
				require.Contains(t, f.awaitHealth("a", groups.Failing).CheckError, test.wantError)

				// Its loop, its lease and its handlers are unaffected.
				<-time.After(time.Minute)
				require.NoError(t, m.Alive(soon(t)))
				require.Empty(t, f.history(before.Revision))

				m.leave()
				require.NoError(t, m.err)
			})
		})
	}
}

func TestCheck_NeverRunsConcurrently(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		blocked, unblock := context.WithCancel(t.Context())
		defer unblock()

		// The first call hangs. No other one starts.
		var calls atomic.Int64
		f.start("a", idleHandler, checkWith(func(context.Context) error {
			calls.Add(1)
			<-blocked.Done()
			return nil
		}))
		<-time.After(2 * time.Minute)
		require.EqualValues(t, 1, calls.Load())
		f.awaitHealth("a", groups.Failing)

		// Once it has returned, the checks resume.
		unblock()
		f.awaitRecovery("a")
		require.EqualValues(t, 1+passesToRecover, calls.Load())
	})
}

// hangFrom returns a check that hangs in its nth call until the test ends, and a channel that is closed when it does.
func hangFrom(t *testing.T, n int64) (check func(context.Context) error, hangs <-chan struct{}) {
	t.Helper()
	var calls atomic.Int64
	began := make(chan struct{})

	return func(context.Context) error {
		if calls.Add(1) == n {
			close(began)
			<-t.Context().Done()
		}
		return nil
	}, began
}

func TestCheck_HungCallDoesNotDelayShutdown(t *testing.T) {
	t.Parallel()
	for name, call := range map[string]int64{"before the join": 1, "later": 2} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, func(t *testing.T, f *fleet) {
				check, hangs := hangFrom(t, call)
				m := f.start("a", idleHandler, checkWith(check))
				<-hangs

				began := time.Now()
				m.leave()
				require.NoError(t, m.err)
				f.requireWithin(began, time.Second)
				f.awaitEmpty()
			})
		})
	}
}

func TestCheck_HealthSurvivesLostLease(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		f.start("good", idleHandler)
		broken := f.start("bad", idleHandler, checkWith(downDatabase().ping))
		f.awaitHealth("bad", groups.Failing)
		before := f.awaitOwned("good", 2)

		f.revokeLease(broken)
		f.await("its record is gone", func(s *groups.Snapshot) bool { return len(s.Members) == 1 })

		// The first record on the new lease has the same health, so the member gets nothing.
		back := f.await("it is back", func(s *groups.Snapshot) bool { return len(s.Members) == 2 })
		require.Equal(t, groups.Failing, back.Members["bad"].Health)
		require.Equal(t, errNoDatabase.Error(), back.Members["bad"].CheckError)

		<-time.After(time.Minute)
		require.Empty(t, f.history(before.Revision))
	})
}

func TestCheck_ContinuesWithoutEtcd(t *testing.T) {
	t.Parallel()
	for name, disconnect := range etcdsim.Outages() {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, func(t *testing.T, f *fleet) {
				f.ttl = longTTL
				var db database
				client, link := f.simulated.Client()
				m := f.makeWith(client, "a", Fixed(f.ids...), idleHandler, checkWith(db.ping), withoutLog)
				m.run()
				f.awaitBalanced(1)

				// The member loses etcd and its database. It cannot write its record, but its gauge is current.
				disconnect(t, link)
				db.isDown.Store(true)
				<-time.After(time.Minute)
				require.Equal(t, 2, m.read(t)("tenure_member_health"))

				// The database returns long before etcd does, so the member does not have to prove itself again.
				db.isDown.Store(false)
				<-time.After(2 * time.Minute)
				f.awaitEmpty()

				link.Heal()
				f.awaitBalanced(1)
				<-time.After(time.Second)
				require.Equal(t, groups.Healthy, f.mirror.Snapshot().Members["a"].Health)
			})
		})
	}
}

func TestCheck_FailureDuringEtcdOutageIsStatedAfterwards(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		var db database
		client, link := f.simulated.Client()
		f.makeWith(client, "a", Fixed(f.ids...), idleHandler, checkWith(db.ping), withoutLog).run()
		f.start("b", idleHandler)
		f.awaitBalanced(2)

		// The member loses etcd and its database, and then its lease and its partition.
		link.Cut(etcdsim.ToServer)
		db.isDown.Store(true)
		<-time.After(2 * time.Minute)
		before := f.awaitOwned("b", 2)

		// Only etcd returns. The member must not get partitions on the strength of its old record.
		link.Heal()
		require.Equal(t, errNoDatabase.Error(), f.awaitHealth("a", groups.Failing).CheckError)
		<-time.After(time.Minute)
		require.Empty(t, f.history(before.Revision))
	})
}

func TestCheck_UnwrittenHealthDoesNotDelayShutdown(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		var db database
		client, link := f.simulated.Client()
		m := f.makeWith(client, "a", Fixed(f.ids...), idleHandler, checkWith(db.ping), withoutLog)
		m.run()
		f.awaitBalanced(1)

		etcdsim.Outages()["requests lost"](t, link)
		db.isDown.Store(true)
		<-time.After(15 * time.Second)

		// A leaving member waits for etcd until its lease has expired.
		began := time.Now()
		m.leave()
		f.requireWithin(began, longTTL+time.Second)
	})
}

func TestReady_OnlyAfterCheckHasPassed(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		// The member's handler works, but its check has never passed.
		db := downDatabase()
		m := f.start("a", idleHandler, checkWith(db.ping))
		f.awaitHealth("a", groups.Failing)
		require.ErrorContains(t, m.Ready(), "check has not passed")
		require.NotContains(t, m.Ready().Error(), errNoDatabase.Error(), "probes are often public")

		// One pass is enough.
		db.isDown.Store(false)
		f.awaitHealth("a", groups.Unsteady)
		require.NoError(t, m.Ready())

		// A later outage must not make the whole fleet unready.
		db.isDown.Store(true)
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

		// Only its first check fails.
		db := downDatabase()
		next := f.start("new", idleHandler, checkWith(db.ping))
		f.awaitHealth("new", groups.Unsteady)
		db.isDown.Store(false)

		<-time.After(30 * time.Second)
		require.ErrorContains(t, next.Ready(), "has not passed for a minute")

		f.awaitBalanced(2)
		require.Eventually(t, func() bool { return next.Ready() == nil }, testTimeout, time.Second)
	})
}

func TestReady_SpareRecoversWithItsCheck(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		f.ttl = longTTL

		// A member's handler has never worked, and it loses its only partition.
		db := downDatabase()
		spare := f.start("a", db.handle, checkWith(db.ping))
		f.awaitOwned("a", 1)
		f.start("b", idleHandler)
		f.awaitOwned("b", 1)

		// It has no handler that could disprove the failure, so it stays unready until it is healthy.
		db.isDown.Store(false)
		f.awaitHealth("a", groups.Unsteady)
		require.Error(t, spare.Ready())

		f.awaitRecovery("a")
		require.Eventually(t, func() bool { return spare.Ready() == nil }, testTimeout, time.Second)
		require.Zero(t, owners(f.mirror.Snapshot())["a"])
	})
}

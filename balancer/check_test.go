package balancer

import (
	"context"
	"errors"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/retry"
)

// A member is unsteady from its first failed check, failing after 30 s of failures, and healthy again after a minute of
// passes. Its record and its gauge both state that.
func TestCheck_HealthChangesAtDocumentedTimes(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		var db database
		began := time.Now()
		m := f.start("a", idleHandler, checkWith(db.ping))

		requireHealth := func(record groups.MemberRecord, after time.Duration, gauge int, checkError string) {
			t.Helper()
			require.WithinDuration(t, began.Add(after), time.Now(), time.Second)
			require.Equal(t, checkError, record.CheckError)
			require.Equal(t, gauge, m.metric("tenure_member_health"))
		}

		// The check before the join passes.
		requireHealth(f.awaitHealth("a", groups.Healthy), 0, 0, "")

		// The next check fails, and so do those of the following 30 s.
		db.goDown()
		requireHealth(f.awaitHealth("a", groups.Unsteady), 10*time.Second, 1, errNoDatabase.Error())
		requireHealth(f.awaitHealth("a", groups.Failing), 40*time.Second, 2, errNoDatabase.Error())

		// The next check passes, and so do those of the following minute.
		db.comeBack()
		requireHealth(f.awaitHealth("a", groups.Unsteady), 50*time.Second, 1, errNoDatabase.Error())
		requireHealth(f.awaitRecovery("a"), 110*time.Second, 0, "")
	})
}

// Three failures in a row are not enough to lose partitions, however often they recur.
func TestCheck_IntermittentFailuresMoveNothing(t *testing.T) {
	simulate(t, 4, func(t *testing.T, f *fleet) {
		f.ttl = longTTL

		// Only every fourth check of one member passes.
		var calls atomic.Int64
		f.start("a", idleHandler, checkWith(func(context.Context) error {
			if calls.Add(1)%4 == 1 {
				return nil
			}
			return errNoDatabase
		}))
		f.start("b", idleHandler)
		before := f.awaitBalanced(2)

		// The member is no worse than unsteady, and keeps its partitions.
		<-time.After(5 * time.Minute)
		require.Equal(t, groups.Unsteady, f.mirror.Snapshot().Members["a"].Health)
		require.Empty(t, f.history(before.Revision))
	})
}

// A member calls its check before it joins. Otherwise it would count as healthy at first, and get partitions that it
// cannot handle.
func TestCheck_BrokenNewcomerGetsNothing(t *testing.T) {
	simulate(t, 4, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		f.start("good", idleHandler)
		before := f.awaitBalanced(1)

		// The check takes longer to fail than the planner waits for more members. Yet the first record has its result.
		f.start("bad", idleHandler, checkWith(func(ctx context.Context) error {
			return errors.Join(retry.Sleep(ctx, 4*time.Second), errNoDatabase)
		}))
		joined := f.awaitMembers(2)
		require.Equal(t, groups.Unsteady, joined.Members["bad"].Health)

		// No partition moves, not even briefly.
		<-time.After(2 * time.Minute)
		require.Empty(t, f.history(before.Revision))
	})
}

// The planner drains a member that is failing while another is healthy, until it is healthy again.
func TestCheck_BrokenMemberLosesAndRegainsItsShare(t *testing.T) {
	simulate(t, 4, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		var db database
		f.start("a", idleHandler, checkWith(db.ping))
		f.start("b", idleHandler)
		f.awaitBalanced(2)

		// One member loses its database, and its partitions after 30 s of failed checks.
		db.goDown()
		broke := time.Now()
		f.awaitOwned("b", 4)
		require.Greater(t, time.Since(broke), 30*time.Second)
		f.requireWithin(broke, 45*time.Second)

		// It gets nothing back until its check has passed for a minute.
		db.comeBack()
		fixed := time.Now()
		<-time.After(time.Minute)
		require.Zero(t, owners(f.mirror.Snapshot())["a"])

		f.awaitBalanced(2)
		f.requireWithin(fixed, 72*time.Second)
	})
}

// A check's error may name internal hosts, and anonymous clients can read assignments and ownerships.
func TestCheck_ErrorIsOnlyInMemberRecord(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		var db database
		f.start("a", idleHandler, checkWith(db.ping))
		f.start("b", idleHandler)
		partition := f.awaitBalanced(2).Assignments["a"].Partitions[0]

		// The reason for the move names the check.
		db.goDown()
		moved := f.awaitOwned("b", 2).Ownerships.Get(partition)
		require.Equal(t, "reassigned from a: the check of a fails", moved.Reason)

		// No record but the member's quotes its error.
		require.Equal(t, []string{f.key("member", "a")}, f.keysThatQuote(errNoDatabase))
	})
}

// A member states its health even if its record cannot hold the check's error as it is.
func TestCheck_AcceptsAnyErrorText(t *testing.T) {
	parallelUnlessRealEtcd(t)
	for name, text := range oddErrorTexts() {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, func(t *testing.T, f *fleet) {
				f.start("a", idleHandler, checkWith(func(context.Context) error { return errors.New(text) }), withoutLog)

				// The join writes the first error, and an update of the record a later one.
				requireStorable(t, text, f.awaitHealth("a", groups.Unsteady).CheckError)
				requireStorable(t, text, f.awaitHealth("a", groups.Failing).CheckError)
			})
		})
	}
}

// A check that panics, exits its goroutine or overruns its timeout has failed, and harms nothing else.
func TestCheck_MisbehaviorOnlyFailsTheCheck(t *testing.T) {
	parallelUnlessRealEtcd(t)
	for name, test := range map[string]struct {
		misbehave func(callCtx, testCtx context.Context)
		wantError string
	}{
		"panic": {
			misbehave: func(_, _ context.Context) { panic("no pool") },
			wantError: "no pool",
		},
		"Goexit": {
			misbehave: func(_, _ context.Context) { runtime.Goexit() },
			wantError: "Goexit",
		},
		"hang": {
			misbehave: func(_, testCtx context.Context) { <-testCtx.Done() },
			wantError: "has not returned",
		},
		"late success": {
			misbehave: func(callCtx, testCtx context.Context) {
				<-callCtx.Done()
				_ = retry.Sleep(testCtx, time.Second)
			},
			wantError: "has not returned within 5s",
		},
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

				// So is its shutdown.
				m.leave()
				require.NoError(t, m.err)
			})
		})
	}
}

// While a call of the check hangs, later checks fail without a call. Otherwise hung calls would pile up.
func TestCheck_NeverRunsConcurrently(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		// The first call hangs. No other one starts.
		check := newHangingCheck(t, 1)
		f.start("a", idleHandler, checkWith(check.call))
		<-time.After(2 * time.Minute)
		require.EqualValues(t, 1, check.calls.Load())
		f.awaitHealth("a", groups.Failing)

		// Once it has returned, the checks resume.
		check.unblock()
		f.awaitRecovery("a")
		require.EqualValues(t, 1+passesToRecover, check.calls.Load())
	})
}

// Run does not wait for a check, which may never return.
func TestCheck_HungCallDoesNotDelayShutdown(t *testing.T) {
	parallelUnlessRealEtcd(t)
	for name, hungCall := range map[string]int64{"before the join": 1, "later": 2} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, func(t *testing.T, f *fleet) {
				check := newHangingCheck(t, hungCall)
				m := f.start("a", idleHandler, checkWith(check.call))
				<-check.hangs

				// The member leaves while the call hangs, and no record of it remains.
				began := time.Now()
				m.leave()
				require.NoError(t, m.err)
				f.requireWithin(began, time.Second)
				f.awaitEmpty()
			})
		})
	}
}

// A failing member cannot pass for a healthy one by joining again.
func TestCheck_HealthSurvivesLostLease(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		f.start("good", idleHandler)
		broken := f.start("bad", idleHandler, checkWith(downDatabase().ping))
		f.awaitHealth("bad", groups.Failing)
		before := f.awaitOwned("good", 2)

		// The failing member loses its lease, and its record with it.
		f.revokeLease(broken)
		f.awaitMembers(1)

		// The first record on the new lease has the same health.
		rejoined := f.awaitMembers(2).Members["bad"]
		require.Equal(t, groups.Failing, rejoined.Health)
		require.Equal(t, errNoDatabase.Error(), rejoined.CheckError)

		// So the member gets nothing.
		<-time.After(time.Minute)
		require.Empty(t, f.history(before.Revision))
	})
}

// Checks do not wait for the write of their result. Otherwise a member would come back from an outage of etcd with the
// health that it had at the beginning.
func TestCheck_ContinuesWithoutEtcd(t *testing.T) {
	parallelUnlessRealEtcd(t)
	for name, disconnect := range etcdsim.Outages() {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, func(t *testing.T, f *fleet) {
				f.ttl = longTTL
				var db database
				m, link := f.startOnOwnLink(idleHandler, checkWith(db.ping), withoutLog)
				f.awaitBalanced(1)

				// The member loses etcd and its database. It cannot write its record, but its gauge is current.
				disconnect(t, link)
				db.goDown()
				<-time.After(time.Minute)
				require.Equal(t, 2, m.metric("tenure_member_health"))

				// The database returns long before etcd does.
				db.comeBack()
				<-time.After(2 * time.Minute)
				f.awaitEmpty()

				// So the member does not have to prove itself again.
				link.Heal()
				f.awaitBalanced(1)
				<-time.After(time.Second)
				require.Equal(t, groups.Healthy, f.mirror.Snapshot().Members["a"].Health)
			})
		})
	}
}

// A member whose check began to fail while etcd was unreachable must not get partitions because of its old record.
func TestCheck_FailureDuringEtcdOutageIsStatedAfterwards(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		var db database
		_, link := f.startOnOwnLink(idleHandler, checkWith(db.ping), withoutLog)
		f.start("b", idleHandler)
		f.awaitBalanced(2)

		// The member loses etcd and its database, and then its lease and its partition.
		link.Cut(etcdsim.ToServer)
		db.goDown()
		<-time.After(2 * time.Minute)
		before := f.awaitOwned("b", 2)

		// Only etcd returns. The member states the failure, and gets nothing back.
		link.Heal()
		require.Equal(t, errNoDatabase.Error(), f.awaitHealth("a", groups.Failing).CheckError)
		<-time.After(time.Minute)
		require.Empty(t, f.history(before.Revision))
	})
}

// A leaving member waits for etcd only until its lease has expired, even if a write of its health is in flight.
func TestCheck_UnwrittenHealthDoesNotDelayShutdown(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		var db database
		m, link := f.startOnOwnLink(idleHandler, checkWith(db.ping), withoutLog)
		f.awaitBalanced(1)

		// A check fails, and the request that would state that is lost.
		etcdsim.Outages()["requests lost"](t, link)
		db.goDown()
		<-time.After(15 * time.Second)

		began := time.Now()
		m.leave()
		f.requireWithin(began, longTTL+time.Second)
	})
}

func checkWith(check func(context.Context) error) func(*Options) {
	return func(o *Options) { o.Check = check }
}

// startOnOwnLink starts member a, and returns its link to the simulated etcd.
func (f *fleet) startOnOwnLink(handler Handler, change ...func(*Options)) (*testMember, *etcdsim.Link) {
	f.t.Helper()
	client, link := f.simulated.Client()
	m := f.makeWith(client, "a", Fixed(f.ids...), handler, change...)
	m.run()

	return m, link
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

// keysThatQuote returns all keys in etcd whose values contain the text of an error.
func (f *fleet) keysThatQuote(quoted error) []string {
	f.t.Helper()
	all, err := f.client.Get(soon(f.t), "", clientv3.WithPrefix())
	require.NoError(f.t, err)

	var keys []string
	for _, kv := range all.Kvs {
		if strings.Contains(string(kv.Value), quoted.Error()) {
			keys = append(keys, string(kv.Key))
		}
	}

	return keys
}

var errNoDatabase = errors.New("no database at db.internal")

// database is a dependency of handlers and checks, which a test takes down. The zero value is up.
type database struct {
	isDown atomic.Bool
}

func downDatabase() *database {
	d := new(database)
	d.goDown()

	return d
}

func (d *database) goDown()   { d.isDown.Store(true) }
func (d *database) comeBack() { d.isDown.Store(false) }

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

// hangingCheck is a check whose calls pass. One of them first hangs, until unblock is called or the test ends.
type hangingCheck struct {
	hungCall  int64 // counted from 1
	calls     atomic.Int64
	hangs     chan struct{} // closed when that call has begun
	unblocked <-chan struct{}
	unblock   context.CancelFunc
}

func newHangingCheck(t *testing.T, hungCall int64) *hangingCheck {
	t.Helper()
	blocked, unblock := context.WithCancel(t.Context())

	return &hangingCheck{hungCall: hungCall, hangs: make(chan struct{}), unblocked: blocked.Done(), unblock: unblock}
}

func (c *hangingCheck) call(context.Context) error {
	if c.calls.Add(1) == c.hungCall {
		close(c.hangs)
		<-c.unblocked
	}

	return nil
}

package balancer

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/lease"
)

// expiring is a fleet whose first member can be made to see its trust expire briefly, as when a renewal arrives late
// but before trustEnded was called.
type expiring struct {
	*fleet

	member *testMember
	ahead  atomic.Int64 // how far the member's clock is ahead, in nanoseconds
}

func newExpiring(f *fleet) *expiring {
	f.t.Helper()
	l := &expiring{fleet: f}
	l.ttl = 10 * time.Second
	others := l.clock
	right := testkit.Clock()
	l.clock = func() time.Duration { return right() + time.Duration(l.ahead.Load()) }
	l.member = l.start("a", idleHandler, func(o *Options) {
		o.RebalanceDelay, o.SourceInterval = 200*time.Millisecond, time.Hour // so that nothing else wakes the member
	})
	l.clock = others
	l.awaitOwned("a", len(l.ids))
	return l
}

// awaitRenewal waits until the next renewal, at a third of the TTL, is three quarters of a second away.
func (l *expiring) awaitRenewal() *lease.Term {
	l.t.Helper()
	term, err := l.member.keeper.Term(soon(l.t))
	require.NoError(l.t, err)
	after := term.TTL()/3 - 750*time.Millisecond
	require.Eventually(l.t, func() bool {
		age := term.TTL() - stopTimeout(term.TTL()) - term.Remaining() // the margin is as long
		return after < age && age < after+50*time.Millisecond
	}, testTimeout, 10*time.Millisecond)
	return term
}

// expire makes trust expire with enough time left in the term for the renewal to arrive before the term ends.
func (l *expiring) expire(term *lease.Term) {
	l.ahead.Add(int64(term.Remaining() - stopTimeout(term.TTL())*95/100))
}

// logIfReplaced logs that the test has shown nothing if the lease was replaced, because the machine was too slow.
func (l *expiring) logIfReplaced(term *lease.Term) {
	if term.Err() != nil {
		l.t.Log("the machine was too slow, and this test has shown nothing: the lease expired before its renewal")
	}
}

// A machine resumes long after its lease has expired, and no timer has fired yet. The handler's context and Remaining
// report it immediately, and checking that context cancels the contexts derived from it.
func TestTrustExpiry_HandlerContextChecksClock(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		l := newExpiring(f)
		var p *handlerRun
		require.Eventually(t, func() bool {
			l.member.inLoop(func(rc *reconciler) { p = rc.slots.byID["0"].run })
			return p != nil
		}, testTimeout, time.Millisecond)
		derived, cancel := context.WithTimeout(p.Context(), time.Hour)
		defer cancel()
		require.NoError(t, p.Context().Err())
		l.ahead.Add(int64(time.Hour))
		require.LessOrEqual(t, p.Remaining(), time.Duration(0))
		require.ErrorIs(t, p.Context().Err(), context.Canceled)
		require.ErrorIs(t, p.Owned().Err(), context.Canceled)
		require.ErrorIs(t, derived.Err(), context.Canceled)
		require.ErrorIs(t, context.Cause(derived), ErrTrustEnded)
	})
}

// A member whose trust has expired when it must release a partition does so once trust is back, without a notification.
func TestTrustExpiry_PartitionMovesAfterRecovery(t *testing.T) {
	run(t, 4, func(_ *testing.T, f *fleet) {
		l := newExpiring(f)
		other := l.make("b", Fixed(l.ids...), idleHandler)
		term := l.awaitRenewal()
		other.run()
		l.await("b has joined", func(s *groups.Snapshot) bool { return len(s.Members) == 2 })
		l.expire(term)
		l.awaitBalanced(2)
		l.logIfReplaced(term)
	})
}

// The same applies to a partition whose loss was not reported during the expiry.
func TestTrustExpiry_LossIsDetectedAfterRecovery(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		l := newExpiring(f)
		lost := l.mirror.Snapshot().Ownerships["0"]
		term := l.awaitRenewal()
		l.expire(term)
		_, err := f.client.Delete(soon(t), f.key("ownership", "0"))
		require.NoError(t, err)
		l.await("the partition is claimed again", func(s *groups.Snapshot) bool {
			o, owned := s.Ownerships["0"]
			return owned && o.ETag != lost.ETag
		})
		l.logIfReplaced(term)
	})
}

// The result of a claim arrives after its lease has expired and the store has reclaimed the partition. The member
// handles the partition, although the result names a stale ownership.
func TestClaim_ResultArrivesAfterReclaim(t *testing.T) {
	run(t, 4, func(t *testing.T, f *fleet) {
		m := f.start("a", idleHandler)
		first := f.awaitOwned("a", 4)
		late := f.ids[0]
		var trusted *trust
		var before *etcdstore.Claim
		handles := func() (handled bool) {
			m.inLoop(func(rc *reconciler) {
				s := rc.slots.byID[late]
				handled = s.phase == handling && rc.trust != trusted && s.run.trust == rc.trust
			})
			return handled
		}
		require.Eventually(t, handles, testTimeout, 10*time.Millisecond)
		m.inLoop(func(rc *reconciler) {
			trusted, before = rc.trust, rc.slots.byID[late].owned
			rc.slots.byID[late].enter(claiming) // the phase before the result arrived
		})
		f.revokeLease(m)
		require.Eventually(t, func() (known bool) {
			m.inLoop(func(rc *reconciler) { known = rc.trust != nil && rc.trust != trusted })
			for id, o := range f.mirror.Snapshot().Ownerships {
				known = known && o.ETag != first.Ownerships[id].ETag
			}
			return known
		}, testTimeout, 10*time.Millisecond)
		m.inLoop(func(rc *reconciler) {
			rc.claimsCompleted(trusted, []claim{{slot: rc.slots.byID[late]}}, []*etcdstore.Claim{before}, nil)
		})
		require.Eventually(t, handles, testTimeout, 10*time.Millisecond)
		m.leave()
		require.NoError(t, m.err)
	})
}

// revokeLease revokes a member's lease.
func (f *fleet) revokeLease(m *testMember) {
	f.t.Helper()
	term, err := m.keeper.Term(soon(f.t))
	require.NoError(f.t, err)
	_, err = f.client.Revoke(soon(f.t), term.ID())
	require.NoError(f.t, err)
}

// callMsg makes the loop call a function.
type callMsg func()

func (m callMsg) deliver(*reconciler) { m() }

// inLoop runs f in the member's own goroutine, between two steps.
func (m *testMember) inLoop(do func(*reconciler)) {
	m.t.Helper()
	require.Eventually(m.t, func() bool { return m.reconciler.Load() != nil }, testTimeout, time.Millisecond)
	done := make(chan struct{})
	rc := m.reconciler.Load()
	rc.loop.post(callMsg(func() {
		defer close(done)
		do(rc)
	}))
	select {
	case <-done:
	case <-m.done:
		m.t.Errorf("the member has ended: %v", m.err)
	}
}

// awaitReturned waits until the handlers of all of the member's partitions have returned.
func (m *testMember) awaitReturned() {
	m.t.Helper()
	require.Eventually(m.t, func() (all bool) {
		m.inLoop(func(rc *reconciler) {
			all = true
			for _, s := range rc.slots.byID {
				all = all && s.phase == backoff
			}
		})
		return all
	}, testTimeout, time.Millisecond)
}

// An etcd restored from a snapshot has ownerships that a member no longer holds, on a lease that it keeps renewing. No
// other member could claim these partitions.
func TestRecords_RestoredOwnershipsAreHandled(t *testing.T) {
	run(t, 6, func(t *testing.T, f *fleet) {
		handled := make(chan string, 100)
		handler := func(ctx context.Context, p *Partition) error {
			handled <- p.ID()
			return idleHandler(ctx, p)
		}
		f.start("a", idleHandler)
		f.awaitBalanced(1)
		b := f.make("b", Fixed(f.ids...), handler)
		b.run()
		s := f.awaitBalanced(2)
		for range 3 {
			<-handled
		}
		term, err := b.keeper.Term(soon(t))
		require.NoError(t, err)
		var back []string
		for _, id := range f.ids {
			if s.Ownerships[id].OwnerID == "a" && len(back) < 2 {
				back = append(back, id)
				f.put("ownership", id, `{"owner_id":"b","last_modified_time":"2026-01-01T00:00:00Z","claim_id":"old"}`,
					clientv3.WithLease(term.ID()))
			}
		}
		// The member then owns five partitions, and releases the two excess ones when it can.
		f.await("the restored ownerships are replaced, and the group is balanced", func(s *groups.Snapshot) bool {
			for _, id := range back {
				if s.Ownerships[id].LastModifiedTime.Equal(time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)) {
					return false
				}
			}
			return f.balanced(2)(s)
		})
	})
}

package balancer

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/lease"
)

// After a machine resumes, timers fire late. So a handler's context and Remaining check the clock (G2), and checking
// that context cancels the contexts derived from it.
func TestTrustExpiry_HandlerContextChecksClock(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		a := startWithJumpingClock(f)

		// The handler is running, and has derived a context from its own.
		var handler *handlerRun
		a.awaitPhase(handling, "0")
		a.inLoop(func(rc *reconciler) { handler = rc.slots.byID["0"].run })
		derived, cancel := context.WithTimeout(handler.Context(), time.Hour)
		defer cancel()
		require.NoError(t, handler.Context().Err())

		// The machine resumes after an hour, and no timer has fired yet.
		a.advanceClock(time.Hour)

		require.LessOrEqual(t, handler.Remaining(), time.Duration(0))
		require.ErrorIs(t, handler.Context().Err(), context.Canceled)
		require.ErrorIs(t, handler.Owned().Err(), context.Canceled)
		require.ErrorIs(t, derived.Err(), context.Canceled)
		require.ErrorIs(t, context.Cause(derived), ErrTrustEnded)
	})
}

// A member does nothing while its trust has expired by the clock. If a renewal restores trust before a timer has
// noticed that, no message announces it. The member must still catch up on the releases that it has put off.
func TestTrustExpiry_PartitionMovesAfterRecovery(t *testing.T) {
	run(t, 4, func(_ *testing.T, f *fleet) {
		a := startWithJumpingClock(f)
		b := f.make("b", Fixed(f.ids...), idleHandler)

		// b joins shortly before a renews its lease.
		term := a.awaitMomentBeforeRenewal()
		b.run()
		f.awaitMembers(2)

		// The trust of a expires during the rebalance delay, and so before its new assignment arrives.
		a.expireTrustUntilRenewal(term)
		expired := time.Now()

		// After the renewal, a hands over two partitions. It does not sleep until the renewal after that, whose liveness
		// check would wake the loop.
		f.awaitBalanced(2)
		a.requireRenewalWasInTime(term)
		f.requireWithin(expired, f.ttl/4)
	})
}

// A member also catches up on an ownership that it has lost while its trust had expired by the clock.
func TestTrustExpiry_LossIsDetectedAfterRecovery(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		a := startWithJumpingClock(f)
		ownership := f.mirror.Snapshot().Ownerships.Get("0")

		// Trust expires shortly before a renewal. In that gap, an operator releases the partition by force. That alerts
		// the member, which has to put off its audit.
		term := a.awaitMomentBeforeRenewal()
		a.expireTrustUntilRenewal(term)
		expired := time.Now()
		require.NoError(t, admin.DeleteOwnerships(soon(t), f.observer.Store, ownership))

		// After the renewal, the member notices the loss. It does not sleep until the renewal after that, or until its
		// periodic audit.
		f.awaitClaimedAgain(ownership)
		a.requireRenewalWasInTime(term)
		f.requireWithin(expired, f.ttl/4)
	})
}

// jumpingClockMember is a member whose clock can jump forward while its timers do not, as after a suspend.
type jumpingClockMember struct {
	*testMember

	inVirtualTime bool
	ahead         atomic.Int64 // the sum of the jumps, in nanoseconds
}

// startWithJumpingClock starts member a, and waits until it owns all partitions. Later members have normal clocks.
func startWithJumpingClock(f *fleet) *jumpingClockMember {
	f.t.Helper()
	f.ttl = 10 * time.Second
	m := &jumpingClockMember{inVirtualTime: f.simulated != nil}

	normalClock := f.clock
	elapsed := testkit.Clock()
	f.clock = func() time.Duration { return elapsed() + time.Duration(m.ahead.Load()) }
	m.testMember = f.start("a", idleHandler, func(o *Options) {
		o.RebalanceDelay = 200 * time.Millisecond
		o.SourceInterval = time.Hour // A call of the source would wake the loop.
	})
	f.clock = normalClock

	f.awaitOwned("a", len(f.ids))
	return m
}

func (m *jumpingClockMember) advanceClock(by time.Duration) { m.ahead.Add(int64(by)) }

// awaitMomentBeforeRenewal waits until the next renewal, at a third of the TTL, is about 750 ms away.
func (m *jumpingClockMember) awaitMomentBeforeRenewal() *lease.Term {
	m.t.Helper()
	term := m.currentTerm()
	margin := stopTimeout(term.TTL()) // The keeper's margin is as long.
	moment := term.TTL()/3 - 750*time.Millisecond

	require.Eventually(m.t, func() bool {
		sinceRenewal := term.TTL() - margin - term.Remaining()
		return moment < sinceRenewal && sinceRenewal < moment+50*time.Millisecond
	}, testTimeout, 10*time.Millisecond)
	return term
}

// expireTrustUntilRenewal leaves the term just under one stop timeout. That ends the member's trust, but is enough time
// for the next renewal to extend the term.
func (m *jumpingClockMember) expireTrustUntilRenewal(term *lease.Term) {
	m.advanceClock(term.Remaining() - stopTimeout(term.TTL())*95/100)
}

// requireRenewalWasInTime checks that the term still lasts. A new term wakes the loop anyway, so the test would have
// shown nothing.
func (m *jumpingClockMember) requireRenewalWasInTime(term *lease.Term) {
	m.t.Helper()

	err := term.Err()
	if err != nil && !m.inVirtualTime {
		m.t.Skipf("the machine was too slow to renew the lease before its term ended: %v", err)
	}

	require.NoError(m.t, err, "the term has ended before its renewal")
}

// A handler ignores the end of trust. The planner must learn that without waiting for the next call of the source.
func TestTrust_HandlerThatHangsAfterwardsLosesPartition(t *testing.T) {
	simulate(t, 1, func(_ *testing.T, f *fleet) {
		f.ttl = 10 * time.Second
		unblock := make(chan struct{})
		defer close(unblock)

		hang := func(context.Context, *Partition) error {
			<-unblock
			return nil
		}

		// The grace keeps the assignment as it is during the outage.
		_, link := f.startOnOwnLink(hang, withoutLog, graceOf(time.Minute), func(o *Options) { o.SourceInterval = time.Hour })
		f.awaitOwned("a", 1)
		f.start("b", idleHandler)
		<-time.After(time.Second)

		link.Refuse()
		<-time.After(f.ttl)
		link.Heal()

		healed := time.Now()
		f.awaitOwned("b", 1)
		f.requireWithin(healed, f.ttl)
	})
}

// If closing the keeper times out, its term outlasts the member. Run would hang if the member kept following that term.
func TestFollowTrust_EndsBeforeTerm(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		m := f.start("a", idleHandler)
		f.awaitBalanced(1)

		ended, cancel := context.WithCancel(t.Context())
		cancel()

		rc := m.reconciler.Load()
		result := make(chan error, 1)
		go func() { result <- followTrust(ended, rc.env, rc.loop) }()

		require.ErrorIs(t, receive(t, result, "followTrust returns"), context.Canceled)
	})
}

package lease

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// etcd may have started the TTL as soon as the request was sent, so the time that the grant takes is not trusted.
func TestTrust_IsDatedFromSendOfGrant(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		etcd.delayMessages(250 * time.Millisecond)

		sent := time.Now()
		term := awaitTerm(t, etcd.startKeeper(t))

		require.Equal(t, sent.Add(fakeTrust), trustedUntil(term))
	})
}

// If trust counted from the response to a renewal, a slow response would make it outlast the lease.
func TestTrust_IsDatedFromSendOfRenewal(t *testing.T) {
	withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
		const delay = 250 * time.Millisecond

		etcd.delayMessages(delay)
		term := awaitTerm(t, etcd.startKeeper(t))

		// The first renewal is confirmed, and the second has not arrived yet.
		elapse(6 * time.Second)
		arrivals := etcd.takeRenewals()
		require.Len(t, arrivals, 1)

		sent := arrivals[0].Add(-delay)
		require.Equal(t, sent.Add(fakeTrust), trustedUntil(term))
	})
}

// Whenever a term is trusted, its lease exists in etcd (G2).
//
// Each run takes 2,000 steps of up to 200 ms, some of which begin or end a random fault, and checks the rule after each
// step. The keeper's and etcd's clocks run at the same rate. Every other run is behind a gRPC proxy.
func TestTrust_NeverOutlivesLease(t *testing.T) {
	seed := testSeed(t)

	for run := range uint64(20) {
		withFakeEtcd(t, func(t *testing.T, etcd *fakeEtcd) {
			faults := &randomFaults{etcd: etcd, random: rand.New(rand.NewPCG(seed, run))}
			etcd.ttl = time.Duration(1+faults.random.IntN(5)) * time.Second
			etcd.viaProxy = run%2 == 0
			etcd.delay = faults.delay
			keeper := etcd.startKeeper(t)

			trustedSteps := 0
			for range 2000 {
				pause(t.Context(), faults.step())

				if term := publishedTerm(keeper); term != nil && term.Err() == nil {
					trustedSteps++
					require.True(t, etcd.hasLease(term), "seed %d, run %d", seed, run)
				}
			}

			// A keeper that never trusts its lease would keep the rule too.
			require.Positive(t, trustedSteps)
		})
	}
}

// randomFaults injects faults into a fake etcd, whose mutex guards random and maxDelay.
type randomFaults struct {
	etcd     *fakeEtcd
	random   *rand.Rand
	maxDelay time.Duration // of a message
}

// step may begin or end a fault. It returns the time until the next step.
func (r *randomFaults) step() time.Duration {
	etcd := r.etcd
	etcd.mu.Lock()
	defer etcd.mu.Unlock()

	duration := time.Duration(r.random.IntN(200)) * time.Millisecond

	switch r.random.IntN(40) {
	case 0: // An outage begins or ends.
		etcd.silent = !etcd.silent
	case 1: // The network becomes slow.
		r.maxDelay = randomBelow(r.random, 2*etcd.ttl)
	case 2: // The network recovers.
		r.maxDelay = 0
		etcd.silent = false
	case 3: // The keeper's machine is suspended. Its timers stand still, while the leases age.
		suspended := randomBelow(r.random, etcd.ttl)
		etcd.suspendMachine(suspended)
		for id, expiry := range etcd.expiries {
			etcd.expiries[id] = expiry.Add(-suspended)
		}
	case 4: // etcd elects a leader.
		etcd.header.RaftTerm++
	case 5: // Another client writes.
		etcd.header.Revision++
	case 6: // A proxy stops or resumes forwarding renewals.
		etcd.ignoreRenewals = !etcd.ignoreRenewals
	}

	return duration
}

// delay returns the delay of one message. The fake calls it with its mutex held.
func (r *randomFaults) delay() time.Duration {
	if r.maxDelay == 0 {
		return 0
	}

	return randomBelow(r.random, r.maxDelay)
}

// publishedTerm returns the keeper's latest term, which may have ended, or nil before the first.
func publishedTerm(keeper *Keeper) *Term {
	keeper.mu.Lock()
	defer keeper.mu.Unlock()

	return keeper.current
}

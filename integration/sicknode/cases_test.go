//go:build integration

package sicknode

import (
	"testing"
	"time"
)

// Whether a request keeps reaching the sick node is a matter of chance. So the cells in which that has stopped work, or
// could easily do so, run several times.

// With a password and a holdover, a renewal includes a read. If each repetition of the renewal read from the isolated
// node again, the lease would expire.
func TestIsolatedFollower_CostsNoLockAfterElection(t *testing.T) {
	newScenario(cell{"lock", simpleTokens, isolated, follower, elected, 3}).test(t, 6)
}

// When a JWT expires, all renewals wait for one authentication. These nodes hold it, although they pass health checks.
func TestHeldAuthentication_CostsNoLock(t *testing.T) {
	for _, f := range []fault{isolated, defrag, disk} {
		newScenario(cell{"lock", jwtTokens, f, follower, fresh, 3}).test(t, 4)
	}
}

// A new client cannot know which node is sick, so its first read or its authentication may go there.
func TestHeldFirstRequest_FailsNoStart(t *testing.T) {
	for _, kind := range []tokens{noTokens, simpleTokens} {
		for _, f := range []fault{isolated, defrag, disk} {
			newScenario(cell{"start", kind, f, follower, fresh, 3}).test(t, 3)
		}
	}
}

// An authentication is copied only if some node is idle. Between regions, no request that needs a quorum is quick
// enough to show that.
func TestFrozenFollower_CostsNoLockBetweenRegions(t *testing.T) {
	s := newScenario(cell{"lock", jwtTokens, frozen, follower, fresh, 3})
	s.quorum = 120 * time.Millisecond
	s.test(t, 8)
}

// A former leader rejects renewals. They must reach another node, even if the client lacks lease.DialOptions.
func TestFormerLeader_CostsBareClientNoLock(t *testing.T) {
	for _, f := range []fault{isolated, disk} {
		s := newScenario(cell{"lock", simpleTokens, f, leader, fresh, 3})
		s.client = bareClient
		s.test(t, 4)
	}
}

// If every node looks sick, nothing may stop either. The flag -results shows how many requests that costs.
func TestSlowCluster_StopsNoWork(t *testing.T) {
	for _, subject := range []string{"member", "lock", "store", "start"} {
		for _, kind := range []tokens{noTokens, simpleTokens} {
			newScenario(cell{subject, kind, slow, follower, elected, 3}).test(t, 1)
		}
	}
}

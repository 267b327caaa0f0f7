package defaults

import (
	"math"
	"time"
)

// Lease TTLs follow from etcd's timing. etcd does not report its election timeout, but the shortest TTL that it grants
// is at least 1.4 times as long.
//
// The default follows that timing, because a TTL that is long enough for every etcd would slow the recovery from each
// crash on those with a short election timeout.

// MinLeaseTTL is the default TTL on an etcd with an election timeout of up to 1.3 s.
const MinLeaseTTL = 10 * time.Second

// ttlPerOutage is the ratio of a TTL to the longest etcd outage that never stops a handler. Handlers stop 0.8 TTL after
// the last renewal. That renewal may be 0.37 TTL old when the outage begins, and a retry may come 0.1 TTL after it
// ends. The remaining third is rounded down to leave time for the requests.
const ttlPerOutage = 3.5

// LeaseTTL returns the default TTL for an etcd whose minimum TTL is shortest.
func LeaseTTL(shortest time.Duration) time.Duration {
	return max(MinLeaseTTL, TTLForElection(shortest))
}

// TTLForElection returns the TTL with which handlers keep running when etcd loses its leader. An election without a
// split vote takes up to two election timeouts, which is at most shortest × 2 / 1.4.
func TTLForElection(shortest time.Duration) time.Duration { return shortest * (ttlPerOutage * 2 / 1.4) }

// TTLForRestart returns the TTL with which handlers keep running while a single-node etcd restarts and other clients
// keep their gRPC streams open. etcd waits 5 s plus two election timeouts for those, and then needs about 2 s to start.
func TTLForRestart(shortest time.Duration) time.Duration {
	const (
		waitSeconds  = 5
		startSeconds = 2
	)

	return TTLForElection(shortest) + time.Duration(math.Ceil((waitSeconds+startSeconds)*ttlPerOutage))*time.Second
}

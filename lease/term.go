package lease

import (
	"fmt"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
	"github.com/tenure-go/tenure/internal/starvation"
)

// The margin between the end of trust and the expiry of the lease covers clock drift between this machine and etcd.
const (
	marginDivisor = 10
	minMargin     = 200 * time.Millisecond
)

// Term is the period during which one lease can be trusted. Its methods are safe for concurrent use.
//
// It is not a term of etcd's Raft protocol. This module always calls that the Raft term.
type Term struct {
	// The lease, as etcd has granted it.
	id            clientv3.LeaseID
	ttl           time.Duration
	margin        time.Duration // trust expires this long before the lease can
	grantDuration time.Duration // how long the grant request took
	grantedIn     uint64        // the Raft term of the grant
	clusterErr    error         // ErrClusterChanged if the grant came from another cluster than earlier responses

	now     func() time.Duration // see Options.Clock
	starved func() error         // see Keeper.Starvation
	done    chan struct{}        // closed when err is set

	// holdoverWanted passes the argument of UseHoldover to the renewer.
	holdoverWanted chan func(clientv3.LeaseID) []clientv3.Op

	// A term starts inactive: nothing uses its lease yet, so there is no trust that could expire. It becomes active in
	// activate, and ends in endLocked, whether or not it was active. Neither can be undone.
	mu           sync.Mutex
	active       bool          // stays set after the term has ended
	trustedUntil time.Duration // in the time base of now
	lastErr      error         // from the latest failed renewal; nil once a later one is confirmed
	err          error         // why the term ended
}

// newTerm returns the term of a lease with the given TTL, granted by a request that was sent at sent.
func newTerm(id clientv3.LeaseID, ttl, sent time.Duration, now func() time.Duration, starved func() error) *Term {
	t := &Term{
		id:      id,
		ttl:     ttl,
		margin:  max(ttl/marginDivisor, minMargin),
		now:     now,
		starved: starved,
		done:    make(chan struct{}),

		holdoverWanted: make(chan func(clientv3.LeaseID) []clientv3.Op, 1),
	}

	t.trustedUntil = t.expiryFor(sent)
	return t
}

// ID returns the ID of the lease. etcd deletes the keys attached to it when the lease expires or is revoked.
func (t *Term) ID() clientv3.LeaseID {
	return t.id
}

// Done returns a channel that is closed when the term ends. The channel is closed by a timer, which may fire late after
// the process was paused. Use Err where that matters.
func (t *Term) Done() <-chan struct{} {
	return t.done
}

// Err returns nil while the term can be trusted. Each call reads the clock. Once the term has ended, Err returns the
// reason, which wraps one of these:
//
//   - [tenure.ErrUnreachable], [tenure.ErrNoLeader], [tenure.ErrNoSpace], [tenure.ErrPermissionDenied]: trust expired,
//     and the last renewal failed with this error. etcd continues to renew leases while its NOSPACE alarm is raised, so
//     the alarm alone does not end a term. It does not grant leases, though: a term lost for another reason is not
//     replaced until there is space.
//   - [tenure.ErrUnreachable], with the text of [Keeper.Starvation]: trust expired without a response while this
//     process was starved of CPU or paused.
//   - [tenure.ErrLeaseGone]: etcd reported that the lease does not exist.
//   - [ErrClusterChanged]: the endpoints lead to another cluster, or this one was restored from a backup.
//   - [ErrKeeperClosed]: [Keeper.Close] was called.
func (t *Term) Err() error {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.checkExpiry()
	return t.err
}

// Remaining returns how long the term can still be trusted unless a renewal extends it. It uses the same clock as Err.
// It is zero or negative once the term has ended.
func (t *Term) Remaining() time.Duration {
	now := t.now()
	t.mu.Lock()
	defer t.mu.Unlock()

	return t.trustedUntil - now
}

// TTL returns the TTL that etcd granted.
func (t *Term) TTL() time.Duration {
	return t.ttl
}

// expiryFor returns when trust expires if the latest confirmed renewal was sent at sent.
//
// It counts from the request, because etcd cannot have renewed the lease earlier. If it counted from the response, and
// that was delayed by 3 s, we would trust the lease for 3 s longer than etcd keeps it. etcd's client counts that
// way, so if the network drops packets silently, its concurrency.Session ends only after the key is gone.
func (t *Term) expiryFor(sent time.Duration) time.Duration {
	return sent + t.ttl - t.margin
}

// activate makes the term active if more than minTrust remains. It reports whether the term is or was active.
func (t *Term) activate(minTrust time.Duration) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.err == nil && t.trustedUntil-t.now() > minTrust {
		t.active = true
	}

	return t.active
}

// wasActive reports whether the term was ever active.
func (t *Term) wasActive() bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	return t.active
}

// confirm extends trust after a confirmed renewal, which happened at renewed or later. It does nothing if the term has
// ended.
func (t *Term) confirm(renewed time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()

	// If trust has expired and the confirmation arrives before anything has called Err, the term must still end.
	// Otherwise it would depend on timing whether a term survives a gap in its trust.
	t.checkExpiry()

	// Renewals overlap, so an older one may be confirmed after a newer one. It must not shorten trust.
	if t.err == nil && t.expiryFor(renewed) > t.trustedUntil {
		t.trustedUntil = t.expiryFor(renewed)
		t.lastErr = nil
	}
}

// recordFailure stores the error of a failed renewal, which becomes the reason if trust expires. It reports whether
// this is the first failure since the last confirmed renewal.
func (t *Term) recordFailure(err error) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	first := t.lastErr == nil
	t.lastErr = err

	return first
}

// end ends the term with err. If trust has already expired, the term ends with the reason for that instead.
func (t *Term) end(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.checkExpiry()
	t.endLocked(err)
}

// ReportGone ends the term. Call it when etcd responds to a request that the lease does not exist. Otherwise the keeper
// would only notice at its next renewal.
//
// Not stable: this is for Tenure's own packages, and may change or be removed in any release.
func (t *Term) ReportGone() { t.end(tenure.ErrLeaseGone) }

// abandon ends a term that never became active.
func (t *Term) abandon() {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.endLocked(t.expiryErr())
}

// checkExpiry ends the term if trust has expired. The caller must hold mu.
func (t *Term) checkExpiry() {
	if t.active && t.now() >= t.trustedUntil {
		t.endLocked(t.expiryErr())
	}
}

// endLocked ends the term unless it has already ended. The caller must hold mu.
func (t *Term) endLocked(err error) {
	if t.err != nil {
		return
	}

	t.err = fmt.Errorf("lease %x: %w", int64(t.id), err)
	t.trustedUntil = min(t.trustedUntil, t.now())
	close(t.done)
}

// expiryErr returns the reason that no renewal was confirmed in time. The caller must hold mu.
func (t *Term) expiryErr() error {
	if t.lastErr == nil {
		if starved := t.starved(); starved != nil {
			return fmt.Errorf("no renewal was confirmed in time: %w", starved)
		}

		// The meter cannot see that the whole machine was suspended.
		return fmt.Errorf("%w, or this process was paused: no renewal was confirmed in time", tenure.ErrUnreachable)
	}

	err := etcdrpc.Classify(t.lastErr)
	if !etcdrpc.IsClassified(err) {
		err = fmt.Errorf("%w: %w", tenure.ErrUnreachable, err)
	}

	return fmt.Errorf("no renewal was confirmed in time: %w", starvation.Explain(err, t.starved))
}

// slack returns how long the term can afford to wait for a request without copying it.
func (t *Term) slack() time.Duration {
	// If the leader hangs, the election uses up much of the trust, and each request after it may still go to that node.
	if t.Remaining() < t.ttl/renewDivisor {
		return 0
	}

	// If etcd suddenly slows down, the requests of all members are later than expected. Early copies would overload it.
	return t.ttl / hedgeDivisor
}

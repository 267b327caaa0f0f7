package etcdsim

import (
	"maps"
	"slices"
	"time"
)

// FormerLeader is a leader that has frozen and was replaced. It sees no further renewals, and no new leases.
//
// When a real one resumes, it may still take itself for the leader, and revoke the leases that have expired by its
// clock. etcd 3.5 to 3.7 do that, although clients have renewed those leases with its successor.
type FormerLeader struct {
	etcd     *Etcd
	expiries map[int64]time.Duration // by its clock, by lease ID
	restores int64                   // of etcd, when it froze
}

// freezeLeader returns what the current leader knows. The caller must hold mu.
func (e *Etcd) freezeLeader() *FormerLeader {
	f := &FormerLeader{etcd: e, expiries: make(map[int64]time.Duration), restores: e.restores}
	if e.isDown || e.electing {
		return f
	}

	for _, l := range e.lessor.Leases() {
		f.expiries[int64(l.ID)] = e.now() + l.Remaining()
	}

	return f
}

// Resume revokes the leases that have expired by the former leader's clock, and returns those that still existed. If
// chosen is not nil, it selects among them, in the order of their IDs. Resume can be called again, as the requests of a
// real one come in waves. It does nothing while etcd has no leader, and after a restore.
func (f *FormerLeader) Resume(chosen func(lease int64) bool) (revoked []int64) {
	e := f.etcd
	e.mu.Lock()
	defer e.mu.Unlock()

	if e.isDown || e.electing || e.restores != f.restores {
		return nil
	}

	for _, id := range slices.Sorted(maps.Keys(f.expiries)) {
		isDue := f.expiries[id] <= e.now() && (chosen == nil || chosen(id))
		if isDue && e.revoke(id) {
			revoked = append(revoked, id)
		}
	}

	return revoked
}

// RevokeWhenDue revokes each lease at the earliest moment at which the former leader could.
func (f *FormerLeader) RevokeWhenDue() {
	e := f.etcd
	e.mu.Lock()
	defer e.mu.Unlock()

	for _, id := range slices.Sorted(maps.Keys(f.expiries)) {
		e.after(max(0, f.expiries[id]-e.now()), func() { e.revoke(id) })
	}
}

// Knows reports whether a lease existed when the former leader froze.
func (f *FormerLeader) Knows(lease int64) bool {
	_, knows := f.expiries[lease]
	return knows
}

package lease

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/defaults"
	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
	"github.com/tenure-go/tenure/internal/etcd/leaserpc"
	"github.com/tenure-go/tenure/internal/retry"
)

// Backoff between attempts to reclaim or to revoke.
const (
	reclaimMinBackoff = 50 * time.Millisecond
	reclaimMaxBackoff = time.Second
)

// holdoverHeadStart is how long the revocation of a term's lease waits for that of its holdover.
const holdoverHeadStart = 20 * time.Millisecond

// Attach makes d the keeper's dependent. It returns [ErrInUse] if the keeper already has one, and [ErrKeeperClosed]
// once Close has been called.
//
// Not stable: this is for Tenure's own packages, and may change or be removed in any release.
func (k *Keeper) Attach(d Dependent) error {
	k.mu.Lock()
	defer k.mu.Unlock()

	switch {
	case k.state != keeperOpen:
		return ErrKeeperClosed
	case k.dependent != nil:
		return ErrInUse
	}

	k.dependent = d
	return nil
}

// attached returns the dependent, or nil if there is none.
func (k *Keeper) attached() Dependent { //nolint:ireturn // The dependent is the caller's.
	k.mu.Lock()
	defer k.mu.Unlock()

	return k.dependent
}

// handOver calls the dependent to reclaim its keys, publishes the new term and revokes earlier leases. It reports
// whether it published the term. ctx is canceled when the new term ends. cause is the reason the previous term ended,
// or nil for the first term.
func (k *Keeper) handOver(ctx context.Context, t *Term, cause error) bool {
	began := k.now()

	// The order matters. After an outage, the dependent's keys may still exist on the old lease, because a new etcd leader
	// extends all leases. If we revoked that lease first, we would delete them. If we published first, callers would use
	// the new term while their keys are still on a lease that is not renewed.
	if cause != nil && !k.reclaim(ctx, t, cause) {
		return false
	}

	k.publish(t)
	latency := k.now() - began

	// If trust has expired, the work was stopped in advance. If the lease was revoked, it has only just begun to stop, and
	// nothing but the holdover keeps successors waiting.
	if errors.Is(cause, tenure.ErrLeaseGone) && len(k.holdoversExcept(t.id)) > 0 {
		if retry.Sleep(ctx, defaults.StopTimeout(t.ttl)-latency) != nil {
			return true
		}
	}

	if err := k.revokeAll(ctx, t.id, latency); err != nil {
		k.log.Warn("old lease not revoked", zap.Error(err))
	}

	return true
}

// reclaim calls the dependent's Reclaim until it succeeds or the term ends. It reports whether the term is still
// trusted.
func (k *Keeper) reclaim(ctx context.Context, t *Term, cause error) bool {
	wait := retry.NewBackoff(reclaimMinBackoff, reclaimMaxBackoff)
	for t.Err() == nil && ctx.Err() == nil {
		d := k.attached()
		if d == nil {
			return true
		}

		err := d.Reclaim(ctx, t, cause)
		if err == nil {
			return t.Err() == nil && ctx.Err() == nil
		}

		k.log.Warn("reclaim failed (will retry)", leaseID(t.id), zap.Error(err))
		k.setTermErr(err)

		_ = wait.Wait(ctx) // The loop checks ctx.
	}

	return false
}

// revokeAll revokes every lease except keep and its holdovers, and retries until ctx is canceled. Leases that it cannot
// revoke expire. latency is that of a recent write, or 0.
func (k *Keeper) revokeAll(ctx context.Context, keep clientv3.LeaseID, latency time.Duration) error {
	k.mu.Lock()
	ids := slices.DeleteFunc(slices.Clone(k.leases), func(id clientv3.LeaseID) bool { return id == keep })
	k.mu.Unlock()

	holdovers := k.holdoversExcept(keep)
	if len(holdovers) == 0 {
		return k.revokeEach(ctx, ids, latency)
	}

	// Successors would wait for a holdover that has outlived its term's lease, so holdovers go first. But on a slow etcd,
	// there may not be enough time for one revocation after the other.
	var holdoverErr error
	revoked := make(chan struct{})

	go func() {
		defer close(revoked)

		holdoverErr = k.revokeEach(ctx, holdovers, latency)
	}()

	select {
	case <-revoked:
	case <-time.After(holdoverHeadStart):
	}

	err := k.revokeEach(ctx, ids, latency)
	<-revoked

	return errors.Join(holdoverErr, err)
}

// revokeEach revokes leases. There is rarely more than one, so it does that one after another.
func (k *Keeper) revokeEach(ctx context.Context, ids []clientv3.LeaseID, latency time.Duration) error {
	var problems []error
	for _, id := range ids {
		if err := k.revoke(ctx, id, latency); err != nil {
			problems = append(problems, fmt.Errorf("lease: revoke %x; its keys stay until it expires: %w", int64(id), err))
		}
	}

	return errors.Join(problems...)
}

// revoke revokes one lease. It retries transient failures until ctx is canceled.
func (k *Keeper) revoke(ctx context.Context, id clientv3.LeaseID, latency time.Duration) error {
	wait := retry.NewBackoff(reclaimMinBackoff, reclaimMaxBackoff)

	// After a signal, Close has time for only two attempts. If both went to a hung node, the successor would wait for the
	// TTL. Other revocations can wait, and copies would burden an etcd that is recovering.
	send := k.etcd.Revoke
	if k.isClosed() {
		send = k.etcd.RevokeWithCopies
	}

	return leaserpc.PersistWithLatency(ctx, latency, wait, func(ctx context.Context) error {
		// A lease that is gone counts as revoked: it has expired, or the response to an earlier attempt was lost.
		err := send(ctx, id)
		if err != nil && !errors.Is(err, tenure.ErrLeaseGone) {
			return err
		}

		k.log.Info("lease revoked", leaseID(id), zap.Bool("was_gone", err != nil))
		k.removeLease(id)
		return nil
	}, etcdrpc.IsTransient)
}

// isClosed reports whether the keeper's last term has ended.
func (k *Keeper) isClosed() bool {
	k.mu.Lock()
	defer k.mu.Unlock()

	return k.state == keeperClosed
}

// removeLease removes a lease that no longer exists from the keeper's lists.
func (k *Keeper) removeLease(id clientv3.LeaseID) {
	k.mu.Lock()
	defer k.mu.Unlock()

	k.leases = slices.DeleteFunc(k.leases, func(other clientv3.LeaseID) bool { return other == id })
	k.holdovers = slices.DeleteFunc(k.holdovers, func(h *holdover) bool { return h.id() == id })
}

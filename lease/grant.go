package lease

import (
	"context"
	"errors"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/leaserpc"
	"github.com/tenure-go/tenure/internal/retry"
	"github.com/tenure-go/tenure/internal/starvation"
)

// Backoff between attempts to grant a lease.
const (
	grantMinBackoff = 100 * time.Millisecond
	grantMaxBackoff = 2 * time.Second
)

// grantNext replaces a lost lease. It returns nil if ctx is canceled first.
func (k *Keeper) grantNext(ctx context.Context, cause error) *Term {
	if ctx.Err() != nil {
		return nil
	}

	next, err := k.grant(ctx, func(err error) bool {
		k.setTermErr(err)
		return true
	})

	if err != nil {
		return nil
	}

	k.log.Info("lost lease replaced", leaseID(next.id), zap.NamedError("cause", cause))
	return next
}

// grant grants a lease. It retries retriable errors until ctx is canceled.
func (k *Keeper) grant(ctx context.Context, retriable func(error) bool) (*Term, error) {
	var granted *Term
	attempt := func(ctx context.Context) (err error) {
		granted, err = k.grantOnce(ctx)
		return err
	}

	last := tenure.ErrUnreachable
	logIfRetriable := func(err error) bool {
		if !retriable(err) {
			return false
		}

		// Log each reason once, not each attempt. The text of starvation has figures that change.
		isStillStarved := errors.As(err, new(*starvation.Error)) && errors.As(last, new(*starvation.Error))
		if err.Error() != last.Error() && !isStillStarved {
			k.log.Warn("lease not granted (will retry)", zap.Error(err))
		}

		last = err
		return true
	}

	err := leaserpc.Persist(ctx, retry.NewBackoff(grantMinBackoff, grantMaxBackoff), attempt, logIfRetriable)
	return granted, err
}

// grantOnce sends one grant, and returns the lease's term, which is not active yet.
func (k *Keeper) grantOnce(ctx context.Context) (*Term, error) {
	if err := k.chooseTTL(ctx); err != nil {
		return nil, err
	}

	// The revision and the clock are read before the request: the response cannot be older than either.
	minRevision, _ := k.cluster.latest()
	sent := k.now()
	granted, err := k.etcd.Grant(ctx, k.ttl)
	if err != nil {
		return nil, starvation.Explain(err, k.Starvation)
	}

	if granted.GetHeader().GetClusterId() == 0 {
		return nil, leaserpc.ErrKine
	}

	took := k.now() - sent
	id := clientv3.LeaseID(granted.GetID())
	ttl := time.Duration(granted.GetTTL()) * time.Second

	k.mu.Lock()
	k.leases = append(k.leases, id)
	k.mu.Unlock()
	k.meters.Granted.Inc()
	k.log.Info("lease granted", leaseID(id), zap.Duration("ttl", ttl), zap.Duration("asked", k.ttl))

	t := newTerm(id, ttl, sent, k.now, k.Starvation)
	t.grantDuration = took
	t.grantedIn = granted.GetHeader().GetRaftTerm()

	// A restored cluster can have the same ID and a lower Raft term. If we kept the higher one, no renewal would ever
	// match it. Only the Raft terms of this response and later ones matter for the new lease.
	k.cluster.forgetRaftTerm()
	t.clusterErr = k.cluster.observe(granted.GetHeader(), true, minRevision)
	if t.clusterErr != nil {
		k.logLostData(minRevision, granted.GetHeader().GetRevision())

		// The lease is valid in the cluster that has granted it, so the keeper follows that cluster from now on.
		k.cluster.forget()
		return t, k.cluster.observe(granted.GetHeader(), true, 0)
	}

	return t, nil
}

// logLostData reports a revision that went back, which the documented restore avoids.
func (k *Keeper) logLostData(before, now int64) {
	if now >= before {
		return
	}

	k.log.Error("etcd has lost data, checkpoints may be missing and fencing tokens may repeat",
		zap.Int64("revision", now), zap.Int64("earlier_revision", before),
		zap.String("remedy", "do not restart this process, and see docs/runbooks/etcd-lost.md"))
}

package session

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/semaphore"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/lease"
)

// ErrNoKeeper means that a session has no lease.
var ErrNoKeeper = errors.New("store has no lease keeper and cannot claim")

// leaseState is the part of a session that depends on its lease.
type leaseState struct {
	// Requests that put records on the lease acquire held in shared mode. A reclaim acquires it exclusively, because it
	// must see their results.
	held *semaphore.Weighted

	mu          sync.Mutex
	records     []Leased
	reads       []*renewalRead
	reclaimedAt time.Time // zero under the first lease
}

// renewalRead is a key that is read with each renewal of the lease.
type renewalRead struct {
	read func() clientv3.Op
	seen func(*mvccpb.KeyValue)
}

// Weights for leaseState.held.
const (
	sharedWeight    = 1
	exclusiveWeight = math.MaxInt64
)

// Leased is a record, other than an ownership, that must exist on the store's lease.
type Leased interface {
	Key() string

	// Reclaim moves the record to a new term's lease. clusterChanged means that the previous term ended with
	// [lease.ErrClusterChanged], so that known revisions mean nothing.
	Reclaim(ctx context.Context, id clientv3.LeaseID, clusterChanged bool) error

	// Restore puts the record again if it has been deleted.
	Restore(ctx context.Context) error
}

// Attach adds a record to the list that [Session.Leased] returns.
func (s *Session) Attach(r Leased) {
	s.lease.mu.Lock()
	defer s.lease.mu.Unlock()

	s.lease.records = append(s.lease.records, r)
}

// Detach undoes [Session.Attach].
func (s *Session) Detach(r Leased) {
	s.lease.mu.Lock()
	defer s.lease.mu.Unlock()

	s.lease.records = slices.DeleteFunc(s.lease.records, func(other Leased) bool { return other == r })
}

// Leased returns the attached records.
func (s *Session) Leased() []Leased {
	s.lease.mu.Lock()
	defer s.lease.mu.Unlock()

	return slices.Clone(s.lease.records)
}

// ReadWithRenewals piggybacks a read on each renewal of the lease, every third of its TTL, until ctx is canceled. It
// costs no extra request. seen is called with the record, or with nil if there is none. Neither function may block.
func (s *Session) ReadWithRenewals(ctx context.Context, read func() clientv3.Op, seen func(*mvccpb.KeyValue)) {
	r := &renewalRead{read: read, seen: seen}

	// A renewal uses the slice without the mutex until its response arrives, so it is never changed in place.
	s.lease.mu.Lock()
	s.lease.reads = append(slices.Clip(s.lease.reads), r)
	s.lease.mu.Unlock()

	context.AfterFunc(ctx, func() {
		s.lease.mu.Lock()
		defer s.lease.mu.Unlock()

		s.lease.reads = slices.DeleteFunc(slices.Clone(s.lease.reads), func(other *renewalRead) bool { return other == r })
	})
}

// RenewalReads implements the Reads method of [lease.Dependent].
func (s *Session) RenewalReads() ([]clientv3.Op, func(*clientv3.TxnResponse)) {
	s.lease.mu.Lock()
	reads := s.lease.reads
	s.lease.mu.Unlock()

	ops := make([]clientv3.Op, len(reads))
	for i, r := range reads {
		ops[i] = r.read()
	}

	// The keeper needs some linearizable read to confirm the renewal, and the user may only have access to the prefix.
	if len(reads) == 0 {
		ops = []clientv3.Op{clientv3.OpGet(s.Keys.Prefix + "/")}
	}

	return ops, func(response *clientv3.TxnResponse) {
		s.memories.observe(response.Header.GetRevision())

		for i, r := range reads {
			var found *mvccpb.KeyValue
			if kvs := response.Responses[i].GetResponseRange().GetKvs(); len(kvs) > 0 {
				found = kvs[0]
			}

			r.seen(found)
		}
	}
}

// Term waits for a trusted term. By then the store has reclaimed what it owned before.
func (s *Session) Term(ctx context.Context) (*lease.Term, error) {
	if s.Keeper == nil {
		return nil, ErrNoKeeper
	}

	term, err := s.Keeper.Term(ctx)
	if err != nil {
		if cause := context.Cause(ctx); cause != nil && !errors.Is(err, cause) {
			err = fmt.Errorf("%w: %w", cause, err)
		}

		return nil, fmt.Errorf("waiting for a lease: %w", err)
	}

	return term, nil
}

// HoldTerm waits for a trusted term and blocks reclaims until the returned function is called.
func (s *Session) HoldTerm(ctx context.Context) (*lease.Term, func(), error) {
	for {
		term, err := s.Term(ctx)
		if err != nil {
			return nil, nil, err
		}

		if s.lease.held.Acquire(ctx, sharedWeight) != nil {
			return nil, nil, context.Cause(ctx)
		}

		// If the term ended while we waited, its reclaim may have run already, and would miss what the caller puts on the
		// old lease. So wait for the next term.
		release := func() { s.lease.held.Release(sharedWeight) }
		if term.Err() == nil {
			return term, release, nil
		}

		release()
	}
}

// OnLease calls request with the current term's lease, and again with the next one if it returns [tenure.ErrLeaseGone].
// A reclaim waits for the request, and thus sees its result.
func (s *Session) OnLease(ctx context.Context, request func(clientv3.LeaseID) error) error {
	for {
		term, err := s.onCurrentTerm(ctx, request)
		if term == nil || !errors.Is(err, tenure.ErrLeaseGone) {
			return err
		}

		// The keeper may not know yet, and would give us the same term again.
		term.ReportGone()
	}
}

// onCurrentTerm calls request once, while it holds the term. The term is nil if it could not get one.
func (s *Session) onCurrentTerm(ctx context.Context, request func(clientv3.LeaseID) error) (*lease.Term, error) {
	term, release, err := s.HoldTerm(ctx)
	if err != nil {
		return nil, err
	}
	defer release()

	return term, request(term.ID())
}

// BeginReclaim waits until no term is held, and blocks [Session.HoldTerm] until the returned function is called.
func (s *Session) BeginReclaim(ctx context.Context) (done func(), err error) {
	if s.lease.held.Acquire(ctx, exclusiveWeight) != nil {
		return nil, context.Cause(ctx)
	}

	s.lease.mu.Lock()
	defer s.lease.mu.Unlock()

	s.lease.reclaimedAt = time.Now()

	return func() { s.lease.held.Release(exclusiveWeight) }, nil
}

// ReclaimedAt returns when the latest reclaim began, or zero if no lease was lost.
func (s *Session) ReclaimedAt() time.Time {
	s.lease.mu.Lock()
	defer s.lease.mu.Unlock()

	return s.lease.reclaimedAt
}

// IsReclaiming reports whether a reclaim is running, or is waiting for requests under the previous lease.
func (s *Session) IsReclaiming() bool {
	if s.lease.held.TryAcquire(sharedWeight) {
		s.lease.held.Release(sharedWeight)
		return false
	}

	return true
}

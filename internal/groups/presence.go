package groups

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/sync/semaphore"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/identity"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/retry"
	"github.com/tenure-go/tenure/internal/session"
	"github.com/tenure-go/tenure/internal/txn"
	"github.com/tenure-go/tenure/internal/validate"
	"github.com/tenure-go/tenure/lease"
)

// ErrOwnerInUse means that another live process is a member with the same owner id. The error is an [OwnerInUseError].
var ErrOwnerInUse = errors.New("owner id in use")

// OwnerInUseError identifies the live member that uses the owner id. It matches [ErrOwnerInUse].
type OwnerInUseError struct {
	Member MemberRecord

	lease clientv3.LeaseID // the lease of its record
}

func (e *OwnerInUseError) Error() string {
	return fmt.Sprintf("%v: another process, started at %s, is %.128q; each process needs its own owner id",
		ErrOwnerInUse, e.Member.StartedAt.Format(time.RFC3339), e.Member.OwnerID)
}

// Is reports whether target is [ErrOwnerInUse].
func (e *OwnerInUseError) Is(target error) bool { return target == ErrOwnerInUse }

// Presence keeps a member's record in etcd until the member leaves. When the store gets a new lease, it moves the
// record there before it reclaims partitions, so that other members never see the partitions without their owner.
type Presence struct {
	store *Store
	group tenure.Group
	key   string

	ownerID, process string // as in member
	joined           int64  // the revision at which the record was first put

	// changing is held during a change and guards the following fields. It is a semaphore rather than a mutex, because
	// a change can block for as long as etcd is unreachable, and waiters must be able to give up.
	changing *semaphore.Weighted
	member   MemberRecord
	revision int64 // last known ModRevision of the record
	left     bool
}

var _ session.Leased = (*Presence)(nil)

// Join puts a member's record on the keeper's lease. If another process has a record with the same owner id and is
// known to be dead, Join replaces the record and revokes its lease. Otherwise it waits until that record is deleted, or
// returns [ErrOwnerInUse] once it sees the other process renew its lease.
//
// Errors: [tenure.ErrInvalidArgument] before any request is sent; [ErrOwnerInUse]; [session.ErrNoKeeper];
// [tenure.ErrClosed]; ctx's error, with [tenure.ErrOutcomeUnknown] if the record may have been put or may still be:
// a later Join of the same store replaces it; [tenure.ErrPermissionDenied].
func (s *Store) Join(ctx context.Context, group tenure.Group, member MemberRecord) (*Presence, error) {
	problems := validate.Group(group)
	member.validate(problems.At("member"))
	ctx, leave, err := s.Enter(ctx, problems.Err())
	if err != nil {
		return nil, err
	}
	defer leave()

	p := &Presence{
		store: s, group: group, key: s.Keys.Key(group, record.KindMember, member.OwnerID),
		changing: semaphore.NewWeighted(1), member: member, ownerID: member.OwnerID, process: member.Process,
	}

	var first leaseSample
	for pause := retry.NewBackoff(minPollPause, maxPollPause); ; {
		err := p.onTerm(ctx, p.tryJoin)
		if err == nil {
			return p, nil
		}

		if other, inUse := errors.AsType[*OwnerInUseError](err); inUse {
			err = s.checkExpiry(ctx, other, &first)
		}

		if err != nil {
			return nil, err
		}

		if pause.Wait(ctx) != nil {
			return nil, context.Cause(ctx)
		}
	}
}

func (p *Presence) tryJoin(ctx context.Context, term *lease.Term) error {
	p.store.Attach(p)
	err := p.put(ctx, term)
	if err != nil {
		p.store.Detach(p)
	}

	p.joined = p.revision
	return err
}

// onTerm calls request with the current term, and again with the next one if the lease has expired. A reclaim waits for
// the request, and thus sees its result.
func (p *Presence) onTerm(ctx context.Context, request func(context.Context, *lease.Term) error) error {
	var term *lease.Term
	once := func() error {
		var release func()
		var err error
		if term, release, err = p.store.HoldTerm(ctx); err != nil {
			return err
		}
		defer release()

		if p.changing.Acquire(ctx, 1) != nil {
			return context.Cause(ctx)
		}

		defer p.changing.Release(1)

		return request(ctx, term)
	}

	for {
		if err := once(); term == nil || !errors.Is(err, tenure.ErrLeaseGone) {
			return err
		}

		term.ReportGone()
	}
}

// put puts the record on a term's lease, if the key is missing or belongs to this member or to a dead process. It then
// revokes the dead process's lease. With this order, the planner never sees the owner id without a member, so the
// partitions stay assigned to it. put returns an [OwnerInUseError] if the record belongs to a live process. The caller
// must hold changing.
func (p *Presence) put(ctx context.Context, term *lease.Term) error {
	value := string(record.Encode(p.member))
	var dead deadMember
	last := &mvccpb.KeyValue{ModRevision: p.revision}
	revision, err := p.store.Change(ctx, p.key, last, func(found *mvccpb.KeyValue) ([]clientv3.Op, error) {
		stored, err := decodeMember(found.GetValue())
		id := clientv3.LeaseID(found.GetLease())
		switch {
		case err != nil || id == 0:
			// Missing, corrupt, or without a lease as in a mirrored or restored etcd.
			p.store.logReplacing(found)
		// Another instance on the same lease is left over from an interrupted Join or Leave of this process.
		case stored.Instance != p.member.Instance && id != term.ID():
			if !identity.IsDead(stored.Lock) {
				return nil, &OwnerInUseError{stored, id}
			}

			dead = deadMember{stored, id}
			p.member.Replaced = strconv.FormatInt(int64(id), 16)
			value = string(record.Encode(p.member))
		case string(found.Value) == value && id == term.ID():
			// An earlier copy of the request has succeeded.
			p.revision = found.ModRevision
			return nil, nil
		}

		put := clientv3.OpPut(p.key, value, clientv3.WithLease(term.ID()))
		return []clientv3.Op{put}, nil
	})

	if revision != 0 {
		p.revision = revision
	}

	if err == nil && dead.lease != 0 {
		p.store.revokeDead(ctx, p.group, dead)
	}

	return err
}

// Update changes the member's record.
//
// Errors: [ErrOwnerInUse] if another process has replaced the record, which is possible after it was deleted;
// [tenure.ErrClosed]; ctx's error, after which the record may have changed or may still change;
// [tenure.ErrPermissionDenied].
func (p *Presence) Update(ctx context.Context, change func(*MemberRecord)) error {
	ctx, leave, err := p.store.Enter(ctx, nil)
	if err != nil {
		return err
	}
	defer leave()

	var changed sync.Once
	return p.onTerm(ctx, func(ctx context.Context, term *lease.Term) error {
		if p.left {
			return nil
		}

		changed.Do(func() { change(&p.member) })
		return p.put(ctx, term)
	})
}

// Leave deletes the member's record. It is idempotent.
//
// Errors: [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied]. In any case etcd deletes the record with the
// lease.
func (p *Presence) Leave(ctx context.Context) error {
	ctx, leave, err := p.store.Enter(ctx, nil)
	if err != nil {
		return err
	}
	defer leave()

	if p.changing.Acquire(ctx, 1) != nil {
		return context.Cause(ctx)
	}

	defer p.changing.Release(1)

	if p.left {
		return nil
	}

	p.left = true
	p.store.Detach(p)
	last := &mvccpb.KeyValue{ModRevision: p.revision, Value: record.Encode(p.member)}
	_, err = p.store.Change(ctx, p.key, last, func(found *mvccpb.KeyValue) ([]clientv3.Op, error) {
		stored, err := decodeMember(found.GetValue())
		if err != nil || stored.Instance != p.member.Instance {
			return nil, nil //nolint:nilerr // The record is deleted, or belongs to another process.
		}

		return []clientv3.Op{clientv3.OpDelete(p.key)}, nil
	})

	return err
}

// IsIntact reports whether found is the member's record, as last put. It returns true while the record is being
// changed.
func (p *Presence) IsIntact(found *mvccpb.KeyValue) bool {
	if !p.changing.TryAcquire(1) {
		return true
	}

	defer p.changing.Release(1)

	return p.left || found.GetModRevision() == p.revision
}

// Key returns the key of the member's record.
func (p *Presence) Key() string { return p.key }

// Restore puts the record again after it was deleted. It returns [ErrOwnerInUse] if another process has replaced it.
func (p *Presence) Restore(ctx context.Context) error { return p.Update(ctx, func(*MemberRecord) {}) }

// Reclaim moves the record to a new term's lease.
func (p *Presence) Reclaim(ctx context.Context, term *lease.Term, cause error) error {
	if p.changing.Acquire(ctx, 1) != nil {
		return context.Cause(ctx)
	}

	defer p.changing.Release(1)

	if p.left {
		return nil
	}

	if errors.Is(cause, lease.ErrClusterChanged) {
		// It is meaningless in another cluster.
		p.revision = 0
	}

	err := p.put(ctx, term)
	if errors.Is(err, ErrOwnerInUse) {
		p.store.Log.Error("another process has joined with the same owner id while this one had no lease",
			zap.Stringer("group", p.group), zap.String("owner", p.member.OwnerID), zap.Error(err))

		// Claims decide which process owns which partition.
		return nil
	}

	return err
}

// Pauses between two checks of another process's lease.
const (
	minPollPause = 250 * time.Millisecond
	maxPollPause = 500 * time.Millisecond
)

// leaseSample is the first known state of another process's lease.
type leaseSample struct {
	lease    clientv3.LeaseID
	raftTerm uint64
	ttl      int64     // whole seconds, rounded down
	at       time.Time // the latest time at which the lease had that TTL
}

// clockTolerance is the fraction by which the local clock may run faster than etcd's.
const clockTolerance = 0.1

// renewed reports whether a lease has more time left than it would have without a renewal. An expired lease exists
// until etcd revokes it: a TTL of 0 can mean that it expired up to a second ago.
func (s *leaseSample) renewed(ttl int64, asked time.Time) bool {
	passed := asked.Sub(s.at).Seconds() * (1 - clockTolerance)
	atLeast := ttl
	if ttl == 0 {
		atLeast = -1
	}

	return ttl >= 0 && float64(atLeast) >= float64(s.ttl+1)-passed
}

// checkExpiry returns other as the error if its process is renewing its lease.
func (s *Store) checkExpiry(ctx context.Context, other *OwnerInUseError, first *leaseSample) error {
	if first.lease == 0 {
		s.Log.Info("owner id in use; waiting to see whether its process is alive",
			zap.String("owner", other.Member.OwnerID), zap.Time("started_at", other.Member.StartedAt))
	}

	renewed, err := s.isRenewed(ctx, other.lease, first)
	if renewed {
		return other
	}

	return err
}

// isRenewed reports whether a lease was renewed since the first sample, which it takes if necessary.
func (s *Store) isRenewed(ctx context.Context, id clientv3.LeaseID, first *leaseSample) (bool, error) {
	asked := time.Now()
	answer, err := txn.Retry(ctx, s.Txn, func(ctx context.Context) (*clientv3.LeaseTimeToLiveResponse, error) {
		return s.Client.TimeToLive(ctx, id)
	})

	if err != nil {
		return false, err
	}

	// A new etcd leader resets all leases to their full TTL.
	if raftTerm := answer.GetRaftTerm(); first.lease != id || first.raftTerm != raftTerm {
		*first = leaseSample{lease: id, raftTerm: raftTerm, ttl: answer.TTL, at: time.Now()}
		return false, nil
	}

	return first.renewed(answer.TTL, asked), nil
}

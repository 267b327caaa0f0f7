package groups

import (
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/validate"
)

// errGraceReplaced means that another process has replaced the grace record.
var errGraceReplaced = errors.New("another process has the same owner id and a grace")

// graceRenewalsPerTTL is how often the lease of the grace record is renewed per TTL of the member's lease.
const graceRenewalsPerTTL = 3

// KeepGrace keeps a member's partitions reserved for the duration of grace after its lease expires. grace must be in
// whole seconds. KeepGrace puts a record on a second lease, and renews that lease until ctx is canceled. After a crash,
// the reservation can be shorter by up to a third of the TTL. KeepGrace returns once the record exists.
//
// Errors: [tenure.ErrInvalidArgument] before any request is sent; [session.ErrNoKeeper]; [tenure.ErrClosed]; ctx's
// error; [tenure.ErrPermissionDenied].
func (s *Store) KeepGrace(ctx context.Context, group tenure.Group, member MemberRecord, grace time.Duration) error {
	p := validate.Group(group)
	p.At("member").Name("OwnerID", member.OwnerID)
	if grace < time.Second || grace%time.Second != 0 {
		p.At("grace").Add("", grace.String(), "whole seconds, at least 1 s")
	}

	entered, leave, err := s.Enter(ctx, p.Err())
	if err != nil {
		return err
	}
	defer leave()

	term, err := s.Term(entered)
	if err != nil {
		return err
	}

	r := &graceRecord{
		store: s, key: s.Keys.Key(group, record.KindGrace, member.OwnerID), command: member.Command,
		seconds: int64((term.TTL() + grace) / time.Second), // The grace starts when the member's lease expires.
	}

	err = r.put(entered)
	for errors.Is(err, tenure.ErrLeaseGone) { // etcd was unavailable for longer than the new lease's TTL.
		err = r.put(entered)
	}

	if err != nil {
		return err
	}

	interval := term.TTL() / graceRenewalsPerTTL
	s.Go(func() {
		ctx, stop := context.WithCancel(ctx)
		defer stop()
		defer context.AfterFunc(s.Context(), stop)()

		for {
			select {
			case <-ctx.Done():
				return
			case <-time.After(interval):
			}

			if r.renew(ctx) {
				continue
			}

			if err := r.put(ctx); err != nil && ctx.Err() == nil {
				s.Log.Warn("grace lost (will retry)", zap.String("key", r.key), zap.Error(err))
			}
		}
	})

	return nil
}

// graceRecord is the record that reserves a member's partitions. It has a separate lease.
type graceRecord struct {
	store    *Store
	key      string
	command  string
	seconds  int64 // TTL of the lease
	lease    clientv3.LeaseID
	revision int64
}

// graceValue is the value of a grace record.
type graceValue struct {
	Seconds int64  `json:"seconds"`
	Command string `json:"command,omitzero"` // see [MemberRecord]
}

// put puts the record on a new lease.
func (r *graceRecord) put(ctx context.Context) error {
	s := r.store
	granted, err := s.Txn.Grant(ctx, r.seconds)
	if err != nil {
		return err
	}

	put := clientv3.OpPut(r.key, string(record.Encode(graceValue{r.seconds, r.command})), clientv3.WithLease(granted))
	last := &mvccpb.KeyValue{ModRevision: r.revision, Lease: int64(r.lease)}
	r.revision, err = s.Change(ctx, r.key, last, func(found *mvccpb.KeyValue) ([]clientv3.Op, error) {
		// The first put may replace the record of an earlier process.
		if on := clientv3.LeaseID(found.GetLease()); r.lease != 0 && on != 0 && on != r.lease && on != granted {
			return nil, errGraceReplaced
		}

		s.logReplacing(found)
		return []clientv3.Op{put}, nil
	})

	if err == nil {
		r.lease = granted
	}

	return err
}

// renew renews the lease once, and returns false if the lease has expired or etcd has not responded in time.
//
// The client's KeepAlive renews only after a third of the TTL, which can be longer than the grace. KeepAliveOnce opens
// a keepalive stream for each call, for which the client must authenticate. So renew cancels KeepAlive after one
// renewal, and the next KeepAlive renews immediately.
func (r *graceRecord) renew(ctx context.Context) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	answers, err := r.store.Client.KeepAlive(ctx, r.lease)
	if err != nil {
		return false
	}

	_, renewed := <-answers
	return renewed
}

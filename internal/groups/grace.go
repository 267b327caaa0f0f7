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

	if err := p.Err(); err != nil {
		return err
	}

	entered, leave, err := s.Session.Enter(ctx)
	if err != nil {
		return err
	}
	defer leave()

	term, err := s.Session.Term(entered)
	if err != nil {
		return err
	}

	r := &graceRecord{
		store:   s,
		key:     s.Session.Keys.Key(group, record.KindGrace, member.OwnerID),
		command: member.Command,
		// After a crash, both leases stop being renewed, but the grace starts only when the member's lease expires.
		seconds: int64((term.TTL() + grace) / time.Second),
	}

	// If etcd is unavailable between the grant and the put, the new lease may expire before it is used.
	err = r.put(entered)
	for errors.Is(err, tenure.ErrLeaseGone) {
		err = r.put(entered)
	}

	if err != nil {
		return err
	}

	interval := term.TTL() / graceRenewalsPerTTL
	s.Session.Go(func() { r.keep(ctx, interval) })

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

// keep renews the lease, and replaces it if it has expired, until ctx is canceled or the store is closed.
func (r *graceRecord) keep(ctx context.Context, interval time.Duration) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	defer context.AfterFunc(r.store.Session.Context(), stop)()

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
			r.store.Session.Log.Warn("grace lost (will retry)", zap.String("key", r.key), zap.Error(err))
		}
	}
}

// put puts the record on a new lease.
func (r *graceRecord) put(ctx context.Context) error {
	s := r.store
	granted, err := s.Session.Txn.Grant(ctx, r.seconds)
	if err != nil {
		return err
	}

	value := record.Encode(graceValue{Seconds: r.seconds, Command: r.command})
	put := clientv3.OpPut(r.key, string(value), clientv3.WithLease(granted))

	last := &mvccpb.KeyValue{ModRevision: r.revision, Lease: int64(r.lease)}
	r.revision, err = s.Session.Change(ctx, r.key, last, func(found *mvccpb.KeyValue) ([]clientv3.Op, error) {
		// The first put may replace the record of an earlier process. But if we were cut off from etcd and a successor has
		// put its own record, we would move that to our lease, and the successor's grace would end with our process.
		isFirstPut := r.lease == 0
		storedLease := clientv3.LeaseID(found.GetLease())
		isOurs := storedLease == r.lease || storedLease == granted
		isOtherProcess := storedLease != 0 && !isOurs
		if isOtherProcess && !isFirstPut {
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

	responses, err := r.store.Session.Client.KeepAlive(ctx, r.lease)
	if err != nil {
		return false
	}

	_, renewed := <-responses
	return renewed
}

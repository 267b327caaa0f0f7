package groups

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/validate"
)

// LagReport is what a member has measured about its partitions. It is attached to the member's lease.
//
// A record for each partition would cost a watch event for each. A field in the checkpoint would outlive its owner, and
// a stuck partition writes no checkpoints. A field in the member's record would wake the planner with each change.
type LagReport struct {
	Lags map[string]Lag `json:"lags"` // by partition
}

// Lag is how far a partition is behind its stream.
type Lag struct {
	Events  int64  `json:"events"`           // after the checkpoint; negative if unknown
	Seconds *int64 `json:"seconds,omitzero"` // the age of the oldest unhandled event; nil if unknown

	// OwnedSince is [tenure.Ownership].Since, and identifies the ownership in which the lag was measured. The etag would
	// not do, because it changes with each restart of a failing handler.
	OwnedSince time.Time `json:"owned_since"`
}

func decodeLagReport(value []byte) (LagReport, error) {
	return record.DecodeWith[LagReport]("lags", value)
}

// Lags returns the lags that the current owners have published, by partition. The snapshot must include checkpoints.
func (s *Snapshot) Lags() map[string]*int64 {
	lags := make(map[string]*int64)
	if len(s.LagReports) == 0 {
		return lags
	}

	for id := range s.Ownerships.IDs() {
		if lag := s.LagOf(id); lag.Events >= 0 {
			lags[id] = new(lag.Events)
		}
	}

	return lags
}

// LagOf returns what the current owner of a partition has published. Without that, both figures are unknown.
func (s *Snapshot) LagOf(partition string) Lag {
	if len(s.LagReports) == 0 {
		return Lag{Events: -1}
	}

	o := s.Ownerships.Get(partition)

	// A member keeps a partition in its record for up to 30 s after it has released it, and may even own it again by then.
	// That figure belongs to the earlier ownership.
	if lag, found := s.LagReports[o.OwnerID].Lags[partition]; found && lag.OwnedSince.Equal(o.Since) {
		return lag
	}

	return Lag{Events: -1}
}

// IsSparse reports whether a member has stated that the group's sequence numbers do not count events.
func (s *Snapshot) IsSparse() bool {
	for _, m := range s.Members {
		if m.Sparse {
			return true
		}
	}

	return false
}

// SetLags publishes the lags of a member's partitions, unless etcd already has them. It does nothing if the member's
// record is not on the store's lease.
//
// Errors: [tenure.ErrInvalidArgument] before any request is sent; [session.ErrNoKeeper]; [tenure.ErrClosed]; ctx's
// error; [tenure.ErrPermissionDenied]. The call can be repeated.
func (s *Store) SetLags(ctx context.Context, group tenure.Group, ownerID string, lags map[string]Lag) error {
	problems := validate.Group(group)
	problems.Name("ownerID", ownerID)
	if err := problems.Err(); err != nil {
		return err
	}

	ctx, leave, err := s.Session.Enter(ctx)
	if err != nil {
		return err
	}
	defer leave()

	term, err := s.Session.Term(ctx)
	if err != nil {
		return err
	}

	// We compare with etcd and not with our last write, because the record may have expired with an earlier lease.
	key := s.Session.Keys.Key(group, record.KindLag, ownerID)
	found, err := s.Session.Txn.Record(ctx, key)
	if err != nil {
		return err
	}

	value := string(record.Encode(LagReport{Lags: lags}))
	isStored := string(found.GetValue()) == value && clientv3.LeaseID(found.GetLease()) == term.ID()
	hasNothingToSay := found.GetModRevision() == 0 && len(lags) == 0
	if isStored || hasNothingToSay {
		return nil
	}

	_, err = s.Session.Txn.Commit(ctx,
		[]clientv3.Cmp{
			// If another process has joined with our owner id, we would replace its figures.
			onLease(s.Session.Keys.Key(group, record.KindMember, ownerID), term.ID()),
			// If this request is delayed until after our next one, it would replace newer figures.
			txn.Unchanged(key, found.GetModRevision()),
		},
		[]clientv3.Op{clientv3.OpPut(key, value, clientv3.WithLease(term.ID()))},
		nil,
	)

	return err
}

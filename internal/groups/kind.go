package groups

import (
	"context"
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/record"
)

// Kind is what a group's partitions are. The first member states it, and it holds until the group is deleted.
//
// If a job joined a stream's group, it would overwrite the checkpoints and finish the partitions, even while the
// stream's fleet is stopped. A stream would idle on the finished parts of a job.
//
// Comparing the kinds of the running members would not do. It would not protect a fleet between two deploys, and two
// members that join concurrently would miss each other.
type Kind string

// The kinds of groups.
const (
	Stream Kind = "stream" // its partitions never finish
	Job    Kind = "job"
)

// ErrWrongKind means that a member of a job has found the group of a stream, or the reverse. The error is a
// [KindError].
var ErrWrongKind = errors.New("a job and a stream cannot share a group")

// KindError describes a member that was refused because of its kind. It matches [ErrWrongKind].
type KindError struct {
	Group             tenure.Group
	OfGroup, OfMember Kind
}

func (e *KindError) Error() string {
	return e.Conflict() + ": use another group, or stop this group's members and delete it"
}

// Conflict returns the error's text without the remedy.
func (e *KindError) Conflict() string {
	return fmt.Sprintf("group %v belongs to a %.32s, but this member runs a %s", e.Group, e.OfGroup, e.OfMember)
}

// Is reports whether target is [ErrWrongKind].
func (e *KindError) Is(target error) bool { return target == ErrWrongKind }

// kindValue is the record of [Controls].Kind.
type kindValue struct {
	Kind Kind `json:"kind"`
}

func encodeKind(kind Kind) string { return string(record.Encode(kindValue{Kind: kind})) }

func decodeKind(value []byte) (Kind, error) {
	if err := record.CheckFormat(value); err != nil {
		return "", err
	}

	decoded, err := record.Decode[kindValue](value)
	if err == nil && decoded.Kind == "" {
		err = &tenure.RecordError{Field: "kind", Err: errors.New("missing")}
	}

	return decoded.Kind, err
}

// RestoreKind returns the operation that gives a group its kind, unless it has one.
func (s *Store) RestoreKind(group tenure.Group, kind Kind) clientv3.Op {
	key := s.KindKey(group)
	return clientv3.OpTxn([]clientv3.Cmp{txn.Unchanged(key, 0)}, []clientv3.Op{clientv3.OpPut(key, encodeKind(kind))}, nil)
}

// RestoreGroup gives a group its kind, unless it has one, and adds parts to a job's list, if there are any.
//
// Errors: those of [List.Add].
func (s *Store) RestoreGroup(ctx context.Context, group tenure.Group, kind Kind, parts []string) error {
	ctx, leave, err := s.Session.Enter(ctx)
	if err != nil {
		return err
	}
	defer leave()

	_, err = s.Session.Txn.Commit(ctx, nil, []clientv3.Op{s.RestoreKind(group, kind)}, nil)
	if err != nil || len(parts) == 0 {
		return err
	}

	return s.AddPartitions(ctx, group, parts)
}

// KindKey returns the key of a group's kind.
func (s *Store) KindKey(group tenure.Group) string { return s.Session.Keys.Control(group, controlKind) }

func (p *Presence) kindKey() string { return p.store.KindKey(p.group) }

// assumeKind returns the condition for putting the member's record before the group's kind has been read. It holds for
// all members but the first, which therefore need no further request.
func (p *Presence) assumeKind() txn.Cond {
	return txn.Cond{If: []clientv3.Cmp{clientv3.Compare(clientv3.Value(p.kindKey()), "=", encodeKind(p.kind))}}
}

// checkKind returns the condition for putting the member's record, given the record of the group's kind or nil. If
// there is none, the same transaction creates it, so of two first members of different kinds only one joins.
func (p *Presence) checkKind(found *mvccpb.KeyValue) (txn.Cond, error) {
	cond := txn.Cond{If: []clientv3.Cmp{txn.Unchanged(p.kindKey(), found.GetModRevision())}}
	kind, err := decodeKind(found.GetValue())

	switch {
	case found == nil:
		cond.Then = []clientv3.Op{clientv3.OpPut(p.kindKey(), encodeKind(p.kind))}
	case errors.Is(err, tenure.ErrLaterFormat):
		// A later version may have taken over the group while this member had no lease.
		return cond, record.Corrupt(found, err)
	case err != nil && p.joined == 0:
		// The group may be of the other kind. A member that has joined earlier knows that it is not, and continues.
		return cond, record.Corrupt(found, err)
	case err == nil && kind != p.kind:
		return cond, &KindError{Group: p.group, OfGroup: kind, OfMember: p.kind}
	}

	return cond, nil
}

package etcdstore

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/retry"
)

// If a former etcd leader revokes a member's lease, its ownerships are deleted while its handlers are running, and only
// its holdover remains (see lease/holdover.go). A claim of those partitions wins, which fences off their checkpoints.
// But the new owner starts no handler until the holdover is gone.
//
// A claim does not show whose record was deleted before it. So a member waits for every holdover in the group that was
// in force when it won. Members whose leases are revoked later did not own these partitions.

// Pauses between two reads of a holdover that is in force.
const (
	minHoldoverPause = 10 * time.Millisecond
	maxHoldoverPause = 200 * time.Millisecond
)

// holdoverListing has the keys of a group's holdovers and anchors at one revision.
type holdoverListing struct {
	kvs      []*mvccpb.KeyValue
	revision int64
}

// listHoldovers returns the operation that reads a group's [holdoverListing].
func (s *Store) listHoldovers(group tenure.Group) clientv3.Op {
	prefix := s.session.Keys.Key(group, record.KindHoldover, "")
	return clientv3.OpGet(prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
}

// AwaitFormerOwners waits until no member that has lost its lease early can still be handling the partitions of claims,
// which must be in one group. After a member's call of [Store.Claim], it usually returns without a request.
//
// Errors: [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied].
//
// Not stable: this is for Tenure's own packages, and may change or be removed in any release.
func (s *Store) AwaitFormerOwners(ctx context.Context, claims []*Claim) error {
	if len(claims) == 0 {
		return nil
	}

	ctx, leave, err := s.session.Enter(ctx)
	if err != nil {
		return err
	}
	defer leave()

	listing, err := s.holdoversSince(ctx, claims)
	if err != nil {
		return fmt.Errorf("etcdstore: list the holdovers: %w", err)
	}

	for _, key := range inForce(listing) {
		if err := s.awaitHoldover(ctx, key, claims[0].term.TTL()); err != nil {
			return fmt.Errorf("etcdstore: wait for %s: %w", key, err)
		}
	}

	return nil
}

// holdoversSince returns the keys of the group's holdovers and anchors, as of the latest of the claims or later.
func (s *Store) holdoversSince(ctx context.Context, claims []*Claim) ([]*mvccpb.KeyValue, error) {
	var wonAt int64
	for _, claim := range claims {
		wonAt = max(wonAt, claim.revision)
	}

	// The last claim of a batch lists them. That is too early if the batch took several requests, and one of the others
	// was applied later: a lease may have been revoked in between.
	last := claims[len(claims)-1]
	if last.holdovers.revision >= wonAt {
		return last.holdovers.kvs, nil
	}

	result, err := s.session.Txn.Commit(ctx, nil, []clientv3.Op{s.listHoldovers(last.record.Group)}, nil)
	if err != nil {
		return nil, err
	}

	return result.Responses[0].GetResponseRange().GetKvs(), nil
}

// inForce returns the keys of the holdovers that have no anchor.
func inForce(kvs []*mvccpb.KeyValue) (keys []string) {
	names := make(map[string]bool, len(kvs))
	for _, kv := range kvs {
		names[nameOf(string(kv.Key))] = true
	}

	for _, kv := range kvs {
		if key := string(kv.Key); record.IsInForce(nameOf(key), names) {
			keys = append(keys, key)
		}
	}

	return keys
}

// nameOf returns the last segment of a key.
func nameOf(key string) string { return key[strings.LastIndexByte(key, '/')+1:] }

// awaitHoldover waits until a holdover that was in force is gone. ttl is that of the store's own lease.
func (s *Store) awaitHoldover(ctx context.Context, key string, ttl time.Duration) error {
	lease, second, _ := record.ParseHoldover(nameOf(key))
	pause := retry.NewBackoff(minHoldoverPause, maxHoldoverPause)
	suspectAt := time.Now().Add(ttl)

	for isFirst := true; ; isFirst = false {
		// A holdover that is not on its lease is a copy from another etcd, and would never expire.
		found, err := s.session.Txn.Record(ctx, key)
		if err != nil || found.GetLease() != second {
			return err
		}

		if isFirst {
			holdover, _ := record.Decode[record.Holdover](found.Value)
			s.session.Log.Info("waiting for the handlers of a member that has lost its lease",
				zap.String("former_owner", holdover.OwnerID), zap.String("key", key))
		}

		// If another client has deleted only the anchor, the member is well, and would renew its holdover forever.
		if time.Now().After(suspectAt) {
			if err := s.restoreAnchor(ctx, found, lease); !errors.Is(err, tenure.ErrLeaseGone) {
				return err
			}

			suspectAt = time.Now().Add(ttl)
		}

		if pause.Wait(ctx) != nil {
			return context.Cause(ctx)
		}
	}
}

// restoreAnchor puts the anchor of a holdover on its member's lease. It returns [tenure.ErrLeaseGone] if that lease was
// revoked, so that the holdover is rightly in force.
func (s *Store) restoreAnchor(ctx context.Context, holdover *mvccpb.KeyValue, lease int64) error {
	key := string(holdover.Key)
	anchor := strings.TrimSuffix(key, nameOf(key)) + record.AnchorName(lease)
	put := clientv3.OpPut(anchor, string(holdover.Value), clientv3.WithLease(clientv3.LeaseID(lease)))

	_, err := s.session.Txn.Commit(ctx, nil, []clientv3.Op{put}, nil)
	return err
}

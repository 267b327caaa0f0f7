package etcdstore

import (
	"context"
	"errors"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// ErrFinished means that all partitions passed to [Store.ClaimNext] are finished.
var ErrFinished = errors.New("all partitions are finished")

// nextInterval is how often ClaimNext polls for a free partition.
const nextInterval = time.Second

// ClaimNext claims the first of the partitions that is neither owned nor finished. Each claim goes to exactly one
// caller, so the goroutines of a process can share the store and the owner. End the claim with [Claim.Finish] when the
// work is done, or with [Claim.Release] to make it available again. Work that is interrupted before Finish is repeated.
//
// While all unfinished partitions are owned, ClaimNext waits, because an owner may die. It lists the group's records at
// the start of each call, and then once a second.
//
// Errors: [ErrFinished] when no work is left; [tenure.ErrCorruptRecord] if one of the group's checkpoints cannot be
// decoded; any error of [Store.Claim] except [ErrAlreadyClaimed].
func (s *Store) ClaimNext(ctx context.Context, group tenure.Group, owner string, partitions []string) (*Claim, error) {
	p := record.Validate(group)
	p.At("owner").Name("", owner)
	for i, id := range partitions {
		p.Element("partitions", i).Name("", id)
	}
	if err := p.Err(); err != nil {
		return nil, err
	}
	for {
		free, err := s.listFree(ctx, group, partitions)
		if err != nil {
			return nil, err
		}
		for _, id := range free {
			owned, err := s.Claim(ctx, group, owner, []string{id}, nil)
			if err != nil && !errors.Is(err, ErrAlreadyClaimed) {
				return nil, err
			}
			if len(owned) == 0 {
				continue
			}
			o := owned[0]
			if o.startErr == nil && (o.start == nil || !o.start.Finished) {
				return o, nil
			}
			// The checkpoint has changed since the listing.
			if err := errors.Join(o.startErr, s.Release(ctx, o)); err != nil {
				return nil, err
			}
		}
		select {
		case <-time.After(nextInterval):
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// listFree returns the partitions that are neither owned nor finished, or [ErrFinished].
func (s *Store) listFree(ctx context.Context, group tenure.Group, partitions []string) ([]string, error) {
	owners, err := s.ListOwnership(ctx, group)
	if err != nil && !errors.Is(err, tenure.ErrCorruptRecord) { // A claim replaces a corrupt record.
		return nil, err
	}
	checkpoints, err := s.ListCheckpoints(ctx, group)
	if err != nil {
		return nil, err
	}
	owned, finished := make(map[string]bool, len(owners)), make(map[string]bool, len(checkpoints))
	for _, o := range owners {
		owned[o.PartitionID] = o.OwnerID != ""
	}
	for _, c := range checkpoints {
		finished[c.PartitionID] = c.Finished
	}
	var free []string
	allFinished := true
	for _, id := range partitions {
		allFinished = allFinished && finished[id]
		if !finished[id] && !owned[id] {
			free = append(free, id)
		}
	}
	if allFinished {
		return nil, ErrFinished
	}
	return free, nil
}

// Finish marks the partition as finished and releases it, in one transaction with ops. [Store.ClaimNext] does not
// return the partition again until another checkpoint is written. The mark replaces the checkpoint and has no position.
// Errors and ctx are as for [Claim.Release] with a checkpoint.
func (o *Claim) Finish(ctx context.Context, ops ...clientv3.Op) error {
	return o.release(ctx, &tenure.Checkpoint{Finished: true, EmptyOffset: true}, ops)
}

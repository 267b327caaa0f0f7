package etcdstore

import (
	"context"
	"errors"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/sdkstore"
	"github.com/tenure-go/tenure/lease"
)

// ForGateway returns the checkpoint store of one client of "tenure serve", which claims partitions on the keeper's
// lease. It shares this store's batches and metrics. Closing the keeper closes it, and must precede [Store.Close].
// Programs use [NewCheckpointStore].
//
// Not stable: this is for Tenure's own packages, and may change or be removed in any release.
//
//nolint:ireturn // The interface is internal, which keeps its methods out of the public API.
func (s *Store) ForGateway(keeper *lease.Keeper, options sdkstore.Options) (sdkstore.Store, error) {
	store, err := s.withKeeper(keeper)
	if err != nil {
		return nil, err
	}

	cs := newCheckpointStore(store, options)
	cs.isGateway = true

	return gatewayStore{cs}, nil
}

// gatewayStore implements [sdkstore.Store], which documents its methods.
type gatewayStore struct{ *CheckpointStore }

func (g gatewayStore) ListOwnershipAt(ctx context.Context, group tenure.Group) ([]tenure.Ownership, time.Time, error) {
	return g.listOwnership(ctx, group)
}

func (g gatewayStore) ReadCheckpoint(
	ctx context.Context, group tenure.Group, id string,
) (c tenure.Checkpoint, found bool, err error) {
	before := g.versions(group)
	hub := g.askHub(ctx, group)
	c, kv, err := g.getCheckpoint(ctx, group, id)
	if err != nil {
		return c, false, err
	}

	hub = g.correctHub(group, hub, c.Position)

	g.mu.Lock()
	g.list(g.group(group), id, g.sightingOf(kv), hub, before)
	g.mu.Unlock()

	return g.startIn(hub, c), kv != nil, nil
}

func (g gatewayStore) PeekCheckpoint(
	ctx context.Context, group tenure.Group, id string,
) (c tenure.Checkpoint, found bool, err error) {
	c, kv, err := g.getCheckpoint(ctx, group, id)
	return c, kv != nil, err
}

func (g gatewayStore) IsUnclaimable(ctx context.Context, group tenure.Group, id string) bool {
	c, _, err := g.getCheckpoint(ctx, group, id)
	if g.lacksOffset(c) {
		g.logMissingOffset(c)
		return true
	}

	if err != nil {
		return errors.Is(err, tenure.ErrCorruptRecord)
	}

	// After an error, there is no record.
	pause, _ := g.session.Txn.Record(ctx, g.session.Keys.Control(group, record.ControlPause, id))

	return record.IsLossPause(pause.GetValue())
}

func (g gatewayStore) Owned() []tenure.Ownership {
	g.mu.Lock()
	defer g.mu.Unlock()

	var owned []tenure.Ownership
	for _, group := range g.groups {
		for _, r := range group.readers {
			if r.ownership.isKept() {
				owned = append(owned, r.ownership.claim.Record())
			}
		}
	}

	return owned
}

func (g gatewayStore) InDeletedHubs() []tenure.Group {
	g.mu.Lock()
	defer g.mu.Unlock()

	var stale []tenure.Group
	for name, group := range g.groups {
		for _, r := range group.readers {
			if r.arbiter.isNewHub(group.hub) && r.ownership.isKept() {
				stale = append(stale, name)
				break
			}
		}
	}

	return stale
}

func (g gatewayStore) Release(ctx context.Context, ownerships ...tenure.Ownership) (int, error) {
	ctx, cancel := g.store.releaseContext(ctx)
	defer cancel()

	return g.release(ctx, ownerships...)
}

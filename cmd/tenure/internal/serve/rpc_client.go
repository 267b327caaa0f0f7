package serve

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/record"
)

// leaseTimeout is how long a call waits for a trusted lease. After a shorter interruption, the store reclaims the
// partitions. After a longer one, the call fails, because the partitions may have other owners.
const leaseTimeout = 2 * time.Second

// rpcClient implements the JSON-RPC methods.
type rpcClient struct {
	*client

	namespace string // if set, replaces the namespace in all names

	previousMu sync.Mutex
	previous   map[partition]previousOwnership
}

// previousOwnership is a partition that the client owned in its previous session, until the client claims it again.
type previousOwnership struct {
	lost             bool // it could not be reclaimed, so checkpoints are rejected
	oldETag, newETag string
}

func (s *Server) openRPCClient(ctx context.Context, hello *helloParams) (*rpcClient, error) {
	c, err := s.openClient(ctx, hello.Client, etcdstore.ProcessorOptions{
		NeedsOffset:     hello.NeedsOffset,
		PreviousSession: hello.PreviousSession,
		ExpireSkipped:   true,
	})

	if err != nil {
		return nil, err
	}

	return &rpcClient{client: c, namespace: hello.Namespace, previous: make(map[partition]previousOwnership)}, nil
}

// resume reclaims the ownerships of the client's previous session that are still its own or unowned, and returns them.
func (c *rpcClient) resume(ctx context.Context, previous ownerships) (ownerships, error) {
	claims := previous
	etags := make(map[partition]string, len(previous.Ownerships))
	c.previousMu.Lock()
	claims.Ownerships = lists.Filter(previous.Ownerships, func(o ownership) bool {
		at := c.partition(o)
		if _, isDuplicate := etags[at]; isDuplicate {
			// The names differ only in case.
			return false
		}

		etags[at], c.previous[at] = o.ETag, previousOwnership{lost: true}
		c.processorStore.Resume(tenure.Ownership{Group: at.group, PartitionID: at.id, OwnerID: o.OwnerID, ETag: o.ETag})
		return o.OwnerID != "" && o.ETag != ""
	})

	c.previousMu.Unlock()
	won, err := c.claim(ctx, claims)
	c.previousMu.Lock()
	defer c.previousMu.Unlock()

	for _, o := range won.Ownerships {
		at := c.partition(o)
		c.previous[at] = previousOwnership{oldETag: etags[at], newETag: o.ETag}
	}

	return won, err
}

// claim claims partitions. It returns the successful claims, with the names as the request spelled them.
func (c *rpcClient) claim(ctx context.Context, requested ownerships) (ownerships, error) {
	claims := make([]tenure.Ownership, len(requested.Ownerships))
	names := make(map[partition]ownership, len(claims))
	c.previousMu.Lock()
	for i, o := range requested.Ownerships {
		at := c.partition(o)
		claims[i] = tenure.Ownership{Group: at.group, PartitionID: at.id, OwnerID: o.OwnerID, ETag: o.ETag}
		if p := c.previous[at]; p.oldETag != "" && p.oldETag == o.ETag {
			// The client has not listed the ownerships since it reconnected.
			claims[i].ETag = p.newETag
		}

		names[at] = o
	}

	c.previousMu.Unlock()
	won, err := withLease(ctx, c, func() ([]tenure.Ownership, error) {
		return c.processorStore.ClaimOwnership(ctx, claims)
	})

	c.previousMu.Lock()
	defer c.previousMu.Unlock()

	result := make([]ownership, len(won))
	for i, o := range won {
		at := partition{o.Group, o.PartitionID}
		result[i] = names[at]
		result[i].ETag = o.ETag
		result[i].AgeMS = 0
		delete(c.previous, at)
	}

	return ownerships{Ownerships: result}, err
}

// list returns a group's ownerships with their ages.
func (c *rpcClient) list(ctx context.Context, of listParams) (ownerships, error) {
	l, err := withLease(ctx, c, func() (*listing, error) { return c.listOwnership(ctx, c.group(of.group)) })
	if err != nil {
		return ownerships{}, err
	}

	l.expireExcess()

	return ownerships{Ownerships: lists.Map(l.sorted(), func(o *tenure.Ownership) ownership {
		return ownership{of.group, o.PartitionID, o.OwnerID, o.ETag, l.at.Sub(o.LastModifiedTime).Milliseconds()}
	})}, nil
}

func (c *rpcClient) listCheckpoints(ctx context.Context, of listParams) (checkpoints, error) {
	listed, err := c.processorStore.ListCheckpoints(ctx, c.group(of.group))
	return checkpoints{lists.Map(listed, func(cp tenure.Checkpoint) checkpoint {
		return checkpoint{of.group, cp.PartitionID, (*number)(record.NullableNumber(cp.Position)), record.NullableOffset(cp)}
	})}, err
}

func (c *rpcClient) update(ctx context.Context, cp tenure.Checkpoint) error {
	c.previousMu.Lock()
	lost := c.previous[partition{cp.Group, cp.PartitionID}].lost
	c.previousMu.Unlock()
	if lost {
		return ownershipLost.failf("%v: the client owned partition %q in its previous session and must claim it again",
			tenure.ErrOwnershipLost, cp.PartitionID)
	}

	return c.processorStore.UpdateCheckpoint(ctx, cp)
}

// withLease waits for a trusted lease and then makes a call. If the lease cannot be trusted in time, it returns a
// leaseLost failure, because the client's partitions may have other owners by then.
func withLease[T any](ctx context.Context, c *rpcClient, call func() (T, error)) (result T, err error) {
	lost := func(reason error) error {
		return leaseLost.failf("the lease was lost, and the partitions may have other owners: %v", reason)
	}

	waiting, cancel := context.WithTimeout(ctx, leaseTimeout)
	defer cancel()

	_, err = c.keeper.Term(waiting)
	if err != nil && ctx.Err() == nil {
		return result, lost(err)
	}

	result, err = call()
	if reason := c.keeper.Err(); err != nil && reason != nil && ctx.Err() != nil {
		return result, lost(reason)
	}

	return result, err
}

func (c *rpcClient) partition(o ownership) partition {
	return partition{c.group(o.group), o.PartitionID}
}

// group returns the group with its names folded, as in etcd's keys.
func (c *rpcClient) group(names group) tenure.Group {
	return record.FoldGroup(tenure.Group{
		Namespace: cmp.Or(c.namespace, names.Namespace),
		Stream:    names.EventHub,
		Name:      names.ConsumerGroup,
	})
}

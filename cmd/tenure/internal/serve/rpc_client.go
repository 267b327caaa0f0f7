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
	process   *clientProcess
	namespace string // if set, replaces the namespace in all names

	mu       sync.Mutex
	previous map[partition]previousOwnership // guarded by mu
}

// previousOwnership is a partition that the client owned in its previous session, until the client claims it again.
type previousOwnership struct {
	state resumeState

	// In resumeReclaimed: the etag that the SDK remembers, and that of the record which has replaced it.
	oldETag, newETag string
}

// resumeState is what has become of an ownership of the previous session. The SDK does not notice that its store has
// reconnected, so its reader is still open, and it still has the old etag.
//
//	resumeNone ──resume starts──▶ resumeLost ──resume wins the claim──▶ resumeReclaimed
//	     ▲                            │                                       │
//	     └────────────────────────────┴───────── the SDK wins a claim ────────┘
type resumeState int

const (
	// resumeNone is the state of partitions that are not in [rpcClient].previous. The store alone decides.
	resumeNone resumeState = iota

	// resumeLost means that the partition has not been reclaimed. Its checkpoints are rejected.
	resumeLost

	// resumeReclaimed means that the client owns the partition again. A claim with oldETag is sent with newETag.
	resumeReclaimed
)

// currentETag returns the etag to send to the store if the SDK claims with etag.
func (p previousOwnership) currentETag(etag string) string {
	switch p.state {
	case resumeReclaimed:
		// If the SDK has not listed the ownerships since the client reconnected, it renews with the etag of the previous
		// session, and would lose a partition that it owns.
		if p.oldETag != "" && p.oldETag == etag {
			return p.newETag
		}
	case resumeNone, resumeLost:
	}

	return etag
}

func (s *Server) openRPCClient(ctx context.Context, hello *helloParams) (*rpcClient, error) {
	process, err := s.openProcess(ctx, hello.Client, etcdstore.ProcessorOptions{
		NeedsOffset:     hello.NeedsOffset,
		PreviousSession: hello.PreviousSession,
		ExpireSkipped:   true,
	})
	if err != nil {
		return nil, err
	}

	return &rpcClient{
		process:   process,
		namespace: hello.Namespace,
		previous:  make(map[partition]previousOwnership),
	}, nil
}

// resume reclaims the ownerships of the client's previous session that are still its own or unowned, and returns them.
func (c *rpcClient) resume(ctx context.Context, previous ownerships) (ownerships, error) {
	claims := ownerships{callTimeout: previous.callTimeout}
	etags := make(map[partition]string, len(previous.Ownerships))

	// Each partition counts as lost until its claim is won. If the claim fails, a reader of the previous session must not
	// overwrite what another owner has written since.
	c.mu.Lock()
	for _, o := range previous.Ownerships {
		at := c.partition(o)

		// The client may list a partition twice, under names that differ only in case.
		if _, isDuplicate := etags[at]; isDuplicate {
			continue
		}

		etags[at] = o.ETag
		c.previous[at] = previousOwnership{state: resumeLost}
		c.process.processorStore.Resume(at.ownership(o.OwnerID, o.ETag))

		// Without these, the client had already lost or released the partition, and only its reader may be left.
		if o.OwnerID != "" && o.ETag != "" {
			claims.Ownerships = append(claims.Ownerships, o)
		}
	}

	c.mu.Unlock()

	won, err := c.claim(ctx, claims)

	c.mu.Lock()
	defer c.mu.Unlock()

	for _, o := range won.Ownerships {
		at := c.partition(o)
		c.previous[at] = previousOwnership{state: resumeReclaimed, oldETag: etags[at], newETag: o.ETag}
	}

	return won, err
}

// claim claims partitions. It returns the successful claims, with the names as the request spelled them.
func (c *rpcClient) claim(ctx context.Context, requested ownerships) (ownerships, error) {
	claims := make([]tenure.Ownership, len(requested.Ownerships))
	names := make(map[partition]ownership, len(claims))

	c.mu.Lock()
	for i, o := range requested.Ownerships {
		at := c.partition(o)
		claims[i] = at.ownership(o.OwnerID, c.previous[at].currentETag(o.ETag))
		names[at] = o
	}

	c.mu.Unlock()

	won, err := withLease(ctx, c, func() ([]tenure.Ownership, error) {
		return c.process.processorStore.ClaimOwnership(ctx, claims)
	})

	c.mu.Lock()
	defer c.mu.Unlock()

	result := make([]ownership, len(won))
	for i, o := range won {
		at := partition{group: o.Group, id: o.PartitionID}
		result[i] = names[at]
		result[i].ETag = o.ETag
		result[i].AgeMS = 0

		// Back to resumeNone: the caller gets the current etag.
		delete(c.previous, at)
	}

	return ownerships{Ownerships: result}, err
}

// list returns a group's ownerships with their ages.
func (c *rpcClient) list(ctx context.Context, of listParams) (ownerships, error) {
	l, err := withLease(ctx, c, func() (*listing, error) { return c.process.listOwnership(ctx, c.group(of.group)) })
	if err != nil {
		return ownerships{}, err
	}

	l.expireExcess()

	return ownerships{Ownerships: lists.Map(l.sorted(), func(o *tenure.Ownership) ownership {
		return ownership{
			group:       of.group,
			PartitionID: o.PartitionID,
			OwnerID:     o.OwnerID,
			ETag:        o.ETag,
			AgeMS:       l.at.Sub(o.LastModifiedTime).Milliseconds(),
		}
	})}, nil
}

func (c *rpcClient) listCheckpoints(ctx context.Context, of listParams) (checkpoints, error) {
	listed, err := c.process.processorStore.ListCheckpoints(ctx, c.group(of.group))

	return checkpoints{Checkpoints: lists.Map(listed, func(cp tenure.Checkpoint) checkpoint {
		return checkpoint{
			group:          of.group,
			PartitionID:    cp.PartitionID,
			SequenceNumber: (*number)(record.NullableNumber(cp.Position)),
			Offset:         record.NullableOffset(cp),
		}
	})}, err
}

func (c *rpcClient) update(ctx context.Context, cp tenure.Checkpoint) error {
	c.mu.Lock()
	state := c.previous[partition{group: cp.Group, id: cp.PartitionID}].state
	c.mu.Unlock()

	if state == resumeLost {
		return ownershipLost.failf("%v: the client owned partition %q in its previous session and must claim it again",
			tenure.ErrOwnershipLost, cp.PartitionID)
	}

	return c.process.processorStore.UpdateCheckpoint(ctx, cp)
}

// withLease waits for a trusted lease and then makes a call. If the lease cannot be trusted in time, it returns a
// leaseLost failure, because the client's partitions may have other owners by then.
func withLease[T any](ctx context.Context, c *rpcClient, call func() (T, error)) (result T, err error) {
	lost := func(reason error) error {
		return leaseLost.failf("the lease was lost, and the partitions may have other owners: %v", reason)
	}

	waiting, cancel := context.WithTimeout(ctx, leaseTimeout)
	defer cancel()

	_, err = c.process.keeper.Term(waiting)
	if err != nil && ctx.Err() == nil {
		return result, lost(err)
	}

	result, err = call()

	// If trust ends during the call, the store waits for a new lease until the call times out. The client must be able to
	// tell that from other errors, after which the Python SDK keeps reading its partitions.
	reason := c.process.keeper.Err()
	hasTimedOut := err != nil && ctx.Err() != nil
	if hasTimedOut && reason != nil {
		return result, lost(reason)
	}

	return result, err
}

func (c *rpcClient) partition(o ownership) partition {
	return partition{group: c.group(o.group), id: o.PartitionID}
}

// group returns the group with its names folded, as in etcd's keys.
func (c *rpcClient) group(names group) tenure.Group {
	return record.FoldGroup(tenure.Group{
		Namespace: cmp.Or(c.namespace, names.Namespace),
		Stream:    names.EventHub,
		Name:      names.ConsumerGroup,
	})
}

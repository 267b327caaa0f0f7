package lease

import (
	"fmt"
	"maps"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
)

// cluster tracks the cluster's identity and progress from response headers.
type cluster struct {
	mu       sync.Mutex
	id       uint64
	revision int64  // highest received
	raftTerm uint64 // from the latest linearizable response

	// raftTerms maps the IDs of etcd nodes to the highest Raft term received from each.
	raftTerms map[uint64]uint64
}

// observe records the header of a response. minRevision is the highest revision received before the request was sent. A
// linearizable response cannot have a lower one, unless the cluster was restored from an older state. observe returns
// [ErrClusterChanged] in that case, after a restore that has bumped the revision, or if the response comes
// from another cluster.
func (c *cluster) observe(header *pb.ResponseHeader, linearizable bool, minRevision int64) error {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.id != 0 && header.GetClusterId() != c.id {
		return fmt.Errorf("%w: cluster ID is %x, expected %x", ErrClusterChanged, header.GetClusterId(), c.id)
	}

	// The comparison is not with c.revision: responses to concurrent requests can arrive in any order, and the older one
	// would look like a restore.
	if linearizable && header.GetRevision() < minRevision {
		return fmt.Errorf("%w: revision is %d, expected at least %d", ErrClusterChanged, header.GetRevision(), minRevision)
	}

	// If etcd is restored quickly, and the snapshot has our lease, nothing else shows that our keys are older now.
	if c.revision > 0 && header.GetRevision()-c.revision > etcdrpc.RestoreJump {
		return fmt.Errorf("%w: revision has jumped from %d to %d", ErrClusterChanged, c.revision, header.GetRevision())
	}

	c.id = header.GetClusterId()
	c.revision = max(c.revision, header.GetRevision())
	if linearizable {
		c.raftTerm = max(c.raftTerm, header.GetRaftTerm())
	}

	if c.raftTerms == nil {
		c.raftTerms = make(map[uint64]uint64)
	}

	c.raftTerms[header.GetMemberId()] = max(c.raftTerms[header.GetMemberId()], header.GetRaftTerm())

	return nil
}

// forget resets the state after the keeper was granted a lease by another cluster.
func (c *cluster) forget() {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.id = 0
	c.revision = 0
	c.raftTerm = 0
	c.raftTerms = nil
}

// forgetRaftTerm resets the Raft term, because a restored cluster can have a lower one despite having the same ID.
func (c *cluster) forgetRaftTerm() {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.raftTerm = 0
}

// latest returns the highest revision received and the Raft term of the latest linearizable response.
func (c *cluster) latest() (revision int64, raftTerm uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()

	return c.revision, c.raftTerm
}

// nodeRaftTerms returns the highest Raft term received from each etcd node, by ID.
func (c *cluster) nodeRaftTerms() map[uint64]uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()

	return maps.Clone(c.raftTerms)
}

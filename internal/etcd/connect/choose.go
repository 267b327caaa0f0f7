package connect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
)

const (
	// majorityWait is how long a start waits for most endpoints to agree, once one has responded.
	majorityWait = 250 * time.Millisecond

	// smallClusterWait is the time between looks at a cluster that is too small for the endpoints.
	smallClusterWait = time.Second
)

// splitRunbook tells an operator what to do about a second cluster.
const splitRunbook = "docs/runbooks/etcd-two-clusters.md"

// chooseCluster returns a status from the cluster that most endpoints lead to. It does not wait for the remaining
// endpoints, which would delay every start while one node is down.
//
// Without a majority, it settles for the largest cluster that has responded, unless that is too small to be the one
// that the endpoints were listed for. If one of three nodes has lost its data and formed its own cluster, and the other
// two hang, we wait for them.
func (c *Connection) chooseCluster(ctx context.Context) (endpointStatus, error) {
	requesting, stop := context.WithCancel(ctx)
	results := c.requestStatus(requesting, c.settings.Endpoints)
	defer func() {
		stop()

		// Wait for the other requests, so that none outlives this call.
		for range results {
		}
	}()

	var (
		pending   = results // nil once every endpoint has a result
		responses = make(map[uint64][]endpointStatus)
		failures  []error
		nextLook  <-chan time.Time
	)

	for looks := 0; pending != nil || nextLook != nil; {
		select {
		case result, isOpen := <-pending:
			switch {
			case !isOpen:
				pending = nil
			case result.err != nil:
				failures = append(failures, result.err)
			default:
				id := result.status.Header.GetClusterId()
				responses[id] = append(responses[id], result)
				if 2*len(responses[id]) > len(c.settings.Endpoints) {
					return result, nil
				}

				nextLook = time.After(majorityWait)
			}

		case <-nextLook:
			// An operator may have restored a snapshot to just one of the addresses. A node that has started from its own
			// backup can have a high revision too, so the others get more time in that case.
			looks++
			largest := c.largestCluster(ctx, responses)
			isRestored := looks > 1 && largest.status.Header.GetRevision() > etcdrpc.RestoreJump
			if isRestored || c.isLargeEnough(largest) {
				return largest.endpointStatus, nil
			}

			// If all other endpoints have failed, the caller tries them again.
			nextLook = time.After(smallClusterWait)
			if pending == nil && (looks > 1 || ctx.Err() != nil) {
				nextLook = nil
				failures = append(failures, fmt.Errorf("too few endpoints confirm the cluster at %s", largest.endpoint))
			}

		case <-ctx.Done():
			return endpointStatus{}, errors.Join(append(failures, ctx.Err())...)
		}
	}

	return endpointStatus{}, errors.Join(failures...)
}

// candidate is a cluster that has responded to a start.
type candidate struct {
	endpointStatus

	nodes int // 0 if they could not be listed
}

// largestCluster returns the cluster with the most nodes, or else with the highest revision. responses has the statuses
// of at least one cluster, by its ID.
func (c *Connection) largestCluster(ctx context.Context, responses map[uint64][]endpointStatus) candidate {
	candidates := make([]candidate, 0, len(responses))
	for _, statuses := range responses {
		first := statuses[0]
		candidates = append(candidates, candidate{endpointStatus: first, nodes: c.countNodes(ctx, first.endpoint)})
	}

	return slices.MaxFunc(candidates, func(a, b candidate) int {
		byRevision := cmp.Compare(a.status.Header.GetRevision(), b.status.Header.GetRevision())
		return cmp.Or(cmp.Compare(a.nodes, b.nodes), byRevision)
	})
}

// countNodes returns the size of the cluster at an endpoint, or 0 if the request fails.
func (c *Connection) countNodes(ctx context.Context, endpoint string) int {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	conn, err := c.Client.Dial(endpoint)
	if err != nil {
		return 0
	}
	defer conn.Close() //nolint:errcheck // It was opened only to probe the server.

	listed, err := pb.NewClusterClient(conn).MemberList(ctx, &pb.MemberListRequest{}, grpc.WaitForReady(true))
	if err != nil || listed.GetHeader().GetClusterId() != 0 {
		return len(listed.GetMembers())
	}

	// A gRPC proxy lists only itself, without a cluster ID. But it sends consecutive requests to different nodes, and each
	// names itself and its leader.
	nodes := make(map[uint64]bool)
	for range c.settings.Endpoints {
		if status, err := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{}); err == nil {
			nodes[status.GetHeader().GetMemberId()] = true
			nodes[status.GetLeader()] = true
		}
	}

	delete(nodes, 0) // A node without a leader reports that ID.
	return len(nodes)
}

// isLargeEnough reports whether a cluster has a node for at least every other endpoint. If not, it notes the reason for
// [Connection.probe].
func (c *Connection) isLargeEnough(cluster candidate) bool {
	endpoints := len(c.settings.Endpoints)
	if 2*max(cluster.nodes, 1) >= endpoints {
		return true
	}

	if cluster.nodes > 0 {
		c.tooSmall.Store(cluster.endpoint, fmt.Sprintf(
			"%s may have lost its data and formed another cluster, which has ID %x and only %d of %d nodes "+
				"(if it is the right one, list only its endpoints; otherwise see %s)",
			cluster.endpoint, cluster.status.Header.GetClusterId(), cluster.nodes, endpoints, splitRunbook))
	}

	return false
}

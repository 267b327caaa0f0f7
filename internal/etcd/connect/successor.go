package connect

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
)

// oursResponds reports whether our cluster responds, given the headers of a probe.
func (m *monitor) oursResponds(ctx context.Context, headers map[string]*pb.ResponseHeader) bool {
	ours, _ := m.conn.pin.get()
	if len(headers) == 0 || hasCluster(headers, ours) {
		return len(headers) > 0
	}

	// A probe has its own connection. Behind one address for all nodes, the client's may still lead to our cluster.
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	nodes := pb.NewMaintenanceClient(m.conn.Client.ActiveConnection())
	status, err := nodes.Status(ctx, &pb.StatusRequest{}, grpc.WaitForReady(true))

	return err == nil && status.GetHeader().GetClusterId() == ours
}

func hasCluster(headers map[string]*pb.ResponseHeader, id uint64) bool {
	isFromCluster := func(header *pb.ResponseHeader) bool { return header.GetClusterId() == id }
	return slices.ContainsFunc(slices.Collect(maps.Values(headers)), isFromCluster)
}

// followSuccessor moves the pin to a cluster that has replaced ours, and reports whether it has found one. Call it only
// while ours does not respond.
//
// That silence may be an outage, so it takes proof. Either the revision has jumped, as the documented restore makes it.
// Or the other cluster has the addresses of all our nodes, so that none can have kept its data. Records prove nothing:
// a node that starts from its own backup has them too.
func (m *monitor) followSuccessor(headers map[string]*pb.ResponseHeader) bool {
	// An advertised address that the client has never used may be localhost, where any etcd can be running.
	for _, endpoint := range slices.Concat(m.conn.settings.Endpoints, m.conn.Client.Endpoints()) {
		header, responds := headers[endpoint]
		if !responds {
			continue
		}

		var reason string
		switch {
		case m.isRestored(header):
			reason = "it was restored from a snapshot"
		case m.hadOnlyNodeAt(endpoint):
			reason = "it has taken the address of the only node"
		case m.hasReplacedEachNode(header.GetClusterId(), headers):
			reason = "it has taken the address of each node"
		default:
			continue
		}

		m.conn.log.Warn("another etcd cluster has replaced ours, following it",
			clusterField(header.GetClusterId()), zap.String("reason", reason))

		m.conn.pin.set(m.conn.Client.ActiveConnection(), header)
		m.voters = nil
		clear(m.nodeAt)

		return true
	}

	return false
}

// isRestored reports whether the revision of another cluster shows that it was restored from a snapshot of ours.
func (m *monitor) isRestored(header *pb.ResponseHeader) bool {
	_, latest := m.conn.pin.get()

	// If an operator restores a backup to one node while the others run, its revision jumps too. But a cluster that has
	// responded together with ours is not its successor, unless it has been restored since.
	for _, rival := range m.rivalAt {
		if rival.GetClusterId() == header.GetClusterId() {
			latest = max(latest, rival.GetRevision())
		}
	}

	return header.GetRevision()-latest > etcdrpc.RestoreJump
}

// hadOnlyNodeAt reports whether our cluster had a single node, which has responded at an endpoint.
func (m *monitor) hadOnlyNodeAt(endpoint string) bool {
	node, isKnown := m.nodeAt[endpoint]

	// There is no listing behind a gRPC proxy, or if ours was replaced again right after we had followed it. But if
	// each listing has failed, as during an election, ours may have nodes that we have never seen.
	if len(m.voters) == 0 {
		return isKnown && m.wasListed && !m.conn.pin.hasSeenSeveralNodes()
	}

	return slices.Equal(m.voters, []uint64{node})
}

// hasReplacedEachNode reports whether a different node of another cluster responds at the address of each of ours.
//
// Behind one address for all nodes, that is never true, because an address stands for the one node that has last
// responded there. If several addresses each lead to all nodes, a stray node may respond at all of them, but it is
// only one.
func (m *monitor) hasReplacedEachNode(cluster uint64, headers map[string]*pb.ResponseHeader) bool {
	successors := make(map[uint64]uint64) // by the ID of our node

	for _, endpoint := range slices.Sorted(maps.Keys(m.nodeAt)) {
		node := m.nodeAt[endpoint]
		if header := headers[endpoint]; header.GetClusterId() == cluster && slices.Contains(m.voters, node) {
			successors[node] = header.GetMemberId()
		}
	}

	different := slices.Compact(slices.Sorted(maps.Values(successors)))

	return len(m.voters) > 0 && len(different) == len(m.voters)
}

// reportOthers logs the endpoints that lead to other clusters, whenever that changes. It omits advertised addresses
// that the client does not use, because the operator has not chosen them.
func (m *monitor) reportOthers(headers map[string]*pb.ResponseHeader, oursResponds bool) {
	ours, _ := m.conn.pin.get()
	chosen := slices.Concat(m.conn.settings.Endpoints, m.conn.Client.Endpoints())

	var others []string
	for _, endpoint := range slices.Sorted(maps.Keys(headers)) {
		if id := headers[endpoint].GetClusterId(); id != ours && slices.Contains(chosen, endpoint) {
			others = append(others, fmt.Sprintf("%x at %s", id, endpoint))
		}
	}

	m.foreignEndpoints.Store(int64(len(others)))
	m.isStranded.Store(len(others) > 0 && !oursResponds)

	report := fmt.Sprint(others, oursResponds)
	isNew := len(others) > 0 && report != m.reported
	m.reported = report

	log := m.conn.log.With(clusterField(ours), zap.Strings("other_clusters", others))
	switch {
	case isNew && oursResponds:
		log.Error("etcd endpoints lead to another cluster, continuing with ours", zap.String("remedy", "see "+splitRunbook))
	case isNew:
		log.Error("only another etcd cluster responds, waiting for ours", zap.String("remedy",
			"bring ours back; if it is lost, save the positions in this log before any restart: see "+splitRunbook))
	}
}

func clusterField(id uint64) zap.Field { return zap.String("etcd_cluster", strconv.FormatUint(id, 16)) }

package connect

import (
	"context"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc/connectivity"
)

const (
	checkInterval    = 10 * time.Second // between checks of a working connection
	recheckInterval  = time.Second      // between checks of a lost connection
	endpointInterval = 5 * time.Minute  // between checks of the configured endpoints
)

// authOperation names the connection in [Settings].AuthFailures.
const authOperation = "the connection to etcd"

// monitor keeps the client's endpoints in sync with the etcd cluster's nodes, and detects auth failures.
//
// If an operator replaces all nodes one by one, a client that knows only the original addresses stops working. But the
// addresses that the nodes advertise cannot simply replace them: they may belong to another network, or be localhost,
// where a different etcd may be running. So the client uses the configured endpoints, except those that now belong to
// another cluster, or whose node was removed. While any of them is unusable, it also uses the advertised addresses at
// which the same cluster has responded.
type monitor struct {
	conn *Connection

	clusterID  uint64    // 0 behind a gRPC proxy, which does not list nodes
	advertised []string  // the nodes' client URLs, sorted
	probedAt   time.Time // when the endpoints were last checked

	voters []uint64          // the IDs of the nodes that are not learners, sorted
	nodeAt map[string]uint64 // the ID of the node that has last responded at each endpoint
}

// run checks for auth failures and updates the endpoints until ctx is canceled.
func (m *monitor) run(ctx context.Context) {
	isLost := false
	for ctx.Err() == nil {
		m.conn.checkCertificate(time.Now())

		// The nodes are listed only if nothing else calls for a probe. Without a connection, that would just time out.
		mustProbe := isLost || time.Since(m.probedAt) > endpointInterval
		if mustProbe || m.listNodes(ctx) {
			m.chooseEndpoints(ctx)
		}

		m.checkAuth(ctx)

		// While the connection is not ready, WaitForStateChange returns immediately, and the loop would spin.
		if isLost {
			pause(ctx, recheckInterval)
		}

		waiting, cancel := context.WithTimeout(ctx, checkInterval)
		isLost = m.conn.Client.ActiveConnection().WaitForStateChange(waiting, connectivity.Ready)
		cancel()
	}
}

// checkAuth checks whether etcd rejects this process, and reports the result to [Settings].AuthFailures.
func (m *monitor) checkAuth(ctx context.Context) {
	bounded, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	err := m.conn.read(bounded)
	if err == nil {
		m.conn.settings.AuthFailures.Accepted(authOperation)
		return
	}

	// If etcd rejects our certificate, the read merely times out, as it does in an outage. diagnose tells them apart.
	_, rejected := m.conn.diagnose(ctx, err, m.conn.Client.Endpoints())
	if rejected != nil && ctx.Err() == nil {
		m.conn.settings.AuthFailures.Rejected(authOperation, rejected)
		m.conn.log.Warn("etcd refuses this process (will retry)", zap.Error(rejected))
	}
}

// listNodes refreshes the list of etcd nodes and reports whether it has changed.
func (m *monitor) listNodes(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	// A gRPC proxy lists only itself, without a cluster ID.
	listed, err := m.conn.Client.MemberList(ctx)
	if err != nil || listed.Header.GetClusterId() == 0 {
		return false
	}

	// If an endpoint now belongs to another cluster, the response may come from there. Its nodes must not replace ours,
	// and chooseEndpoints must find that endpoint.
	if id := listed.Header.GetClusterId(); m.clusterID == 0 {
		m.clusterID = id
	} else if id != m.clusterID {
		return true
	}

	var advertised []string
	var voters []uint64
	for _, node := range listed.Members {
		advertised = append(advertised, node.GetClientURLs()...)
		if !node.GetIsLearner() {
			voters = append(voters, node.GetID())
		}
	}

	slices.Sort(advertised)
	slices.Sort(voters)

	// A learner's address becomes usable when it is promoted.
	hasChanged := !slices.Equal(advertised, m.advertised) || !slices.Equal(voters, m.voters)
	m.advertised = advertised
	m.voters = voters

	return hasChanged
}

// chooseEndpoints probes all endpoints and selects the client's. It changes nothing if none responds.
func (m *monitor) chooseEndpoints(ctx context.Context) {
	m.probedAt = time.Now()

	bounded, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	configured := m.conn.settings.Endpoints
	clusters := make(map[string]uint64) // the cluster ID of each endpoint that responds
	var failures []error
	for result := range m.conn.requestStatus(bounded, slices.Concat(configured, m.advertised)) {
		if result.err == nil {
			clusters[result.endpoint] = result.status.Header.GetClusterId()
			m.nodeAt[result.endpoint] = result.status.Header.GetMemberId()
		} else if slices.Contains(configured, result.endpoint) {
			failures = append(failures, result.err)
		}
	}

	if ctx.Err() != nil || len(clusters) == 0 {
		return
	}

	if len(failures) > 0 {
		m.conn.log.Warn("some etcd endpoints cannot be used, continuing with the others", zap.Errors("errors", failures),
			zap.Strings("advertised", m.advertised))
	}

	// If only other clusters respond, ours was replaced, as by a restore. Excluding them could leave the client without
	// endpoints. So we start over with the configured ones, and the next listing sets the cluster ID.
	if !slices.Contains(slices.Collect(maps.Values(clusters)), m.clusterID) {
		m.clusterID = 0
		clear(m.nodeAt)

		// If the process has outlived the configured endpoints, it has only those that it has discovered.
		responds := func(endpoint string) bool { return clusters[endpoint] != 0 }
		if !slices.ContainsFunc(configured, responds) && slices.ContainsFunc(m.conn.Client.Endpoints(), responds) {
			m.listNodes(ctx)
			return
		}

		m.advertised = nil
		clear(clusters)
	}

	inUse := m.usableEndpoints(clusters, m.conn.Client.Endpoints())
	if !slices.Equal(inUse, m.conn.Client.Endpoints()) {
		m.conn.log.Info("etcd endpoints changed", zap.Strings("in_use", inUse))
		m.conn.Client.SetEndpoints(inUse...)
	}
}

// usableEndpoints returns the endpoints that the client should use, given the cluster ID of each one that responds.
func (m *monitor) usableEndpoints(clusters map[string]uint64, inUse []string) []string {
	configured := m.conn.settings.Endpoints

	// A node that we have not reached yet may have taken a removed one's place, behind a Service that does not route yet.
	reached := slices.Collect(maps.Values(m.nodeAt))
	hasReachedAll := !slices.ContainsFunc(m.voters, func(node uint64) bool { return !slices.Contains(reached, node) })

	// A configured endpoint that is down stays in use, because it may come back. But if its node was removed, another
	// service may get the address. It would receive our requests, and its TLS errors would count as etcd's rejections.
	usable := slices.DeleteFunc(slices.Clone(configured), func(endpoint string) bool {
		if id, responds := clusters[endpoint]; responds {
			return id != m.clusterID
		}

		node, isKnown := m.nodeAt[endpoint]
		wasRemoved := isKnown && !slices.Contains(m.voters, node)

		return wasRemoved && hasReachedAll
	})

	isDownOrForeign := func(endpoint string) bool { return clusters[endpoint] != m.clusterID }
	if !slices.ContainsFunc(configured, isDownOrForeign) {
		return usable
	}

	for _, address := range m.advertised {
		// If we dropped nodes that are restarting, we could be left with one until the next probe, and that one could hang.
		id, responds := clusters[address]
		isUsable := id == m.clusterID || (!responds && slices.Contains(inUse, address))

		if isUsable && !slices.Contains(configured, address) {
			usable = append(usable, address)
		}
	}

	return usable
}

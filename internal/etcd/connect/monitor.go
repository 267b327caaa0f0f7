package connect

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc/connectivity"

	"github.com/tenure-go/tenure/internal/background"
	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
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

	advertised  []string  // the nodes' client URLs, sorted
	wasListed   bool      // etcd or a proxy has responded to a listing of the nodes
	probedAt    time.Time // when the endpoints were last checked
	probeFailed bool      // none has responded then

	voters []uint64          // the IDs of the nodes that are not learners, sorted; none behind a gRPC proxy
	nodeAt map[string]uint64 // the ID of our cluster's node that has last responded at each endpoint

	// rivalAt has the header with which another cluster has last responded at an endpoint while ours was responding too.
	rivalAt map[string]*pb.ResponseHeader

	reported         string       // what was last logged about other clusters
	foreignEndpoints atomic.Int64 // see [ForeignEndpoints]
	isStranded       atomic.Bool  // see [etcdrpc.Pinned]
}

func newMonitor(conn *Connection) *monitor {
	return &monitor{
		conn:    conn,
		nodeAt:  map[string]uint64{conn.chosen.endpoint: conn.chosen.status.Header.GetMemberId()},
		rivalAt: make(map[string]*pb.ResponseHeader),
	}
}

// run checks for auth failures and updates the endpoints until ctx is canceled.
func (m *monitor) run(ctx context.Context) {
	isLost := false
	for ctx.Err() == nil {
		isLost = m.check(ctx, isLost)
	}
}

// check is one round of run, including the wait for the next. It reports whether the client has lost its connection, or
// has refused a response. wasLost is the result of the previous round.
func (m *monitor) check(ctx context.Context, wasLost bool) (isLost bool) {
	m.conn.checkCertificate(time.Now())

	// After a refusal, the client would repeat our requests until they time out, and that would delay the next probe.
	round, cancel := m.conn.pin.untilRefusal(ctx)
	defer cancel()

	// This covers the whole round, because the client may lose its connection and get another during a probe.
	whileConnected, disconnected := context.WithCancel(round)
	defer background.Start(whileConnected, func(ctx context.Context) {
		defer disconnected()
		m.conn.Client.ActiveConnection().WaitForStateChange(ctx, connectivity.Ready)
	})()

	// The probe comes first. If only the client's endpoint is gone, waiting for a token from there would delay the switch
	// to the other nodes.
	if m.probeFailed {
		m.renewToken(round)
	}

	// The nodes are listed only if nothing else calls for a probe. Without a connection, that would just time out.
	mustProbe := wasLost || m.probeFailed || time.Since(m.probedAt) > endpointInterval
	if mustProbe || m.listNodes(round) || m.awaitsRepair() {
		m.chooseEndpoints(ctx)
	}

	m.checkAuth(round)

	// While the connection is not ready, the wait below returns immediately, and the loop would spin.
	if wasLost {
		background.Pause(ctx, recheckInterval)
	}

	return !background.Pause(whileConnected, checkInterval)
}

// awaitsRepair reports whether another cluster responds, or its node may be about to return as a new one of ours. The
// listing changes before that node serves requests, so the probe that follows can come too early.
func (m *monitor) awaitsRepair() bool {
	wasForeign := func(endpoint string) bool { return m.rivalAt[endpoint] != nil }
	mayReturn := slices.ContainsFunc(m.conn.settings.Endpoints, wasForeign) && !m.hasReachedAll()

	return m.foreignEndpoints.Load() > 0 || mayReturn
}

// hasReachedAll reports whether each voting node has responded at some endpoint.
func (m *monitor) hasReachedAll() bool {
	reached := slices.Collect(maps.Values(m.nodeAt))
	return !slices.ContainsFunc(m.voters, func(node uint64) bool { return !slices.Contains(reached, node) })
}

// renewToken makes a client with a password authenticate, in case a restored cluster holds our requests. The next round
// tries again after a failure.
func (m *monitor) renewToken(ctx context.Context) {
	if m.conn.settings.User == "" {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	etcdrpc.RenewToken(ctx, m.conn.Client)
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

	listed, err := m.conn.Client.MemberList(ctx)
	m.wasListed = m.wasListed || err == nil || errors.Is(err, rpctypes.ErrPermissionDenied)

	// A gRPC proxy lists only itself, without a cluster ID.
	if err != nil || listed.Header.GetClusterId() == 0 {
		return false
	}

	var advertised []string
	var voters []uint64
	for _, node := range listed.Members {
		advertised = append(advertised, node.GetClientURLs()...)
		if !node.GetIsLearner() {
			voters = append(voters, node.GetID())
		}
	}

	if m.conn.settings.exposesCredentials() {
		advertised = slices.DeleteFunc(advertised, meansOwnMachine)
	}

	slices.Sort(advertised)
	slices.Sort(voters)

	// A learner's address becomes usable when it is promoted.
	hasChanged := !slices.Equal(advertised, m.advertised) || !slices.Equal(voters, m.voters)
	m.advertised = advertised
	m.voters = voters

	return hasChanged
}

// chooseEndpoints probes all endpoints and selects the client's. It drops none unless our cluster or its successor
// responds.
func (m *monitor) chooseEndpoints(ctx context.Context) {
	headers := m.probeEndpoints(ctx)
	if ctx.Err() != nil {
		return
	}

	oursResponds := m.oursResponds(ctx, headers)
	hasMoved := !oursResponds && m.followSuccessor(headers)
	if ctx.Err() != nil {
		return
	}

	m.reportOthers(headers, oursResponds || hasMoved)
	m.probeFailed = len(headers) == 0
	if m.probeFailed {
		m.retryRivals()
	}

	if !oursResponds && !hasMoved {
		return
	}

	ours, _ := m.conn.pin.get()
	for endpoint, header := range headers {
		if header.GetClusterId() == ours {
			m.nodeAt[endpoint] = header.GetMemberId()
			delete(m.rivalAt, endpoint)
		} else {
			m.rivalAt[endpoint] = header
		}
	}

	// If one address stands for all nodes, the probe may have reached another cluster there, although the client has not.
	if usable := m.usableEndpoints(headers, m.conn.Client.Endpoints()); len(usable) > 0 {
		m.use(usable)
	}

	if hasMoved {
		m.listNodes(ctx)
	}
}

// retryRivals uses the configured endpoints again that were dropped for another cluster. If ours is restored at such an
// address, a probe needs a token from there, and the client authenticates only at the endpoints that it uses.
func (m *monitor) retryRivals() {
	inUse := m.conn.Client.Endpoints()
	for _, endpoint := range m.conn.settings.Endpoints {
		if _, wasForeign := m.rivalAt[endpoint]; wasForeign && !slices.Contains(inUse, endpoint) {
			inUse = append(inUse, endpoint)
		}
	}

	m.use(inUse)
}

// use sets the client's endpoints.
func (m *monitor) use(endpoints []string) {
	if !slices.Equal(endpoints, m.conn.Client.Endpoints()) {
		m.conn.log.Info("etcd endpoints changed", zap.Strings("in_use", endpoints))
		m.conn.Client.SetEndpoints(endpoints...)
	}
}

// probeEndpoints returns a header from each configured or advertised endpoint that responds.
func (m *monitor) probeEndpoints(ctx context.Context) map[string]*pb.ResponseHeader {
	m.probedAt = time.Now()

	bounded, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	configured := m.conn.settings.Endpoints
	headers := make(map[string]*pb.ResponseHeader)
	var failures []error
	for result := range m.conn.requestStatus(bounded, slices.Concat(configured, m.advertised)) {
		if result.err == nil {
			headers[result.endpoint] = result.status.Header
		} else if slices.Contains(configured, result.endpoint) {
			failures = append(failures, result.err)
		}
	}

	ours, _ := m.conn.pin.get()
	if len(failures) > 0 && hasCluster(headers, ours) && ctx.Err() == nil {
		m.conn.log.Warn("some etcd endpoints cannot be used, continuing with the others", zap.Errors("errors", failures),
			zap.Strings("advertised", m.advertised))
	}

	return headers
}

// usableEndpoints returns the endpoints that the client should use, given a header from each one that responds.
func (m *monitor) usableEndpoints(headers map[string]*pb.ResponseHeader, inUse []string) []string {
	configured := m.conn.settings.Endpoints
	ours, _ := m.conn.pin.get()

	// A node that we have not reached yet may have taken a removed one's place, behind a Service that does not route yet.
	hasReachedAll := m.hasReachedAll()

	// A configured endpoint that is down stays in use, because it may come back. But if its node was removed, another
	// service may get the address. It would receive our requests, and its TLS errors would count as etcd's rejections.
	usable := slices.DeleteFunc(slices.Clone(configured), func(endpoint string) bool {
		if header, responds := headers[endpoint]; responds {
			return header.GetClusterId() != ours
		}

		// Another cluster's node may only be restarting, or reject our token.
		if _, wasForeign := m.rivalAt[endpoint]; wasForeign {
			return true
		}

		node, isKnown := m.nodeAt[endpoint]
		wasRemoved := isKnown && len(m.voters) > 0 && !slices.Contains(m.voters, node)

		return wasRemoved && hasReachedAll
	})

	isDownOrForeign := func(endpoint string) bool { return headers[endpoint].GetClusterId() != ours }
	if !slices.ContainsFunc(configured, isDownOrForeign) {
		return usable
	}

	for _, address := range m.advertised {
		// If we dropped nodes that are restarting, we could be left with one until the next probe, and that one could hang.
		header, responds := headers[address]
		isUsable := header.GetClusterId() == ours || (!responds && slices.Contains(inUse, address))

		if isUsable && !slices.Contains(configured, address) {
			usable = append(usable, address)
		}
	}

	return usable
}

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

// refusalSubject names the connection in [Settings].AuthFailures.
const refusalSubject = "the connection to etcd"

// nodes keeps the client's endpoints in sync with the etcd cluster's nodes.
//
// The client uses the configured endpoints, except those that now belong to another cluster. While any of them is down,
// it also uses the addresses that the nodes advertise, provided that the same cluster responds there
// (docs/decisions/0038-members-are-asked-who-they-are.md).
type nodes struct {
	*Connection

	clusterID  uint64    // 0 behind a gRPC proxy, which does not list nodes
	advertised []string  // the nodes' client URLs, sorted
	askedAt    time.Time // when the endpoints were last checked
}

// monitor checks for authentication failures and updates the endpoints until ctx is canceled.
func (m *nodes) monitor(ctx context.Context) {
	for isLost := false; ctx.Err() == nil; {
		if isLost || time.Since(m.askedAt) > endpointInterval || m.list(ctx) {
			m.chooseEndpoints(ctx)
		}

		m.checkRefusal(ctx)
		if isLost {
			pause(ctx, recheckInterval)
		}

		waiting, cancel := context.WithTimeout(ctx, checkInterval)
		isLost = m.Client.ActiveConnection().WaitForStateChange(waiting, connectivity.Ready)
		cancel()
	}
}

// checkRefusal checks whether etcd rejects this process, and reports the result to [Settings].AuthFailures.
func (m *nodes) checkRefusal(ctx context.Context) {
	bounded, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	err := m.read(bounded)
	if err == nil {
		m.settings.AuthFailures.Accepted(refusalSubject)
		return
	}

	if _, refused := m.diagnose(ctx, err); refused != nil && ctx.Err() == nil {
		m.settings.AuthFailures.Refused(refusalSubject, refused)
		m.log.Warn("etcd refuses this process (will retry)", zap.Error(refused))
	}
}

// list refreshes the list of etcd nodes and reports whether it has changed.
func (m *nodes) list(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	listed, err := m.Client.MemberList(ctx)
	if err != nil || listed.Header.GetClusterId() == 0 {
		return false
	}

	if id := listed.Header.GetClusterId(); m.clusterID == 0 {
		m.clusterID = id
	} else if id != m.clusterID {
		// At least one endpoint belongs to another cluster.
		return true
	}

	previous := m.advertised
	m.advertised = nil
	for _, member := range listed.Members {
		m.advertised = append(m.advertised, member.GetClientURLs()...)
	}

	slices.Sort(m.advertised)
	return !slices.Equal(m.advertised, previous)
}

// chooseEndpoints probes all endpoints and selects the client's. It changes nothing if none responds.
func (m *nodes) chooseEndpoints(ctx context.Context) {
	m.askedAt = time.Now()
	bounded, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	configured := m.settings.Endpoints
	clusters := make(map[string]uint64) // by endpoint that answers
	var failures []error
	for a := range m.ask(bounded, slices.Concat(configured, m.advertised)) {
		if a.err == nil {
			clusters[a.endpoint] = a.status.Header.GetClusterId()
		} else if slices.Contains(configured, a.endpoint) {
			failures = append(failures, a.err)
		}
	}

	if ctx.Err() != nil || len(clusters) == 0 {
		return
	}

	if len(failures) > 0 {
		m.log.Warn("some etcd endpoints cannot be used, continuing with the others", zap.Errors("errors", failures),
			zap.Strings("advertised", m.advertised))
	}

	// The cluster was replaced.
	if !slices.Contains(slices.Collect(maps.Values(clusters)), m.clusterID) {
		m.clusterID = 0
		m.advertised = nil
		clear(clusters)
	}

	inUse := slices.DeleteFunc(slices.Clone(configured), func(endpoint string) bool {
		id, answers := clusters[endpoint]
		return answers && id != m.clusterID
	})

	if slices.ContainsFunc(configured, func(endpoint string) bool { return clusters[endpoint] != m.clusterID }) {
		inUse = append(inUse, slices.DeleteFunc(slices.Clone(m.advertised), func(address string) bool {
			return clusters[address] != m.clusterID || slices.Contains(configured, address)
		})...)
	}

	if !slices.Equal(inUse, m.Client.Endpoints()) {
		m.log.Info("etcd endpoints changed", zap.Strings("in_use", inUse))
		m.Client.SetEndpoints(inUse...)
	}
}

package connect

import (
	"context"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc/connectivity"

	"github.com/tenure-go/tenure/internal/authfail"
)

const (
	checkInterval    = 10 * time.Second // between two checks of a working connection
	recheckInterval  = time.Second      // between two checks of a lost connection
	endpointInterval = 5 * time.Minute  // between two checks of the configured endpoints
)

// refusalSubject names the connection in the process's log of refusals.
const refusalSubject = "the connection to etcd"

// members keeps the client's endpoints up to date with etcd's members.
//
// The client uses the configured endpoints, except those that now belong to another cluster. While one of them does not
// answer, the client also uses the addresses that the members advertise, if the same cluster answers there
// (docs/decisions/0038-members-are-asked-who-they-are.md).
type members struct {
	*Connection

	clusterID  uint64    // 0 behind a gRPC proxy, which does not list members
	advertised []string  // the members' addresses, sorted
	askedAt    time.Time // when the endpoints were last checked
}

// monitor checks the connection until ctx ends: whether etcd refuses it, and which endpoints to use.
func (m *members) monitor(ctx context.Context) {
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

// checkRefusal checks whether etcd refuses the process, and reports that to the log of refusals.
func (m *members) checkRefusal(ctx context.Context) {
	bounded, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	err := m.read(bounded)
	if err == nil {
		authfail.Of(ctx).Accepted(refusalSubject)
		return
	}
	if _, refused := m.diagnose(ctx, err); refused != nil && ctx.Err() == nil {
		authfail.Of(ctx).Refused(refusalSubject, refused)
		m.log.Warn("etcd refuses this process (will retry)", zap.Error(refused))
	}
}

// list lists etcd's members, and reports whether they have changed.
func (m *members) list(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	listed, err := m.Client.MemberList(ctx)
	if err != nil || listed.Header.GetClusterId() == 0 {
		return false
	}
	if id := listed.Header.GetClusterId(); m.clusterID == 0 {
		m.clusterID = id
	} else if id != m.clusterID {
		return true // At least one endpoint belongs to another cluster.
	}
	previous := m.advertised
	m.advertised = nil
	for _, member := range listed.Members {
		m.advertised = append(m.advertised, member.GetClientURLs()...)
	}
	slices.Sort(m.advertised)
	return !slices.Equal(m.advertised, previous)
}

// chooseEndpoints checks all endpoints and chooses those that the client uses. It changes nothing if none answers.
func (m *members) chooseEndpoints(ctx context.Context) {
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
	if !slices.Contains(slices.Collect(maps.Values(clusters)), m.clusterID) { // The endpoints have another cluster now.
		m.clusterID, m.advertised = 0, nil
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

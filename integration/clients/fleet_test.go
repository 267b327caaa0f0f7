//go:build integration

package clients

import (
	"maps"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/testkit/groupstest"
)

// Prefixes of an ownership's reason, by the owner's language. Members do not name a language.
const (
	claimedByJavaScript = "claimed by JavaScript on "
	claimedByPython     = "claimed by Python (asyncio) on "
)

// shares returns the number of partitions per language, from the reasons of the ownerships.
func (s *hubTest) shares() map[string]int {
	s.t.Helper()
	listed, err := s.store.ListOwnership(s.t.Context(), s.group())
	require.NoError(s.t, err)
	shares := make(map[string]int)
	for _, o := range listed {
		switch {
		case o.OwnerID == "":
		case strings.HasPrefix(o.Reason, claimedByJavaScript):
			shares["javascript"]++
		case strings.HasPrefix(o.Reason, claimedByPython):
			shares["python"]++
		default:
			shares["go"]++
		}
	}
	return shares
}

func (s *hubTest) awaitShares(want map[string]int) {
	s.t.Helper()
	require.Eventually(s.t, func() bool { return maps.Equal(want, s.shares()) }, awaitTimeout, 100*time.Millisecond,
		"the shares become %v", want)
}

// Consumers in three languages share a group. They are killed, paused and stopped, and no event is lost.
func TestClients_ShareGroupAcrossLanguages(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	records, err := groupstest.New(cluster.Client(t), nil, nil)
	require.NoError(t, err)
	s := newHubTest(t, strings.Join(cluster.Endpoints(), ","), records, hubsim.Options{Partitions: 12, AppendRate: 120})

	s.sessionTimeout = 3 * time.Second // for the pause
	member, node, py := s.tenureConsume("go"), s.javascript("node"), s.pythonAsyncio("py")
	s.awaitShares(map[string]int{"go": 4, "javascript": 4, "python": 4})
	for _, c := range []*consumer{node, py} { // Each must then read its partition again.
		s.awaitMessage(c, "that its handler failed", func(m message) bool { return m.Failed != "" })
	}

	node.signal(syscall.SIGKILL)
	s.awaitShares(map[string]int{"go": 6, "python": 6})

	node = s.javascript("node again")
	s.awaitShares(map[string]int{"go": 4, "javascript": 4, "python": 4})
	py.signal(syscall.SIGUSR2) // This pauses it between an event and its checkpoint.
	s.awaitShares(map[string]int{"go": 6, "javascript": 6})
	py.signal(syscall.SIGCONT)
	s.awaitMessage(py, "that its late checkpoint was rejected", func(m message) bool {
		return m.LateCheckpoint == "ownership_lost"
	})

	s.awaitShares(map[string]int{"go": 4, "javascript": 4, "python": 4})
	member.close()
	s.awaitShares(map[string]int{"javascript": 6, "python": 6})
	s.awaitAll()
	node.close()
	py.close()
	events, repeats := s.repeats()
	t.Logf("%d events handled, %d of them again", events, repeats)
}

// Clients recover on their own after their service was killed, and after etcd was unavailable for longer than their
// TTL.
func TestClients_RecoverFromOutages(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	records, err := groupstest.New(cluster.Client(t), nil, nil)
	require.NoError(t, err)
	s := newHubTest(t, strings.Join(cluster.Endpoints(), ","), records, hubsim.Options{Partitions: 4, AppendRate: 40})
	node, py := s.javascript("node"), s.pythonAsyncio("py")
	even := map[string]int{"javascript": 2, "python": 2}
	s.awaitShares(even)

	for _, c := range []*consumer{node, py} {
		c.killService()
	}
	s.awaitAll()
	s.awaitShares(even)

	s.await("py reads a partition", func() bool { return py.readers > 0 })
	s.mu.Lock()
	clear(s.messages) // Only errors from the outage count.
	s.mu.Unlock()
	cluster.Node(0).Stop()
	// The Python client stops its readers when the store lists no ownerships.
	s.await("py has stopped all readers", func() bool { return py.readers == 0 })
	// The JavaScript client stops reading a partition after an error, so there may be only one error.
	s.awaitMessage(node, "that its lease is lost or an outcome is unknown", func(m message) bool {
		return m.Error == "lease_lost" || m.Error == "outcome_unknown"
	})
	cluster.Node(0).Restart()
	s.awaitAll()
	s.awaitShares(even)
	node.close()
	py.close()
	events, repeats := s.repeats()
	t.Logf("%d events handled, %d of them again", events, repeats)
}

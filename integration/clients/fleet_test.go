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

// How the reasons of ownerships begin, by the language of the owner. Those of Tenure's members name no language.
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
func TestLanguagesShareAGroup(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	records, err := groupstest.New(cluster.Client(t), nil, nil)
	require.NoError(t, err)
	s := newHubTest(t, strings.Join(cluster.Endpoints(), ","), records, hubsim.Options{Partitions: 12, AppendRate: 120})

	gopher, node, snake := s.tenureConsume("go"), s.javascript("node"), s.pythonAsyncio("snake")
	s.awaitShares(map[string]int{"go": 4, "javascript": 4, "python": 4})
	for _, c := range []*consumer{node, snake} { // Each must then read its partition again.
		s.awaitMessage(c, "that its handler failed", func(m message) bool { return m.Failed != "" })
	}

	node.signal(syscall.SIGKILL)
	s.awaitShares(map[string]int{"go": 6, "python": 6})

	node = s.javascript("node again")
	s.awaitShares(map[string]int{"go": 4, "javascript": 4, "python": 4})
	snake.signal(syscall.SIGUSR2) // This pauses it between an event and its checkpoint.
	s.awaitShares(map[string]int{"go": 6, "javascript": 6})
	snake.signal(syscall.SIGCONT)
	s.awaitMessage(snake, "that its late checkpoint was rejected", func(m message) bool {
		return m.LateCheckpoint == "ownership_lost"
	})

	s.awaitShares(map[string]int{"go": 4, "javascript": 4, "python": 4})
	gopher.close()
	s.awaitShares(map[string]int{"javascript": 6, "python": 6})
	s.awaitAll()
	node.close()
	snake.close()
	events, repeats := s.repeats()
	t.Logf("%d events handled, %d of them again", events, repeats)
}

// Clients recover without help after their service was killed, and after etcd was unavailable for longer than their
// TTL.
func TestOutages(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	records, err := groupstest.New(cluster.Client(t), nil, nil)
	require.NoError(t, err)
	s := newHubTest(t, strings.Join(cluster.Endpoints(), ","), records, hubsim.Options{Partitions: 4, AppendRate: 40})
	node, snake := s.javascript("node"), s.pythonAsyncio("snake")
	even := map[string]int{"javascript": 2, "python": 2}
	s.awaitShares(even)

	for _, c := range []*consumer{node, snake} {
		c.killService()
	}
	s.awaitAll()
	s.awaitShares(even)

	t.Cleanup(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		t.Logf("partitions that snake has not closed: %v", snake.reads)
	})
	// Only the partitions that it reads now count. The Python client does not report a closed partition if closing its
	// receiver fails, and partitions have moved before.
	s.mu.Lock()
	clear(snake.reads)
	s.mu.Unlock()
	s.await("snake reads its partitions", func() bool { return len(snake.reads) >= even["python"] })
	cluster.Member(0).Stop()
	// The Python client closes its partitions when the store says that it owns none.
	s.await("snake has closed all partitions", func() bool { return len(snake.reads) == 0 })
	// The JavaScript client stops reading a partition after an error, so there may be only one error.
	s.awaitMessage(node, "that its lease is lost or an outcome is unknown", func(m message) bool {
		return m.Error == "lease_lost" || m.Error == "outcome_unknown"
	})
	cluster.Member(0).Restart()
	s.awaitAll()
	s.awaitShares(even)
	node.close()
	snake.close()
	events, repeats := s.repeats()
	t.Logf("%d events handled, %d of them again", events, repeats)
}

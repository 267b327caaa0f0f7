//go:build integration && sdks

package clients

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/testkit/groupstest"
)

const scalePartitions = 32

// Python's client stops stealing at the smallest fair share, so on its own it would stay at 10, 2, 2, and so on. The
// store lists the excess as expired, which the client claims up to the largest fair share.
func TestScaleOut_BalancesPythonConsumers(t *testing.T) {
	s := newScaleTest(t)
	s.pythonAsyncio("first")
	s.awaitEven(1)
	s.joinTogether(11)
	s.awaitEven(12)
	s.hub.Append("", scalePartitions)
	s.awaitAll()
}

// A member and a Python consumer both own far more than their share when others join. Only the Python consumer's excess
// is listed as expired.
func TestScaleOut_NeverListsMemberPartitionsAsExpired(t *testing.T) {
	const member = "member"
	s := newScaleTest(t)
	s.tenureConsume(member)
	s.awaitEven(1)
	s.pythonAsyncio("first")
	owners := s.awaitEven(2)
	s.joinTogether(4)
	s.awaitEven(6)
	s.hub.Append("", scalePartitions)
	s.awaitAll()

	s.mu.Lock()
	defer s.mu.Unlock()
	expired := make(map[string]bool)
	for _, messages := range s.messages {
		for _, m := range messages {
			expired[m.Expired] = true
		}
	}
	require.Contains(t, owners, member)
	for _, owner := range owners {
		require.Equal(t, owner != member, expired[owner], "whether partitions of %s were listed as expired", owner)
	}
}

func newScaleTest(t *testing.T) *hubTest {
	t.Helper()
	cluster := etcdtest.Start(t)
	records, err := groupstest.New(cluster.Client(t), nil, nil)
	require.NoError(t, err)
	s := newHubTest(t, strings.Join(cluster.Endpoints(), ","), records, hubsim.Options{Partitions: scalePartitions})
	s.interval, s.expiration = 2*time.Second, time.Minute
	return s
}

// joinTogether lets n Python consumers join in the same round. Consumers that join one by one get even shares anyway.
func (s *hubTest) joinTogether(n int) {
	s.t.Helper()
	s.gated = true
	consumers := make([]*consumer, n)
	for i := range consumers {
		consumers[i] = s.pythonAsyncio(fmt.Sprintf("newcomer %d", i))
		s.awaitMessage(consumers[i], "that it is ready", func(m message) bool { return m.Ready })
	}
	for _, c := range consumers {
		c.signal(syscall.SIGUSR1)
	}
}

// awaitEven waits until n owners own all partitions with shares that differ by at most one, and returns their IDs.
func (s *hubTest) awaitEven(n int) []string {
	s.t.Helper()
	var previous []int
	for deadline := time.Now().Add(awaitTimeout); ; <-time.After(200 * time.Millisecond) {
		listed, err := s.store.ListOwnership(s.t.Context(), s.group())
		require.NoError(s.t, err)
		owned := make(map[string]int)
		for _, o := range listed {
			owned[o.OwnerID]++
		}
		shares := slices.Sorted(maps.Values(owned))
		if !slices.Equal(shares, previous) {
			s.t.Log("shares:", shares)
		}
		if len(listed) == scalePartitions && owned[""] == 0 && len(shares) == n && shares[n-1]-shares[0] <= 1 {
			return slices.Collect(maps.Keys(owned))
		}
		require.True(s.t, time.Now().Before(deadline), "the shares of %d owners stay at %v", n, shares)
		previous = shares
	}
}

package churn

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

func requireTargets(t *testing.T, c Case, got Result) {
	t.Helper()
	t.Logf("%+v", got)

	assert.LessOrEqual(t, got.Stored, c.Target.Stored, "stored")
	assert.LessOrEqual(t, got.Calls, c.Target.Calls, "calls")
	assert.LessOrEqual(t, got.Moves, c.Target.Moves, "moves")
	assert.LessOrEqual(t, got.Wait, c.Target.Wait, "wait")
}

func TestChangingList_MeetsTargets(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes half a minute of CPU time.
	t.Parallel()

	for _, c := range Cases() {
		t.Run(c.String(), func(t *testing.T) {
			t.Parallel()
			requireTargets(t, c, c.Run(t))
		})
	}
}

// simulate runs a test with a service in virtual time.
func simulate(t *testing.T, tenants int, test func(*testing.T, *service)) {
	t.Helper()
	t.Parallel()

	synctest.Test(t, func(t *testing.T) {
		s := newSimulatedService(t, tenants)
		defer s.stop()

		test(t, s)
	})
}

// Five rooms open each second, and five close. Each call of the source finds some, which must not cause the next.
func TestChangingList_DoesNotFloodSource(t *testing.T) {
	simulate(t, 120, func(t *testing.T, s *service) {
		s.startSettled(6)
		s.changeSteadily(5)
		<-time.After(30 * time.Second)

		s.takeCounts()
		<-time.After(time.Minute)
		require.LessOrEqual(t, s.takeCounts().calls, 6*60, "one call per replica and second")
	})
}

// failWhileReplaced replaces two of the tenants of four replicas each second, while their handlers fail once the tenant
// is gone. It returns the counts of a minute.
func (s *service) failWhileReplaced() counts {
	s.work = failOnceGone
	s.startSettled(4)
	s.changeSteadily(2)
	<-time.After(20 * time.Second)

	s.takeCounts()
	<-time.After(time.Minute)

	counted := s.takeCounts()
	s.t.Logf("%+v", counted)

	return counted
}

// A tenant that has left fails on one replica after the other. Each of these failures must not cost a call.
func TestChangingList_FailingHandlersDoNotFloodSource(t *testing.T) {
	simulate(t, 1500, func(t *testing.T, s *service) {
		counted := s.failWhileReplaced()

		require.LessOrEqual(t, counted.calls, 4*40, "40 calls per replica and minute")
		counted.requireTimely(t, 31*time.Second)
	})
}

// The calls that failures request are postponed. Those that the program requests are not.
func TestChangingList_FailingHandlersDoNotDelayRefresh(t *testing.T) {
	simulate(t, 300, func(t *testing.T, s *service) {
		s.refreshes = true
		require.LessOrEqual(t, s.failWhileReplaced().longestStart, time.Second)
	})
}

// interval is the SourceInterval of the following tests, which is short so that they are cheap.
const interval = 6 * time.Second

// changeDuring lets the tenants of four replicas come and go during a disturbance, and returns the counts.
func (s *service) changeDuring(disturb func()) counts {
	s.options.SourceInterval = interval
	s.startSettled(4)

	end := s.changeSteadily(1)
	<-time.After(10 * time.Second)
	disturb()
	<-time.After(20 * time.Second)
	end()

	s.settle()
	return s.takeCounts()
}

// requireTimely checks that each tenant has started and stopped within a limit.
func (c counts) requireTimely(t *testing.T, limit time.Duration) {
	t.Helper()

	require.NotZero(t, c.longestStart)
	require.LessOrEqual(t, c.longestStart, limit, "start")
	require.LessOrEqual(t, c.longestStop, limit, "stop")
}

func TestChangingList_IsFollowedWithinInterval(t *testing.T) {
	simulate(t, 300, func(t *testing.T, s *service) {
		s.changeDuring(func() {}).requireTimely(t, interval+time.Second)
	})
}

// A call takes 1 to 3 s. A tenant can miss one call, and then needs the next and its owner's.
func TestChangingList_IsFollowedWithSlowSource(t *testing.T) {
	simulate(t, 300, func(t *testing.T, s *service) {
		s.latency = 2 * time.Second
		s.changeDuring(func() {}).requireTimely(t, interval+13*time.Second)
	})
}

// Each tenant is listed by only one replica, so a new one may be offered to all the others first.
func TestChangingList_IsFollowedWithDisjointLists(t *testing.T) {
	simulate(t, 300, func(t *testing.T, s *service) {
		s.isBalanced = false
		s.view = func(replica int, table []string) []string {
			return slices.DeleteFunc(slices.Clone(table), func(id string) bool { return int(id[0])%4 != replica })
		}

		s.changeDuring(func() {}).requireTimely(t, interval+2*time.Second)
	})
}

// One replica always gets the table of its previous call.
func TestChangingList_IsFollowedWithLaggingSource(t *testing.T) {
	simulate(t, 300, func(t *testing.T, s *service) {
		previous := s.table
		s.view = func(replica int, table []string) []string {
			if replica == 0 {
				table, previous = previous, table
			}

			return table
		}

		s.changeDuring(func() {}).requireTimely(t, 2*interval+time.Second)
	})
}

func TestChangingList_IsFollowedDuringDeploy(t *testing.T) {
	simulate(t, 300, func(t *testing.T, s *service) {
		s.changeDuring(s.deploy).requireTimely(t, interval+2*time.Second)
	})
}

func TestChangingList_IsFollowedAfterOutage(t *testing.T) {
	simulate(t, 300, func(t *testing.T, s *service) {
		const outage = 15 * time.Second

		s.changeDuring(func() {
			s.etcd.Stop()
			<-time.After(outage)
			s.etcd.Start()
		}).requireTimely(t, outage+2*interval)
	})
}

// For half a second, all sources omit half of the tenants, and all replicas call them.
func TestChangingList_RecoversSoonFromWrongResults(t *testing.T) {
	simulate(t, 300, func(t *testing.T, s *service) {
		var wrongUntil time.Time
		s.view = func(_ int, table []string) []string {
			if time.Now().Before(wrongUntil) {
				return table[:len(table)/2]
			}

			return table
		}

		counted := s.changeDuring(func() {
			s.mu.Lock()
			defer s.mu.Unlock()

			wrongUntil = time.Now().Add(time.Second / 2)
			for _, r := range s.replicas {
				r.member.Refresh()
			}
		})

		require.Less(t, counted.longestGap, 2*time.Second)
	})
}

// A hub pays little for the long lists of others. On commit 80751bc2, it needed about 97 and 278 requests. The counts
// vary with the number of members that run for planner.
func TestFixedList_NeedsFewRequests(t *testing.T) {
	t.Parallel()

	const runs = 9

	var starts, deploys []int
	for range runs {
		synctest.Test(t, func(t *testing.T) {
			s := newSimulatedService(t, 32)
			defer s.stop()

			started := s.startSettled(4)
			<-time.After(15 * time.Second)
			starts = append(starts, started.requests+s.takeCounts().requests)

			s.deploy()
			s.settle()
			deploys = append(deploys, s.takeCounts().requests)
		})
	}

	// A start without such a race shows a single further request of each member.
	require.LessOrEqual(t, slices.Min(starts), 99, starts)

	slices.Sort(deploys)
	require.LessOrEqual(t, deploys[runs/2], 320, deploys)
}

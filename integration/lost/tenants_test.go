package lost

import (
	"context"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// tenants is the members a, b and c with plain handlers, and the record of those.
type tenants struct {
	*site

	storesCursor func(id string) bool

	mu                      sync.Mutex
	lists                   map[string][]string // by member
	running, wasStarted     map[string]bool
	startedOver, overlapped []string
}

func always(string) bool    { return true }
func never(string) bool     { return false }
func isEven(id string) bool { return id[len(id)-1]%2 == 0 }

// newTenants starts members that list n tenants.
func newTenants(s *site, n int, storesCursor func(id string) bool) *tenants {
	return newTenantsWithLists(s, map[string][]string{"a": ids(n), "b": ids(n), "c": ids(n)}, storesCursor)
}

func newTenantsWithLists(s *site, lists map[string][]string, storesCursor func(id string) bool) *tenants {
	f := &tenants{
		site: s, storesCursor: storesCursor, lists: lists,
		running: make(map[string]bool), wasStarted: make(map[string]bool),
	}

	for _, name := range slices.Sorted(maps.Keys(lists)) {
		list := func(context.Context) ([]string, error) {
			f.mu.Lock()
			defer f.mu.Unlock()

			return f.lists[name], nil
		}

		options := s.options(name)
		options.SourceInterval = 5 * time.Second

		s.start(name, func(client *clientv3.Client) (program, error) {
			return balancer.New(client, s.group, list, f.handle, &options)
		})
	}

	elapse(settle)

	return f
}

func (f *tenants) handle(ctx context.Context, p *balancer.Partition) error {
	id := p.ID()

	f.mu.Lock()
	if f.storesCursor(id) && f.wasStarted[id] && p.Position().IsZero() {
		f.startedOver = append(f.startedOver, id)
	}

	if f.running[id] {
		f.overlapped = append(f.overlapped, id)
	}

	f.running[id] = true
	f.wasStarted[id] = true
	f.mu.Unlock()

	if f.storesCursor(id) {
		p.Mark(tenure.At(7))
	}

	<-ctx.Done()

	f.mu.Lock()
	defer f.mu.Unlock()

	delete(f.running, id)

	return nil
}

// list changes the result of some members' sources.
func (f *tenants) list(list []string, names ...string) {
	f.mu.Lock()
	defer f.mu.Unlock()

	for _, name := range names {
		f.lists[name] = list
	}
}

// requireRunning lets the fleet recover, and requires that these tenants run, and that none has lost its cursor.
func (f *tenants) requireRunning(want []string) {
	f.t.Helper()
	elapse(settle)

	f.mu.Lock()
	defer f.mu.Unlock()

	require.Equal(f.t, slices.Sorted(slices.Values(want)), slices.Sorted(maps.Keys(f.running)))
	require.Empty(f.t, f.startedOver)
	require.Empty(f.t, f.overlapped)
}

func without(all []string, omitted ...string) []string {
	return slices.DeleteFunc(slices.Clone(all), func(id string) bool { return slices.Contains(omitted, id) })
}

// Both steps take several transactions.
func TestTenants_HundredsKeepTheirCursors(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newTenants(s, 450, always)

		f.lose()
		f.requireRunning(ids(450))
	})
}

func TestTenants_SurviveImmediateReplacement(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newTenants(s, 12, always)

		f.etcd.Stop()
		f.comeBackEmptyAfter(0)
		f.requireRunning(ids(12))
	})
}

func TestTenants_WithoutCheckpointsAreNotPaused(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newTenants(s, 12, never)

		// No position is lost, so even the tenants of a dead process run.
		f.etcd.Stop()
		f.kill("b")
		f.comeBackEmptyAfter(outage)
		f.requireRunning(ids(12))
	})
}

func TestTenants_OwnersResumeThoseWithoutCheckpoint(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newTenants(s, 12, isEven)

		f.lose()
		f.requireRunning(ids(12))
	})
}

func TestTenants_AddedDuringOutageRun(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newTenants(s, 6, always)

		// The new tenants have no owner that would resume them.
		f.etcd.Stop()
		f.list(ids(9), "a", "b", "c")
		f.comeBackEmptyAfter(2 * outage)
		f.requireRunning(ids(9))
	})
}

func TestTenants_ThatFirstMemberDoesNotListKeepTheirCursors(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newTenantsWithLists(s, map[string][]string{"a": ids(3), "b": ids(9), "c": ids(9)}, always)
		orphans := f.ownedBy("b")

		// Only a returns at first. It must also pause what it does not list, or c would start the tenants of b over.
		f.etcd.Stop()
		f.kill("b")
		f.cut("c")
		f.comeBackEmptyAfter(outage)
		elapse(outage)

		f.reconnect("c")
		f.requireRunning(without(ids(9), orphans...))
	})
}

func TestTenants_MemberThatKnowsNoCheckpointDoesNotKeepOthersFromPausing(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		// Member a is cut off before the group has its first checkpoint.
		isNew := func(id string) bool { return id >= "3" }
		f := newTenants(s, 3, isNew)
		f.cut("a")
		f.list(ids(9), "b", "c")
		f.requireRunning(ids(9))
		orphans := f.ownedBy("b")

		// It returns first, notices the loss, and finds nothing to pause. Then it is gone again.
		f.etcd.Stop()
		f.kill("b")
		f.cut("c")
		f.reconnect("a")
		f.comeBackEmptyAfter(outage)
		elapse(outage)
		require.NotEmpty(t, f.record("control/lost"))

		// Member c knows better, or the tenants of b would start over.
		f.kill("a")
		f.reconnect("c")
		f.requireRunning(without(ids(9), orphans...))
	})
}

// The revisions of the new assignments are lower than those that the members have seen.
func TestTenants_FollowAssignmentsAfterLoss(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newTenants(s, 12, always)

		f.lose()
		f.requireRunning(ids(12))

		// One member leaves, and the others take its tenants.
		f.processes["b"].stop()
		f.requireRunning(ids(12))
	})
}

func TestPause_ComesBackAsItWas(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newTenants(s, 6, always)
		pause := f.pause("3", time.Time{})
		f.requireRunning(without(ids(6), "3"))

		f.lose()
		f.requireRunning(without(ids(6), "3"))
		require.Equal(t, pause, f.record("control/pause/3"))
	})
}

func TestPause_ComesBackIfPlannerDiesWithEtcd(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newTenants(s, 6, always)
		pause := f.pause("3", time.Time{})
		f.requireRunning(without(ids(6), "3"))

		// Only the planner watches the controls.
		planner, err := record.Decode[groups.PlannerRecord]([]byte(f.record("planner/current")))
		require.NoError(t, err)
		orphans := f.ownedBy(planner.OwnerID)

		f.etcd.Stop()
		f.kill(planner.OwnerID)
		f.comeBackEmptyAfter(outage)

		f.requireRunning(without(ids(6), append(orphans, "3")...))
		require.Equal(t, pause, f.record("control/pause/3"))
	})
}

func TestPause_ComesBackInGroupWithoutCheckpoints(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newTenants(s, 6, never)
		pause := f.pause("3", time.Time{})
		f.requireRunning(without(ids(6), "3"))

		f.lose()
		f.requireRunning(without(ids(6), "3"))
		require.Equal(t, pause, f.record("control/pause/3"))
	})
}

func TestPause_StillExpiresAfterLoss(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newTenants(s, 6, never)
		const length = 2 * time.Minute
		f.pause("3", time.Now().Add(length))
		f.requireRunning(without(ids(6), "3"))

		// Its lease is lost with etcd. The planner gives it another, with which its duration starts over.
		f.lose()
		f.requireRunning(without(ids(6), "3"))
		require.Contains(t, f.record("control/pause/3"), `"reason":"unpaid","set_by":"alice"`)

		elapse(length - settle)
		f.requireRunning(ids(6))
	})
}

// A paused tenant has no owner, so no process remembers its cursor. The end of the pause must not start it over.
func TestPause_ExpiredDuringOutageLeavesPauseOfLoss(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		f := newTenants(s, 6, always)
		f.pause("3", time.Now().Add(settle+outage/2))
		f.requireRunning(without(ids(6), "3"))

		f.lose()
		f.requireRunning(without(ids(6), "3"))
		require.Equal(t, []string{"3"}, f.pausedByLoss())
	})
}

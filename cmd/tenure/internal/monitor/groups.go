package monitor

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/background"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/internal/groups"
)

// Groups holds the latest state and recent history of each group in an etcd. It contains only the fields that any
// client may read; see [publicSnapshot].
type Groups struct {
	complete *Groups // the same with all fields, including handler errors; nil if no client may see them

	mu      sync.Mutex
	all     map[tenure.Group]*inspect.History
	updates int // the number of updates so far
}

// NewGroups returns an empty Groups.
func NewGroups() *Groups {
	return &Groups{all: make(map[tenure.Group]*inspect.History)}
}

// KeepErrors makes g also keep handler errors, for the clients that may see them. Call it before the first update.
func (g *Groups) KeepErrors() { g.complete = NewGroups() }

// Follow follows all groups of a store until ctx is canceled. It calls loaded after the initial read. It returns the
// error from [groups.Store.WatchGroups].
func (g *Groups) Follow(ctx context.Context, store *groups.Store, loaded func()) error {
	loaded = sync.OnceFunc(loaded)
	return store.WatchGroups(ctx, func(changed []*groups.Snapshot) {
		for _, s := range changed {
			g.Update(s, time.Now())
		}

		loaded()
	})
}

// updatePause is the minimum time between two updates of a group. Checkpoints change all the time.
const updatePause = 100 * time.Millisecond

// followOne follows one group until ctx is canceled or the store is closed. It first discards any earlier, stale state.
func (g *Groups) followOne(ctx context.Context, store *groups.Store, group tenure.Group) {
	g.clear()

	mirror, err := store.Watch(ctx, group, &groups.WatchOptions{Checkpoints: true})
	if err != nil {
		// The member logs why it cannot use etcd.
		return
	}
	defer mirror.Close()

	var last *groups.Snapshot
	for mirror.Err() == nil {
		if s := mirror.Snapshot(); s != last {
			g.Update(s, time.Now())
			last = s
		}

		if !background.Pause(ctx, updatePause) {
			return
		}
	}
}

func (g *Groups) clear() {
	if g.complete != nil {
		g.complete.clear()
	}

	g.mu.Lock()
	defer g.mu.Unlock()

	clear(g.all)
}

// Update adds or replaces a group. The snapshot must not be modified afterwards.
func (g *Groups) Update(s *groups.Snapshot, now time.Time) {
	if g.complete != nil {
		g.complete.update(s, now)
	}

	g.update(publicSnapshot(s), now)
}

func (g *Groups) update(s *groups.Snapshot, now time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()

	if g.all[s.Group] == nil {
		g.all[s.Group] = new(inspect.History)
	}

	g.all[s.Group].Add(s, now)
	if s.IsEmpty() {
		delete(g.all, s.Group)
	}

	g.updates++
}

// count returns the number of updates so far.
func (g *Groups) count() int {
	g.mu.Lock()
	defer g.mu.Unlock()

	return g.updates
}

// Of returns the latest view of a group without lags and rates, or nil if there is none.
func (g *Groups) Of(group tenure.Group) *inspect.View {
	g.mu.Lock()
	defer g.mu.Unlock()

	if h := g.all[group]; h != nil {
		return h.Latest()
	}

	return nil
}

// All returns the latest views of all groups without lags and rates, sorted by their names.
func (g *Groups) All() (all []*inspect.View) {
	g.mu.Lock()
	defer g.mu.Unlock()

	for _, h := range g.all {
		if !h.Snapshot().Foreign {
			all = append(all, h.Latest())
		}
	}

	slices.SortFunc(all, func(a, b *inspect.View) int { return strings.Compare(a.Summary.Group, b.Summary.Group) })
	return all
}

// snapshots returns the latest snapshots of all groups.
func (g *Groups) snapshots() (all []*groups.Snapshot) {
	g.mu.Lock()
	defer g.mu.Unlock()

	for _, h := range g.all {
		all = append(all, h.Snapshot())
	}

	return all
}

// checkpointAges is [inspect.History.CheckpointAges] for a group.
func (g *Groups) checkpointAges(group tenure.Group, now time.Time) map[string]time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()

	if h := g.all[group]; h != nil {
		return h.CheckpointAges(now)
	}

	return nil
}

// live is [inspect.History.Live] for a group. It returns an empty view if the group does not exist.
func (g *Groups) live(group tenure.Group, lags map[string]*int64, at time.Time) inspect.Live {
	g.mu.Lock()
	defer g.mu.Unlock()

	if h := g.all[group]; h != nil {
		return h.Live(lags, at)
	}

	return inspect.Live{View: new(inspect.View)}
}

// errNotCurrent means that the snapshots may be stale.
var errNotCurrent = errors.New("etcd does not respond, and the state of the groups may be stale")

package monitor

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

// Groups holds the latest state and recent history of each group in an etcd. Unless PublicErrors is set, it contains
// only the fields on the allowlist; see [publicSnapshot].
type Groups struct {
	// PublicErrors keeps all fields, including handler errors, so that every client can read them. Set it before the
	// first update.
	PublicErrors bool

	mu      sync.Mutex
	all     map[tenure.Group]*inspect.History
	updates int // the number of updates so far
}

// NewGroups returns an empty Groups.
func NewGroups() *Groups {
	return &Groups{all: make(map[tenure.Group]*inspect.History)}
}

// Follow follows all groups of a store until ctx is canceled. It calls loaded after the initial read. It returns the
// error from [admin.WatchGroups].
func (g *Groups) Follow(ctx context.Context, store *groups.Store, loaded func()) error {
	loaded = sync.OnceFunc(loaded)
	return admin.WatchGroups(ctx, store, func(changed []*groups.Snapshot) {
		for _, s := range changed {
			g.Update(s, time.Now())
		}

		loaded()
	})
}

// Update adds or replaces a group. The snapshot must not be modified afterwards.
func (g *Groups) Update(s *groups.Snapshot, now time.Time) {
	if !g.PublicErrors {
		s = publicSnapshot(s)
	}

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

// Of returns the latest view of a group without rates, or nil if there is none.
func (g *Groups) Of(group tenure.Group) *inspect.View {
	g.mu.Lock()
	defer g.mu.Unlock()

	if h := g.all[group]; h != nil {
		return h.Latest()
	}

	return nil
}

// readsHub reports whether any of the groups reads an event hub.
func (g *Groups) readsHub(name hubName) bool {
	g.mu.Lock()
	defer g.mu.Unlock()

	for group, h := range g.all {
		if hubOf(group) == name && !h.Snapshot().Foreign {
			return true
		}
	}

	return false
}

// All returns the latest views of all groups without rates, sorted by their names.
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

package consumercmd

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/sdkstart"
	"github.com/tenure-go/tenure/internal/shell"
)

// startFailureLife is how long a failed start makes the gateway unready. A client that still wants a partition claims
// it again in its next round. One that has stopped using the group must not stay unready for good.
const startFailureLife = 5 * time.Minute

// startFailures tracks the new groups that got no position from --start latest, because their hub could not be read.
// Otherwise a program would look healthy while it reads nothing from one of its hubs.
type startFailures struct {
	records *groups.Store
	log     *zap.Logger

	mu     sync.Mutex
	groups map[tenure.Group]failingGroup // guarded by mu
}

// failingGroup has the times of a group's first and latest failure.
type failingGroup struct{ first, latest time.Time }

// add records and logs a failure, and returns the claim's error.
func (f *startFailures) add(group tenure.Group, cause error) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	failing, found := f.groups[group]
	failing.latest = time.Now()
	if !found {
		failing.first = failing.latest
	}

	f.groups[group] = failing

	f.log.Warn("group has no start position, because its event hub cannot be read (will retry)",
		zap.Stringer("group", group), zap.Error(cause), zap.String("remedy", failing.remedy(group)))

	return unreadable(group)
}

func unreadable(group tenure.Group) error {
	return errors.New("--start latest cannot read " + group.Namespace + "/" + group.Stream)
}

// remedy advises how to start the group.
func (g failingGroup) remedy(group tenure.Group) string {
	// With "latest", an operator who runs the command an hour later would skip that hour.
	reset := shell.Command("tenure checkpoint reset", group.String()).With("--all", "--if-new").
		With("--to", g.first.UTC().Format("2006-01-02T15:04:05.000Z")).With("--source", "eventhubs")

	return "give the gateway access to the hub, or run this with a credential for it: " + reset.String()
}

// check returns an error if a group that has failed recently is still new. It omits the cause, because probes are not
// authenticated.
func (f *startFailures) check(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()

	f.mu.Lock()
	maps.DeleteFunc(f.groups, func(_ tenure.Group, g failingGroup) bool {
		return time.Since(g.latest) >= startFailureLife
	})

	recent := maps.Clone(f.groups)
	f.mu.Unlock()

	for group, failing := range recent {
		// Another process or an operator may have stored the checkpoints.
		isNew, err := sdkstart.IsNew(ctx, f.records, group)
		switch {
		case err != nil:
			return fmt.Errorf("check whether %v has started: %w", group, err)
		case isNew:
			return fmt.Errorf("%w; %s", unreadable(group), failing.remedy(group))
		}

		f.mu.Lock()
		delete(f.groups, group)
		f.mu.Unlock()
	}

	return nil
}

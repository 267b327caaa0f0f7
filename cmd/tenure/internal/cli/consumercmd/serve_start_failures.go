package consumercmd

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/shell"
)

// startFailureLife is how long a failed start makes the gateway unready. A client that still wants the partition claims
// it again in its next round. One that has stopped using the group must not stay unready for good.
const startFailureLife = 5 * time.Minute

// startFailures tracks the partitions that got no position from --start latest, because their hub could not be read.
// Otherwise a program would look healthy while it reads nothing from one of its hubs.
type startFailures struct {
	records *groups.Store
	log     *zap.Logger

	mu     sync.Mutex
	groups map[tenure.Group]*failingGroup // guarded by mu
}

type failingGroup struct {
	since      time.Time            // of the first failure
	partitions map[string]time.Time // the latest failure of each
}

// add records and logs a failure, and returns the claim's error.
func (f *startFailures) add(group tenure.Group, id string, isNew bool, cause error) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.groups[group] == nil {
		f.groups[group] = &failingGroup{since: time.Now(), partitions: make(map[string]time.Time)}
	}

	failing := f.groups[group]
	failing.partitions[id] = time.Now()

	f.log.Warn("partition has no start position, because its event hub cannot be read (will retry)",
		zap.Stringer("group", group), zap.String("partition", id), zap.Error(cause),
		zap.String("remedy", failing.remedy(group, isNew, []string{id})))

	return unreadable(group)
}

func unreadable(group tenure.Group) error {
	return errors.New("--start latest cannot read " + group.Namespace + "/" + group.Stream)
}

// remedy advises how to start a new group, or else these partitions.
func (g *failingGroup) remedy(group tenure.Group, isNew bool, ids []string) string {
	reset := shell.Command("tenure checkpoint reset", slices.Insert(ids, 0, group.String())...)
	if isNew {
		reset = shell.Command("tenure checkpoint reset", group.String()).With("--all", "--if-new")
	}

	// With "latest", an operator who runs the command an hour later would skip that hour.
	reset = reset.With("--to", g.since.UTC().Format("2006-01-02T15:04:05.000Z")).With("--source", "eventhubs")

	return "give the gateway access to the hub, or run this with a credential for it: " + reset.String()
}

// check returns an error if a partition that has failed recently still has no checkpoint. It omits the cause, because
// probes are not authenticated.
func (f *startFailures) check(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()

	f.mu.Lock()
	failing := slices.Collect(maps.Keys(f.groups))
	f.mu.Unlock()

	for _, group := range failing {
		// Another process or an operator may have stored the checkpoints.
		now, err := f.records.Read(ctx, group)
		if err != nil {
			return fmt.Errorf("check whether %v has started: %w", group, err)
		}

		if err := f.checkGroup(now); err != nil {
			return err
		}
	}

	return nil
}

func (f *startFailures) checkGroup(now *groups.Snapshot) error {
	f.mu.Lock()
	defer f.mu.Unlock()

	// A concurrent probe may have been faster.
	failing := f.groups[now.Group]
	if failing == nil {
		return nil
	}

	maps.DeleteFunc(failing.partitions, func(id string, failedAt time.Time) bool {
		_, hasStarted := now.Checkpoints[id]
		return hasStarted || time.Since(failedAt) >= startFailureLife
	})

	if len(failing.partitions) == 0 {
		delete(f.groups, now.Group)
		return nil
	}

	ids := slices.Sorted(maps.Keys(failing.partitions))
	return fmt.Errorf("%w; %s", unreadable(now.Group), failing.remedy(now.Group, now.IsNew(), ids))
}

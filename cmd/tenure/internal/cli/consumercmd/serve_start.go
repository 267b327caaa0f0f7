package consumercmd

import (
	"context"
	"errors"
	"slices"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/record"
)

// latestStart implements --start latest, which is meant for a new group. A partition that is added later would lose the
// events that arrive before a client claims it, so it starts at its first event.
//
// Members use the same rule, see consumer.StartAtLatest: a partition was added if the group has a list of partitions
// that lacks it. Checkpoints alone cannot tell, because clients may claim the partitions of a new group over minutes.
type latestStart struct {
	hubs     *hubClients
	records  *groups.Store
	failures *startFailures
}

func newLatestStart(hubs *hubClients, records *groups.Store, log *zap.Logger) *latestStart {
	failures := &startFailures{records: records, log: loglimit.New(log), groups: make(map[tenure.Group]*failingGroup)}
	return &latestStart{hubs: hubs, records: records, failures: failures}
}

// position returns the first checkpoint of a partition. It needs the hub only if that is the latest event.
func (s *latestStart) position(ctx context.Context, group tenure.Group, id string) (tenure.Position, error) {
	listed, isNew, err := s.read(ctx, group)
	switch {
	case err != nil:
		return tenure.Position{}, err
	case !isNew && !slices.Contains(listed, id):
		return s.beforeFirst(ctx, group, id)
	}

	// With a list, the group is no longer new, so write that only once we have a position too.
	at, existing, err := s.hubs.latestPosition(ctx, group, id)
	switch {
	case errors.Is(err, errNoPartition):
		// --partitions may list too many. No event stays unread because of that, so the gateway is still ready.
		return at, err
	case err != nil:
		return at, s.failures.add(group, id, isNew, err)
	case !isNew:
		return at, nil
	}

	// Ask etcd again after the hub. Otherwise another process could start the group, the hub could grow, and we would
	// list the added partitions too.
	listed, isNew, err = s.read(ctx, group)
	switch {
	case err != nil:
		return tenure.Position{}, err
	case isNew:
		return at, s.records.AddPartitions(ctx, group, existing)
	case slices.Contains(listed, id):
		return at, nil
	}

	return s.beforeFirst(ctx, group, id)
}

// beforeFirst returns the start of a partition that the group did not begin with. It does not add the partition to the
// list. If we crashed before its checkpoint is written, the next owner would start at the latest event.
func (s *latestStart) beforeFirst(ctx context.Context, group tenure.Group, id string) (tenure.Position, error) {
	existing, generation := s.hubs.describe(ctx, group)
	if len(existing) > 0 && !slices.Contains(existing, id) {
		return tenure.Position{}, noPartition(id, existing)
	}

	return record.BeforeFirst().WithGeneration(generation), nil
}

// read returns the group's list of partitions, and whether the group is new.
func (s *latestStart) read(ctx context.Context, group tenure.Group) (listed []string, isNew bool, err error) {
	listed, err = s.records.ListPartitions(ctx, group)
	if err != nil || listed != nil {
		return listed, false, err
	}

	// Read both at one revision. Another process may just have written the list, and then its first checkpoint.
	seen, err := s.records.Read(ctx, group)
	if err != nil {
		return nil, false, err
	}

	return seen.Controls.Partitions, seen.IsNew(), nil
}

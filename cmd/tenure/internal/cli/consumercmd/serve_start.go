package consumercmd

import (
	"context"
	"fmt"
	"slices"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/record"
)

// latestStart implements --start latest, which is meant for a new group. A partition that is added later would lose the
// events that arrive before a client claims it, so it starts at its first event.
//
// Members use the same rule, see consumer.StartAtLatest: a partition was added if the group has a list of partitions
// that lacks it. Checkpoints alone cannot tell, because clients may claim the partitions of a new group over minutes.
type latestStart struct {
	hubs    *hubClients
	records *groups.Store
}

// position returns the first checkpoint of a partition.
func (s latestStart) position(ctx context.Context, group tenure.Group, id string) (tenure.Position, error) {
	client := s.hubs.client(group)
	if client == nil {
		return tenure.Position{}, fmt.Errorf("--start latest needs a connection string for %s/%s",
			group.Namespace, group.Stream)
	}

	// Ask the hub before etcd. In the other order, we could find the group new, another process could start it, the hub
	// could grow, and we would list the added partitions too.
	existing := s.hubs.partitions(ctx, group)
	if !slices.Contains(existing, id) {
		return tenure.Position{}, fmt.Errorf("--start latest needs an event hub that responds and has partition %.128q, "+
			"but %s/%s has reported the partitions %v", id, group.Namespace, group.Stream, existing)
	}

	listed, err := s.listIfNew(ctx, group, existing)
	if err != nil {
		return tenure.Position{}, fmt.Errorf("find the partitions with which the group began: %w", err)
	}

	// Do not add the partition to the list. If we crashed before its checkpoint is written, the next owner would start
	// at the latest event.
	if !slices.Contains(listed, id) {
		return record.BeforeFirst().WithGeneration(client.Generation()), nil
	}

	return latestPosition(ctx, client, id)
}

// listIfNew returns the group's list of partitions. If the group is new, it first stores existing as that list.
func (s latestStart) listIfNew(ctx context.Context, group tenure.Group, existing []string) ([]string, error) {
	listed, err := s.records.ListPartitions(ctx, group)
	if err != nil || len(listed) > 0 {
		return listed, err
	}

	// Read both at one revision. Another process may just have written the list, and then its first checkpoint.
	mirror, err := admin.Watch(ctx, s.records, group, &admin.WatchOptions{Checkpoints: true})
	if err != nil {
		return nil, err
	}
	defer mirror.Close()

	seen := mirror.Snapshot()

	// A group with checkpoints but no list was imported, or has run without the flag. It is not new, and any of its
	// partitions may have been added.
	if len(seen.Controls.Partitions) > 0 || len(seen.Checkpoints) > 0 {
		return seen.Controls.Partitions, nil
	}

	return existing, s.records.AddPartitions(ctx, group, existing)
}

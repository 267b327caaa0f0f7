package monitor

import (
	"errors"
	"fmt"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/hubclient"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/seqset"
)

// lagOf returns the lag of a partition, or an error if its checkpoint cannot be decoded.
func lagOf(s *groups.Snapshot, ends *Ends, id string) (int64, error) {
	partition := ends.Partitions[id]
	checkpoint, found := s.Checkpoints[id]
	switch {
	case !found && inspect.IsCorrupt(s, id):
		return 0, fmt.Errorf("the checkpoint of partition %s cannot be read", id)
	case checkpoint.Finished &&
		(checkpoint.Position.Generation() == "" || checkpoint.Position.Generation() == ends.Stream):
		return 0, nil
	case checkpoint.Position.Generation() == "" && s.Revision > ends.Revision:
		// It can be past the end just because it is newer.
		checkpoint.Position = checkpoint.Position.WithGeneration(ends.Stream)
	}
	// The record was validated.
	processed, _, _ := seqset.Decode(checkpoint.Ahead, record.NullableNumber(checkpoint.Position))
	return hubclient.LagAfter(partition, ends.Stream, checkpoint.Position, processed), nil
}

// lagsAt returns the lags of a group's partitions, without those that are unknown.
func lagsAt(s *groups.Snapshot, ends *Ends) map[string]*int64 {
	lags := make(map[string]*int64, len(ends.Partitions))
	for id := range ends.Partitions {
		if lag, err := lagOf(s, ends, id); err == nil {
			lags[id] = &lag
		}
	}
	return lags
}

// errLagUnknown means that one query of the hub does not tell what a working group has to do.
var errLagUnknown = errors.New("whether events arrive, and the members keep up, is known 30 s after the first request")

// demand is how many replicas a group's events keep busy. Each partition counts for at most one replica, because others
// would have nothing to do. Paused and finished partitions do not count.
type demand struct {
	lag, load float64 // load is only valid if the rate of arriving events is known
	busy      bool    // there are events to handle, or new ones all the time; a fleet that keeps up must not stop
}

// demandOf returns what a group needs if each replica has of.lag events, or handles of.load events per minute.
//
// Owners write checkpoints only now and then. So the latest events of an owned partition, which have arrived since the
// previous query, do not count for the lag yet.
func demandOf(s *groups.Snapshot, ends *Ends, of scaling) (needed demand, err error) {
	for id, partition := range ends.Partitions {
		_, paused := s.Controls.Paused[id]
		_, finished := s.Controls.Finished[id]
		if paused || finished {
			continue
		}
		lag, err := lagOf(s, ends, id)
		if err != nil {
			return needed, err
		}
		c := s.Checkpoints[id]
		isNewer := c.Position.HasSequenceNumber() && c.Position.SequenceNumber() > partition.LastEnqueuedSequenceNumber &&
			s.Revision > ends.Revision && (c.Position.Generation() == "" || c.Position.Generation() == ends.Stream)
		needed.busy = needed.busy || lag > 0 || ends.Arrived[id] > 0 || isNewer
		if before := ends.Lags[s.Group][id]; before != nil {
			lag = min(lag, *before) // The checkpoint may be newer, and that of a hub that was created again since.
		}
		// Events that wait for a failing one of their key would keep no other replica busy. But the last one must not stop.
		_, blocked, _ := seqset.Decode(c.Ahead, record.NullableNumber(c.Position))
		lag = max(lag-blocked, min(lag, 1))
		if s.Ownerships[id].OwnerID != "" && lag > 0 {
			if ends.Arrived == nil {
				return needed, errLagUnknown
			}
			lag = max(lag-ends.Arrived[id], 0)
		}
		needed.lag += min(float64(lag)/float64(of.lag), 1)
		needed.load += min(ends.Arrivals[id]/float64(max(1, of.load)), 1)
	}
	return needed, nil
}

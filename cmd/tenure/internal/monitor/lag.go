package monitor

import (
	"errors"
	"fmt"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/hubclient"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// lagOf returns the lag of a partition, or an error if its checkpoint cannot be decoded.
func lagOf(s *groups.Snapshot, ends *Ends, id string) (int64, error) {
	partition := ends.Partitions[id]
	checkpoint, found := s.Checkpoints.Lookup(id)
	switch {
	case !found && inspect.IsCorrupt(s, id):
		return 0, fmt.Errorf("the checkpoint of partition %s cannot be read", id)
	case checkpoint.State.Finished && isOfHub(checkpoint.Position, ends):
		return 0, nil
	case checkpoint.Position.Generation() == "" && s.Revision > ends.Revision:
		// A checkpoint that names no hub and is past the end normally belongs to an earlier hub, so that all events count as
		// lag. But if it was written after the query, it may be past the end merely because more events have arrived.
		checkpoint.Position = checkpoint.Position.WithGeneration(ends.Stream)
	}

	// Decode cannot fail, because the record was validated.
	processed, _, _ := seqset.Decode(checkpoint.State.Ahead, record.NullableNumber(checkpoint.Position))
	return hubclient.LagAfter(partition, ends.Stream, checkpoint.Position, processed), nil
}

// isOfHub reports whether a position names the hub that was queried, or none.
func isOfHub(at tenure.Position, ends *Ends) bool {
	return at.Generation() == "" || at.Generation() == ends.Stream
}

// lagsAt returns the known lags of a group's partitions.
func lagsAt(s *groups.Snapshot, ends *Ends) map[string]*int64 {
	// Without its checkpoints, all of the hub's events would count.
	if s.LaterFormat != nil {
		return nil
	}

	lags := make(map[string]*int64, len(ends.Partitions))
	for id := range ends.Partitions {
		if lag, err := lagOf(s, ends, id); err == nil {
			lags[id] = &lag
		}
	}

	return lags
}

// errLagUnknown means that a single query of the hub is not enough to tell how much work a running group has.
var errLagUnknown = errors.New("whether events arrive, and the members keep up, is known 30 s after the first request")

// demand is the number of replicas that a group's events keep busy. Each partition counts for at most one replica,
// because more would be idle. Paused and finished partitions do not count, and failing ones only as busy.
type demand struct {
	lag, load float64 // load is only valid if the rate of arriving events is known
	busy      bool    // events are pending or keep arriving; a fleet that keeps up must not stop
}

// demandOf returns a group's demand if each replica takes of.lag events of lag, or handles of.load events per minute.
//
// Owners checkpoint only periodically, so the events that arrived in an owned partition since the previous query do not
// count as lag yet.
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

		// A checkpoint that was written after the query, and is past the end, shows that events have arrived since.
		c := s.Checkpoints.Get(id)
		isPastEnd := c.Position.HasSequenceNumber() && c.Position.SequenceNumber() > partition.LastEnqueuedSequenceNumber
		isNewer := isPastEnd && s.Revision > ends.Revision && isOfHub(c.Position, ends)

		hasEvents := lag > 0 || ends.Arrived[id] > 0 || isNewer
		needed.busy = needed.busy || hasEvents
		if of.failing[id] {
			continue
		}

		if before := ends.Lags[s.Group][id]; before != nil {
			// If the hub was recreated after the query, a new checkpoint names another hub than ends, and all events of the
			// old one would count as lag. So the lag at the time of the query is a limit.
			lag = min(lag, *before)
		}

		// Events blocked by a failing event with the same key would not keep another replica busy. The last replica
		// must keep running, though.
		_, blocked, _ := seqset.Decode(c.State.Ahead, record.NullableNumber(c.Position))
		lag = max(lag-blocked, min(lag, 1))

		if s.Ownerships.Get(id).OwnerID != "" && lag > 0 {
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

// publishedDemand is like [demandOf] for the lags that owners publish. It fails if a partition that counts has none.
func publishedDemand(v *inspect.View, of scaling) (float64, error) {
	s := v.Snapshot
	lags := s.Lags()
	isSparse := s.IsSparse()

	var needed float64
	for p := range v.Active() {
		_, paused := s.Controls.Paused[p.ID]
		if paused || of.failing[p.ID] {
			continue
		}

		if lags[p.ID] == nil {
			return 0, fmt.Errorf("no owner has published the lag of partition %s", p.ID)
		}

		lag := *lags[p.ID]

		// Subtract blocked events, as demandOf does, unless gaps in the sequence numbers make their count meaningless.
		if !isSparse {
			c := s.Checkpoints.Get(p.ID)
			_, blocked, _ := seqset.Decode(c.State.Ahead, record.NullableNumber(c.Position))
			lag = max(lag-blocked, 0)
		}

		needed += min(float64(lag)/float64(of.lag), 1)
	}

	// If the last replica stopped, the lag would become unknown, and KEDA's fallback would start it again.
	return max(needed, 1), nil
}

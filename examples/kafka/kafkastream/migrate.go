package kafkastream

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
)

// ImportOffsets stores the committed offsets of the Kafka group with the same name as checkpoints. Both groups must be
// stopped, and Tenure's must have no checkpoints. A partition without a committed offset starts at its first record.
//
// Unless ignoreEpochs is set, it stores nothing if an offset was committed with an older leader epoch than its record
// has. The log may have been truncated since. But sarama 1.62.0 also commits such epochs, and the two look the same.
func (s *Stream) ImportOffsets(ctx context.Context, etcd *clientv3.Client, ignoreEpochs bool) error {
	return s.whileStopped(ctx, etcd, func(claims map[int32]*etcdstore.Claim) error {
		committed, err := s.fetchOffsets(ctx)
		if err != nil {
			return err
		}
		if len(committed[s.topic]) == 0 {
			return fmt.Errorf("the Kafka group %s has no offsets for topic %s: check both names", s.group, s.topic)
		}

		// Check all partitions before the first write.
		positions := make(map[int32]tenure.Position)
		for partition, claim := range claims {
			stored, err := claim.Start()
			if err != nil {
				return err
			}
			if !stored.IsZero() {
				return fmt.Errorf("partition %d already has a checkpoint: if Kafka's offsets should replace it, first run "+
					"tenure checkpoint delete %v --all", partition, s.Source().Group)
			}

			// Kafka names the next record to read, and Tenure the last one that was handled.
			var last tenure.Position
			if next, found := committed.Lookup(s.topic, partition); found && next.At > 0 {
				last = positionOf(next.At-1, next.LeaderEpoch)
			}
			if last, err = s.withinBounds(ctx, partition, last); err != nil {
				return err
			}

			// With the committed epoch, the consumer would pause the partition. With none, it would miss a later truncation.
			epoch, err := s.epochInLog(ctx, partition, last)
			switch {
			case err != nil:
				return err
			case epoch > epochOf(last) && !ignoreEpochs:
				return fmt.Errorf("partition %d was committed at %v, but that record has leader epoch %d, so nothing was "+
					"imported: move Kafka's group back if the log was truncated, or add --ignore-epochs if its client "+
					"commits old epochs, as sarama does", partition, last.Offset(), epoch)
			}

			positions[partition] = positionOf(last.SequenceNumber(), epoch).WithGeneration(last.Generation())
		}

		for partition, claim := range claims {
			if err := claim.Checkpoint(ctx, positions[partition]); err != nil {
				return err
			}
		}
		return nil
	})
}

// epochInLog returns the leader epoch that the record at a position has now. It returns the position's own if that is
// -1, or unknown to the broker.
func (s *Stream) epochInLog(ctx context.Context, partition int32, at tenure.Position) (int32, error) {
	for epoch := epochOf(at); epoch >= 0; epoch++ {
		var request kadm.OffsetForLeaderEpochRequest
		request.Add(s.topic, partition, epoch)

		ends, err := kadm.NewClient(s.client).OffsetForLeaderEpoch(ctx, request)
		end := ends[s.topic][partition]
		if err := errors.Join(err, end.Err); err != nil {
			return 0, fmt.Errorf("find the end of leader epoch %d in partition %d: %w", epoch, partition, err)
		}

		if end.EndOffset > at.SequenceNumber() {
			return epoch, nil
		}
		if end.EndOffset < 0 {
			break
		}
	}

	return epochOf(at), nil
}

// ExportOffsets commits the checkpoints as the offsets of the Kafka group with the same name. Both groups must be
// stopped. Kafka's consumers repeat the records that were handled ahead of a checkpoint, as with Concurrency.
//
// Unless allowRewind is set, it commits nothing if Kafka's group is further on in any partition, as it is if its
// consumers have run since an earlier export.
func (s *Stream) ExportOffsets(ctx context.Context, etcd *clientv3.Client, allowRewind bool) error {
	return s.whileStopped(ctx, etcd, func(claims map[int32]*etcdstore.Claim) error {
		var offsets kadm.Offsets
		var hasCheckpoints bool

		// Every partition gets an offset, even an empty one. Without one, Kafka's consumers start at the end by default.
		for partition, claim := range claims {
			stored, err := claim.Start()
			if err != nil {
				return err
			}
			hasCheckpoints = hasCheckpoints || !stored.IsZero()

			last, err := s.withinBounds(ctx, partition, stored)
			if err != nil {
				return err
			}
			offsets.AddOffset(s.topic, partition, last.SequenceNumber()+1, epochOf(last))
		}

		if !hasCheckpoints {
			return fmt.Errorf("group %v has no checkpoints: check its name and the etcd prefix", s.Source().Group)
		}
		return s.commitOffsets(ctx, offsets, allowRewind)
	})
}

// commitOffsets commits the offsets that differ from those of Kafka's group. It checks all of them first.
func (s *Stream) commitOffsets(ctx context.Context, offsets kadm.Offsets, allowRewind bool) error {
	committed, err := s.fetchOffsets(ctx)
	if err != nil {
		return err
	}

	var changed kadm.Offsets
	for _, next := range offsets.Sorted() {
		switch stored, found := committed.Lookup(s.topic, next.Partition); {
		case found && stored.At > next.At && !allowRewind:
			return fmt.Errorf("partition %d of Kafka group %s would move back from offset %d to %d, so nothing was "+
				"committed: to repeat those records, add --allow-rewind", next.Partition, s.group, stored.At, next.At)
		case !found || stored.At != next.At:
			changed.Add(next)
		}
	}

	if len(changed) == 0 {
		return nil
	}
	return kadm.NewClient(s.client).CommitAllOffsets(ctx, s.group, changed)
}

// fetchOffsets returns the committed offsets of Kafka's group, which need not exist.
func (s *Stream) fetchOffsets(ctx context.Context) (kadm.OffsetResponses, error) {
	committed, err := kadm.NewClient(s.client).FetchOffsets(ctx, s.group)
	if err := errors.Join(err, committed.Error()); err != nil && !errors.Is(err, kerr.GroupIDNotFound) {
		return nil, fmt.Errorf("fetch the offsets of Kafka group %s: %w", s.group, err)
	}
	return committed, nil
}

// withinBounds returns the position in the current log after which all unhandled records follow. last may be zero.
// If we committed an offset that is out of range, Kafka's consumers would skip to the end by default.
func (s *Stream) withinBounds(ctx context.Context, partition int32, last tenure.Position) (tenure.Position, error) {
	bounds, err := s.bounds(ctx, fmt.Sprint(partition))
	if err != nil {
		return tenure.Position{}, fmt.Errorf("get the bounds of partition %d: %w", partition, err)
	}

	isRecreated := last.Generation() != "" && last.Generation() != bounds.Generation
	switch {
	case isRecreated, last.SequenceNumber() <= bounds.Earliest.SequenceNumber():
		last = bounds.Earliest
	case last.SequenceNumber() > bounds.Latest.SequenceNumber():
		return tenure.Position{}, fmt.Errorf("partition %d was handled up to %v, but ends at %v: wait for open "+
			"transactions, or move the group back if the log was truncated", partition, last, bounds.Latest)
	}
	return last.WithGeneration(bounds.Generation), nil
}

// whileStopped calls migrate with claims on all partitions, which keep Tenure's consumers out. It fails if either
// group is running.
func (s *Stream) whileStopped(
	ctx context.Context, etcd *clientv3.Client, migrate func(map[int32]*etcdstore.Claim) error,
) (err error) {
	groups, err := kadm.NewClient(s.client).ListGroups(ctx)
	if err != nil {
		return fmt.Errorf("list Kafka's groups: %w", err)
	}
	if group, found := groups[s.group]; found && group.State != "Empty" {
		return fmt.Errorf("the Kafka group %s is %s, not Empty: stop its consumers first", s.group, group.State)
	}

	ids, err := s.partitions(ctx)
	if err != nil {
		return fmt.Errorf("list the partitions: %w", err)
	}

	store, err := etcdstore.New(ctx, etcd, nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close(ctx)) }()

	owned, err := store.Claim(ctx, s.Source().Group, "migration", ids, nil)
	if err != nil {
		return err
	}
	if len(owned) < len(ids) {
		return fmt.Errorf("partitions of %v have owners: stop its consumers first", s.Source().Group)
	}

	claims := make(map[int32]*etcdstore.Claim)
	for _, claim := range owned {
		partition, err := parsePartition(claim.Record().PartitionID)
		if err != nil {
			return err
		}
		claims[partition] = claim
	}
	return migrate(claims)
}

package etcdstore

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/shell"
)

// prepareStart reports whether a Processor can start at the checkpoint of a partition that the store has claimed.
func (cs *CheckpointStore) prepareStart(ctx context.Context, claim *Claim) (usable bool, err error) {
	start, found, unreadable := claim.StartCheckpoint()

	switch {
	case unreadable != nil:
		cs.logCorrupt(unreadable)
		return false, nil

	case !found:
		err = cs.writeFirstCheckpoint(ctx, claim)

	case cs.lacksOffset(start):
		cs.logMissingOffset(start)
		return false, nil

	case start.State.Ahead != "":
		// Processors ignore the list of events that were handled ahead of the position. One could repeat a key's older
		// event and then stop, and the next owner would skip the newer one.
		start.State.Ahead = ""
		err = claim.WriteCheckpoint(ctx, start)
	}

	// Another client was faster than our write. To the Processor, that is a lost claim, whereas an error would stop it.
	if errors.Is(err, tenure.ErrOwnershipLost) || errors.Is(err, tenure.ErrCheckpointConflict) {
		return false, nil
	}

	return err == nil, err
}

func (cs *CheckpointStore) logCorrupt(err error) {
	if errors.Is(err, tenure.ErrLaterFormat) {
		cs.session.Log.Error("checkpoint of a later version: this process cannot claim the partition", zap.Error(err))
		return
	}

	cs.session.Log.Error("corrupt checkpoint: the partition cannot be claimed until it is repaired or deleted",
		zap.Error(err))
}

// lacksOffset reports whether the processor needs an offset to start at a checkpoint that has none.
func (cs *CheckpointStore) lacksOffset(c tenure.Checkpoint) bool {
	return cs.options.NeedsOffset && c.Position.HasSequenceNumber() && record.NullableOffset(c) == nil
}

func (cs *CheckpointStore) logMissingOffset(start tenure.Checkpoint) {
	cs.session.Log.Error("checkpoint has no offset, which this client needs: the partition cannot be claimed",
		missingOffsetFields(start)...)
}

// missingOffsetFields names a checkpoint in the log, and the command that gives it an offset.
func missingOffsetFields(start tenure.Checkpoint) []zap.Field {
	flags := []string{"--to", "earliest"}
	if start.Position.SequenceNumber() >= 0 {
		to := fmt.Sprint("sequence:", start.Position.SequenceNumber())
		flags = []string{"--to", to, "--source", "eventhubs"}
	}

	reset := shell.Command("tenure checkpoint reset", start.Group.String(), start.PartitionID).With(flags...)

	return []zap.Field{
		zap.String("partition", start.PartitionID),
		zap.Int64("sequence_number", start.Position.SequenceNumber()),
		zap.String("remedy", "run: "+reset.String()),
	}
}

// startIn returns where a reader of the given event hub must start, given a stored checkpoint.
func (cs *CheckpointStore) startIn(hub string, c tenure.Checkpoint) tenure.Checkpoint {
	if !isSameHub(c.Position.Generation(), hub) {
		cs.session.Log.Warn("event hub was recreated, starting at its first event",
			zap.Stringer("group", c.Group), zap.String("partition", c.PartitionID),
			zap.String("checkpoint_of", c.Position.Generation()), zap.String("created", hub))

		c.Position = record.BeforeFirst().WithGeneration(c.Position.Generation())
	}

	return c
}

// toListed returns what a listing shows for a stored checkpoint, and the error of decoding it.
//
// If the Processor cannot start at a checkpoint, its claims are refused. But it may read the partition without a claim,
// or under an earlier one. If we omitted the checkpoint, it would then start at the latest event, and skip the others.
func (cs *CheckpointStore) toListed(c tenure.Checkpoint, corrupt error) tenure.Checkpoint {
	switch {
	case corrupt != nil:
		cs.logCorrupt(corrupt)
	case cs.options.NeedsOffset && record.NullableOffset(c) == nil:
		cs.session.Log.Warn("checkpoint has no offset: if this client reads the partition, it starts at the first event",
			missingOffsetFields(c)...)
	default:
		return c
	}

	c.Position = record.BeforeFirst().WithGeneration(c.Position.Generation())
	return c
}

// writeFirstCheckpoint applies [sdkstore.Options].FirstCheckpoint to a claimed partition that has no checkpoint.
func (cs *CheckpointStore) writeFirstCheckpoint(ctx context.Context, claim *Claim) error {
	owned := claim.Record()
	if cs.options.FirstCheckpoint == nil || owned.OwnerID == "" {
		return nil
	}

	at, err := cs.options.FirstCheckpoint(ctx, owned.Group, owned.PartitionID)
	if err == nil && !at.IsZero() {
		err = claim.Checkpoint(ctx, at)
	}

	if err != nil {
		return fmt.Errorf("write the first checkpoint of partition %.128q: %w", owned.PartitionID, err)
	}

	return nil
}

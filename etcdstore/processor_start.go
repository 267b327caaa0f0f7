package etcdstore

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// IsUnclaimable reports whether [ProcessorStore.ClaimOwnership] rejects a partition because of its checkpoint. It
// reports false if it cannot read the checkpoint.
func (p *ProcessorStore) IsUnclaimable(ctx context.Context, group tenure.Group, id string) bool {
	c, _, err := p.PeekCheckpoint(ctx, group, id)
	return errors.Is(err, tenure.ErrCorruptRecord) || (err == nil && p.lacksOffset(c))
}

// prepareStart reports whether a Processor can start at the checkpoint of a partition that the store has claimed.
func (p *ProcessorStore) prepareStart(ctx context.Context, claim *Claim) (usable bool, err error) {
	start, found, unreadable := claim.StartCheckpoint()

	switch {
	case unreadable != nil:
		p.logCorrupt(unreadable)
		return false, nil

	case !found:
		err = p.writeFirstCheckpoint(ctx, claim)

	case p.lacksOffset(start):
		p.logMissingOffset(start)
		return false, nil

	case start.Ahead != "":
		// Processors ignore the list of events that were handled ahead of the position. One could repeat a key's older
		// event and then stop, and the next owner would skip the newer one.
		start.Ahead = ""
		err = claim.WriteCheckpoint(ctx, start)
	}

	return err == nil, err
}

func (p *ProcessorStore) logCorrupt(err error) {
	p.session.Log.Error("corrupt checkpoint: the partition cannot be claimed until it is repaired or deleted",
		zap.Error(err))
}

// lacksOffset reports whether the processor needs an offset to start at a checkpoint that has none.
func (p *ProcessorStore) lacksOffset(c tenure.Checkpoint) bool {
	return p.options.NeedsOffset && c.Position.HasSequenceNumber() && record.NullableOffset(c) == nil
}

// wouldStrand reports whether a claim would take a partition from its owner although the processor cannot start at its
// checkpoint. The store would have to release it again, and it would stay unread until the owner's next round.
func (p *ProcessorStore) wouldStrand(ctx context.Context, o tenure.Ownership) bool {
	replacesOwner := o.ETag != "" && o.OwnerID != ""
	if !p.options.NeedsOffset || !replacesOwner {
		return false
	}

	if claim := p.latestClaim(partitionOf(o)); claim != nil && claim.Record().ETag == o.ETag {
		// It is a renewal.
		return false
	}

	start, _, err := p.PeekCheckpoint(ctx, o.Group, o.PartitionID)
	if err != nil || !p.lacksOffset(start) {
		// The claim decides.
		return false
	}

	p.logMissingOffset(start)

	return true
}

func (p *ProcessorStore) logMissingOffset(start tenure.Checkpoint) {
	to := "earliest"
	if start.Position.SequenceNumber() >= 0 {
		to = fmt.Sprintf("sequence:%d --source eventhubs", start.Position.SequenceNumber())
	}

	p.session.Log.Error("checkpoint has no offset, which this client needs: the partition cannot be claimed",
		zap.String("partition", start.PartitionID),
		zap.Int64("sequence_number", start.Position.SequenceNumber()), zap.String("remedy",
			fmt.Sprintf("tenure checkpoint reset '%s' '%s' --to %s", start.Group, start.PartitionID, to)))
}

// startIn returns where a reader of the given event hub must start, given a stored checkpoint.
func (p *ProcessorStore) startIn(hub string, c tenure.Checkpoint) tenure.Checkpoint {
	if !isSameHub(c.Position.Generation(), hub) {
		p.session.Log.Warn("event hub was recreated, starting at its first event",
			zap.Stringer("group", c.Group), zap.String("partition", c.PartitionID),
			zap.String("checkpoint_of", c.Position.Generation()), zap.String("created", hub))

		c.Position = record.BeforeFirst().WithGeneration(c.Position.Generation())
	}

	return c
}

// writeFirstCheckpoint applies [ProcessorOptions].FirstCheckpoint to a claimed partition that has no checkpoint.
func (p *ProcessorStore) writeFirstCheckpoint(ctx context.Context, claim *Claim) error {
	owned := claim.Record()
	if p.options.FirstCheckpoint == nil || owned.OwnerID == "" {
		return nil
	}

	at, err := p.options.FirstCheckpoint(ctx, owned.Group, owned.PartitionID)
	if err == nil && !at.IsZero() {
		err = claim.Checkpoint(ctx, at)
	}

	if err != nil {
		return fmt.Errorf("write the first checkpoint of partition %.128q: %w", owned.PartitionID, err)
	}

	return nil
}

package processorstore

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/hubrules"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/storeaccess"
)

// ReadCheckpoint is [Store.ListCheckpoints] for one partition. A corrupt checkpoint is a [tenure.ErrCorruptRecord].
func (p *Store) ReadCheckpoint(
	ctx context.Context, group tenure.Group, id string,
) (c tenure.Checkpoint, found bool, err error) {
	stream := p.readStream(ctx, group)
	c, revision, err := p.getCheckpoint(ctx, group, id)
	if err != nil {
		return c, false, err
	}
	c = p.startIn(stream, c)
	if r := p.reader(partition{group, id}); r != nil {
		r.listed(revision, record.NullableNumber(c.Position))
	}
	return c, revision > 0, nil
}

// PeekCheckpoint returns a partition's checkpoint as it is stored. Unlike [Store.ReadCheckpoint], it does not assume
// that a reader starts there.
func (p *Store) PeekCheckpoint(
	ctx context.Context, group tenure.Group, id string,
) (c tenure.Checkpoint, found bool, err error) {
	c, revision, err := p.getCheckpoint(ctx, group, id)
	return c, revision > 0, err
}

// IsUnclaimable reports whether [Store.ClaimOwnership] refuses a partition because of its checkpoint. It reports false
// if it cannot read the checkpoint.
func (p *Store) IsUnclaimable(ctx context.Context, group tenure.Group, id string) bool {
	c, _, err := p.getCheckpoint(ctx, group, id)
	return errors.Is(err, tenure.ErrCorruptRecord) || err == nil && p.lacksOffset(c)
}

// getCheckpoint returns a partition's checkpoint and its ModRevision, which is 0 if there is none.
func (p *Store) getCheckpoint(
	ctx context.Context, group tenure.Group, id string,
) (c tenure.Checkpoint, revision int64, err error) {
	ctx, leave, err := p.session.Enter(ctx, record.Validate(group).Err())
	if err != nil {
		return c, 0, err
	}
	defer leave()
	response, err := p.session.Txn.Get(ctx, p.session.Keys.Key(group, record.KindCheckpoint, id))
	if err != nil || len(response.Kvs) == 0 {
		return c, 0, err
	}
	kv := response.Kvs[0]
	if c, err = record.ReadCheckpoint(group, id, kv); err != nil {
		return c, 0, record.Corrupt(kv, err)
	}
	return c, kv.ModRevision, nil
}

// lacksOffset reports whether the processor needs an offset to start at a checkpoint that has none.
func (p *Store) lacksOffset(c tenure.Checkpoint) bool {
	return p.options.NeedsOffset && c.Position.HasSequenceNumber() && record.NullableOffset(c) == nil
}

// wouldStrand reports whether a claim would take a partition from its owner although the processor cannot start at its
// checkpoint. The store would have to release it again, and it would stay unread until the owner's next round.
func (p *Store) wouldStrand(ctx context.Context, o tenure.Ownership) bool {
	if !p.options.NeedsOffset || o.ETag == "" || o.OwnerID == "" {
		return false
	}
	if r := p.reader(partitionOf(o)); r != nil && r.latest().Record().ETag == o.ETag {
		return false // It is a renewal.
	}
	start, _, err := p.getCheckpoint(ctx, o.Group, o.PartitionID)
	if err != nil || !p.lacksOffset(start) {
		return false // The claim decides.
	}
	p.logMissingOffset(start)
	return true
}

func (p *Store) logMissingOffset(start tenure.Checkpoint) {
	to := "earliest"
	if start.Position.SequenceNumber() >= 0 {
		to = fmt.Sprintf("sequence:%d --source eventhubs", start.Position.SequenceNumber())
	}
	p.session.Log.Error("checkpoint has no offset, which this client needs: the partition cannot be claimed",
		zap.String("partition", start.PartitionID),
		zap.Int64("sequence_number", start.Position.SequenceNumber()), zap.String("remedy",
			fmt.Sprintf("tenure checkpoint reset '%s' '%s' --to %s", start.Group, start.PartitionID, to)))
}

// startIn returns where a reader of the event hub that stream identifies must start, given a stored checkpoint.
func (p *Store) startIn(stream string, c tenure.Checkpoint) tenure.Checkpoint {
	if isOfEarlierHub(c, stream) {
		p.session.Log.Warn("event hub was recreated, starting at its first event", zap.String("partition", c.PartitionID),
			zap.String("checkpoint_of", c.Position.Generation()), zap.String("created", stream))
		c.Position = hubrules.BeforeFirst().WithGeneration(c.Position.Generation())
	}
	return c
}

// writeFirstCheckpoint applies [Options].FirstCheckpoint to a claimed partition that has no checkpoint.
func (p *Store) writeFirstCheckpoint(ctx context.Context, o *etcdstore.Claim) error {
	owned := o.Record()
	if p.options.FirstCheckpoint == nil || owned.OwnerID == "" {
		return nil
	}
	at, err := p.options.FirstCheckpoint(ctx, owned.Group, owned.PartitionID)
	if err == nil && !at.IsZero() {
		err = storeaccess.Claim(o).Checkpoint(ctx, tenure.Checkpoint{Position: at})
	}
	if err != nil {
		return fmt.Errorf("write the first checkpoint of partition %.128q: %w", owned.PartitionID, err)
	}
	return nil
}

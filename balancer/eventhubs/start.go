package eventhubs

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/hubclient"
	"github.com/tenure-go/tenure/internal/record"
)

// hubAge is the maximum age of the hub's cached properties when a partition is opened. A hub cannot be deleted and
// recreated in that time.
const hubAge = time.Second

// begin determines where reading starts. If that differs from after, the first page reports it.
func (r *reader) begin(ctx context.Context, after tenure.Position) error {
	r.checked = slices.MaxFunc([]time.Time{time.Now().Add(-hubAge), r.client.Dialed(), *r.linkLost.Load()},
		time.Time.Compare)
	properties, err := r.client.HubProperties(ctx, r.checked)
	if err != nil {
		return err
	}
	if !slices.Contains(properties.PartitionIDs, r.partition.ID) {
		return tenure.Permanent(fmt.Errorf("event hub %s has no partition %s: it has %d partitions", properties.Name,
			r.partition.ID, len(properties.PartitionIDs)))
	}
	r.generation = hubclient.GenerationOf(properties)
	at, err := r.resolve(ctx, withoutPlaceholders(after))
	if err != nil || at.IsZero() {
		return err
	}
	r.resumeAfter(at.WithGeneration(r.generation))
	r.announce = r.last != after
	return nil
}

// resolve returns the position to read after, or zero if Event Hubs has to resolve r.start itself.
func (r *reader) resolve(ctx context.Context, after tenure.Position) (tenure.Position, error) {
	if after.IsZero() {
		r.start = startWithout(r.options.StartPositions, r.partition.ID)
		r.partition.Logger().Info("starting without a checkpoint", zap.String("start", describe(r.start)))
		if !isLatest(r.start) && !isSet(r.start.Earliest) {
			return after, nil
		}
	}
	var end azeventhubs.PartitionProperties
	if after.IsZero() || after.Generation() == "" { // Operators and the SDKs' processors write no generation.
		var err error
		if end, err = r.client.GetPartitionProperties(ctx, r.partition.ID, nil); err != nil {
			return after, fmt.Errorf("get the end of partition %s of %s: %w", r.partition.ID, r.Group(), err)
		}
	}
	switch {
	case after.IsZero() && !isLatest(r.start):
		return beforeRetained(end), nil
	case after.IsZero():
		return tenure.At(end.LastEnqueuedSequenceNumber).WithOffset(end.LastEnqueuedOffset), nil
	case hubclient.IsOfEarlierHub(end, r.generation, after):
		r.partition.Logger().Warn("event hub was recreated, starting at its first event",
			zap.String("checkpoint_of", after.Generation()),
			zap.String("created", r.generation), zap.Int64("checkpoint", after.SequenceNumber()))
		return record.BeforeFirst(), nil
	}
	return after, nil
}

func (r *reader) resumeAfter(at tenure.Position) { r.last, r.start = at, startAfter(at) }

// checkHub returns an error if the hub was recreated, because positions are valid only within one hub. The SDK may have
// reconnected silently.
func (r *reader) checkHub(ctx context.Context) error {
	if dialed := r.client.Dialed(); dialed.After(r.checked) {
		if _, err := r.client.HubProperties(ctx, dialed); err != nil {
			return err
		}
		r.checked = dialed
	}
	if r.client.Generation() != r.generation {
		return tenure.Permanent(errRecreated)
	}
	return nil
}

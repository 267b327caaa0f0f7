package eventhubs

import (
	"context"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer/consumer"
	"github.com/tenure-go/tenure/internal/hubclient"
	"github.com/tenure-go/tenure/internal/record"
)

// hubAge is the maximum age of the hub's cached properties when a partition is opened. A hub cannot be deleted and
// recreated in that time.
const hubAge = time.Second

// Bounds implements [consumer.Bounded]. The generation is the hub's creation time.
func (s *Stream) Bounds(ctx context.Context, partition string) (consumer.Bounds, error) {
	generation, _, err := s.generationWith(ctx, partition)
	if err != nil {
		return consumer.Bounds{}, err
	}

	properties, err := s.client.PartitionProperties(ctx, partition, time.Now())
	if err != nil {
		return consumer.Bounds{}, fmt.Errorf("%s: %w", s.Group(), err)
	}

	return consumer.Bounds{
		Generation:     generation,
		Earliest:       beforeRetained(properties),
		Latest:         tenure.At(properties.LastEnqueuedSequenceNumber).WithOffset(properties.LastEnqueuedOffset),
		NeverTruncated: true,
	}, nil
}

// generationWith returns the generation of the hub, which must have the partition. Reconnections up to the returned
// time have not changed it.
func (s *Stream) generationWith(ctx context.Context, partition string) (string, time.Time, error) {
	since := slices.MaxFunc([]time.Time{time.Now().Add(-hubAge), s.client.Dialed(), *s.linkLost.Load()}, time.Time.Compare)
	properties, err := s.client.HubProperties(ctx, since)
	if err != nil {
		return "", since, err
	}

	if !slices.Contains(properties.PartitionIDs, partition) {
		return "", since, tenure.Permanent(fmt.Errorf("event hub %s has no partition %s: it has %d partitions",
			properties.Name, partition, len(properties.PartitionIDs)))
	}

	return hubclient.GenerationOf(properties), since, nil
}

// begin translates a position for Event Hubs. If it contained placeholders, the first page reports it without them.
func (r *reader) begin(ctx context.Context, after tenure.Position) (err error) {
	r.generation, r.checked, err = r.generationWith(ctx, r.partition.ID)
	if err != nil {
		return err
	}

	if after.Generation() != "" && after.Generation() != r.generation {
		return tenure.Permanent(errRecreated)
	}

	if after.IsZero() {
		r.start = startWithout(r.options.StartPositions, r.partition.ID)
		r.partition.Logger().Info("starting without a checkpoint", zap.String("start", describe(r.start)))
		return nil
	}

	lastExpired := int64(-1)
	if after.Offset() == record.BeforeFirst().Offset() {
		// Bounds has just cached them.
		properties, err := r.client.PartitionProperties(ctx, r.partition.ID, r.checked)
		if err != nil {
			return err
		}

		lastExpired = beforeRetained(properties).SequenceNumber()
	}

	r.resumeAfter(withoutPlaceholders(after, lastExpired).WithGeneration(r.generation))
	r.announce = r.last != after
	return nil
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

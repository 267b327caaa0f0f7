package sdkadapter

import (
	"context"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/hubclient"
	"github.com/tenure-go/tenure/internal/hublink"
	"github.com/tenure-go/tenure/internal/loglimit"
)

// hubAge is the age up to which the hub's properties are current. A hub cannot be recreated in that time.
const hubAge = time.Second

// areOtherHubs reports whether two generations are known to differ. An empty one matches any.
func areOtherHubs(a, b string) bool { return a != "" && b != "" && a != b }

// generationFor returns the generation of the hub that a new client reads.
//
// It is normally that of the source's latest query, which saves a takeover a round trip. If the hub has been recreated
// since, the client's checkpoints count as the old hub's, and the next query makes the partition start over.
func generationFor(ctx context.Context, h hub, run *driver.Run) (string, error) {
	stored := run.Stored()
	generation := h.Generation()

	lacksGeneration := stored.Generation() == "" && generation != "" && !stored.IsZero()
	if !lacksGeneration && !areOtherHubs(stored.Generation(), generation) {
		return generation, nil
	}

	// Another member may have noticed a new hub before us. We must not take its checkpoint for a deleted hub's.
	if _, err := h.HubProperties(ctx, time.Now().Add(-hubAge)); err != nil {
		return "", err
	}

	generation = h.Generation()

	switch {
	case lacksGeneration:
		return generation, adoptCheckpoint(ctx, h, run, generation)
	case areOtherHubs(stored.Generation(), generation):
		logRecreation(run, generation)
	}

	return generation, nil
}

// adoptCheckpoint gives the hub's generation to a checkpoint that has none, such as an imported one. If the hub were
// recreated before the program's first checkpoint, it would pass for the new hub's, and skip its first events.
//
// If the checkpoint is past the partition's end, that has happened already.
func adoptCheckpoint(ctx context.Context, h hub, run *driver.Run, generation string) error {
	properties, err := h.GetPartitionProperties(ctx, run.ID, nil)
	if err != nil {
		return fmt.Errorf("get the properties of partition %s: %w", run.ID, err)
	}

	adopted := run.Stored()
	if hubclient.IsOfEarlierHub(properties, generation, adopted.Position) {
		// Only the operator can tell a typo from a position of an earlier hub.
		if adopted.State.Reset {
			return fmt.Errorf("%s. (it was reset to %v, but the partition ends at %d)",
				hublink.CheckpointRemedy(h.Group(), run.ID), adopted.Position, properties.LastEnqueuedSequenceNumber)
		}

		logRecreation(run, generation)
		adopted = driver.Progress{Position: tenure.Earliest()}
	}

	adopted.Position = adopted.WithGeneration(generation)

	return run.Flush(func() driver.Progress { return adopted })
}

func logRecreation(run *driver.Run, generation string) {
	stored := run.Stored()
	loglimit.Off(run.Log).Warn("partition was recreated, starting at its first event", zap.String("partition", run.ID),
		zap.String("checkpoint_of", stored.Generation()), zap.String("generation", generation),
		zap.Int64("checkpoint", stored.SequenceNumber()))
}

package hublink

import (
	"context"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"go.uber.org/zap"
)

const (
	// gapPause is how long to ignore gaps after one that was not caused by expired events. A compacted hub has many.
	gapPause = time.Minute

	// gapTimeout is how long the events after a gap wait for the query that explains it.
	gapTimeout = 10 * time.Second
)

// Gaps explains the gaps between the sequence numbers of a partition. It is not safe for concurrent use.
type Gaps struct {
	Partition string
	Query     func(ctx context.Context, partition string) (azeventhubs.PartitionProperties, error)
	Log       *zap.Logger

	compactedAt time.Time // when a gap was last found that expiry did not cause
}

// AreIgnored reports whether the hub seems to be compacted. It may then have a gap after every event, and each would
// cost a query.
func (g *Gaps) AreIgnored() bool { return time.Since(g.compactedAt) < gapPause }

// Expired returns how many of the events between two sequence numbers have expired.
func (g *Gaps) Expired(ctx context.Context, last, next int64) int64 {
	if next <= last+1 || g.AreIgnored() {
		return 0
	}

	bounded, cancel := context.WithTimeout(ctx, gapTimeout)
	defer cancel()

	properties, err := g.Query(bounded, g.Partition)
	if err != nil {
		g.Log.Warn("gap between events, checking for expired events failed",
			zap.Int64("after", last), zap.Int64("before", next), zap.Error(err))

		// In a compacted hub, each further event would wait as long.
		if bounded.Err() != nil {
			g.compactedAt = time.Now()
		}

		return 0
	}

	// Only the numbers before the partition's beginning have expired. A gap after it comes from compaction.
	expired := min(next, properties.BeginningSequenceNumber) - last - 1
	if expired <= 0 {
		g.compactedAt = time.Now()
	}

	return max(expired, 0)
}

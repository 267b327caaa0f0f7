package memberctx

import (
	"context"
	"time"
)

// Defaults of balancer.Options that package consumer needs too.
const (
	DefaultCheckpointInterval = 5 * time.Second
	DefaultDrainTimeout       = 25 * time.Second
)

type batchLimitKey struct{}

// BatchLimit returns the maximum size of a partition's next batch. It is called under the partition's lock, so it must
// not block.
type BatchLimit func(partition string) int

// WithBatchLimit returns a context for Consumer.Run. "tenure consume" uses it, because it cannot know in advance how
// many events its reader accepts within the drain timeout.
func WithBatchLimit(ctx context.Context, limit BatchLimit) context.Context {
	return context.WithValue(ctx, batchLimitKey{}, limit)
}

// BatchLimitOf returns the context's limit, or nil.
func BatchLimitOf(ctx context.Context) BatchLimit {
	limit, _ := ctx.Value(batchLimitKey{}).(BatchLimit)
	return limit
}

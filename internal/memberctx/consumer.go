package memberctx

import (
	"context"
	"time"

	"go.uber.org/zap"
)

// Defaults of balancer.Options that package consumer needs too.
const (
	DefaultCheckpointInterval = 5 * time.Second
	DefaultDrainTimeout       = 25 * time.Second
)

// Env is package consumer's internal API for the module's own streams and ledgers. It is carried by the contexts of
// Stream.Partitions, Stream.Open and Reader.Read, and of handlers, sinks and ledgers.
type Env struct {
	// Log has the field "partition", except in Stream.Partitions.
	Log *zap.Logger

	// Mixed reports whether the group has owners that are not members. It returns false in Stream.Partitions.
	Mixed func() bool

	// Duplicates counts events that were read again and deduplicated, because a ledger records them as applied. The
	// first call of an ownership is logged, with first and last as the range of sequence numbers that will be
	// deduplicated.
	Duplicates func(events int, first, last int64)

	// Draining is closed when the partition should be released. A ledger whose Apply is still waiting to start its work
	// then returns [ErrStopped]. It is nil in Stream.Partitions.
	Draining <-chan struct{}

	// Fatal makes the consumer drain and leave. Consumer.Run then returns err.
	Fatal func(err error)
}

type (
	envKey        struct{}
	batchLimitKey struct{}
)

// WithEnv returns a context for a stream or a ledger.
func WithEnv(ctx context.Context, env Env) context.Context {
	return context.WithValue(ctx, envKey{}, env)
}

// EnvOf returns the context's environment. Unset fields are filled with no-ops, because programs can also open a stream
// without a consumer.
func EnvOf(ctx context.Context) Env {
	env, _ := ctx.Value(envKey{}).(Env)
	if env.Log == nil {
		env.Log = zap.NewNop()
	}
	if env.Mixed == nil {
		env.Mixed = func() bool { return false }
	}
	if env.Duplicates == nil {
		env.Duplicates = func(int, int64, int64) {}
	}
	if env.Fatal == nil {
		env.Fatal = func(error) {}
	}
	return env
}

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

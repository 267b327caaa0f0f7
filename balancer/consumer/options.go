package consumer

import (
	"cmp"
	"math"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/memberctx"
	"github.com/tenure-go/tenure/internal/record"
)

// Options configure a consumer.
type Options struct {
	// Options configure the consumer as a member of its group. StallLimit applies to each call of the handler: when it
	// expires, the context is canceled and the partition restarts. If the call then returns, and its events have
	// sequence numbers, it counts as failed unless its error is transient: a batch is split, and a single event has
	// used one of the attempts of SkipAfter. Lag defaults to the method of a [Lagger].
	balancer.Options

	// Concurrency is the maximum number of concurrent calls per partition. Events with the same key stay in order, and a
	// key that fails delays only itself. It requires a sequence number for each event. Defaults to 1, which keeps all
	// events of a partition in order.
	//
	// Concurrent batches share the waiting events, so they are full only while there are enough for all calls. New logs
	// a warning if CheckpointCount or ReadAhead is too low for that.
	Concurrency int

	// RetryDelay is the delay before the first retry. It doubles up to a minute. Defaults to 1 s.
	RetryDelay time.Duration

	// SkipAfter is the number of failed attempts after which an event is skipped. "tenure event list" shows skipped
	// events; those without a sequence number need [Handler.OnSkip]. Each process counts its own attempts. An outage of a
	// dependency skips good events too, unless its errors are marked with [tenure.Transient]. Defaults to 0: skip only
	// after an error that is [tenure.Permanent].
	SkipAfter int

	// MaxConsecutiveSkips limits the damage of a broken deployment or dependency: after this many skips without a
	// success, the partition keeps retrying its next event instead. If events have sequence numbers, the count survives
	// restarts and moves, in the records of skipped events: exactly at a Concurrency of 1, and approximately above it.
	// Errors that are [tenure.Permanent] count too, so by default the eleventh in a row blocks the partition: to ignore
	// an event, return nil. Defaults to 10.
	MaxConsecutiveSkips int

	// CheckpointCount is the maximum number of processed events of a partition without a checkpoint, and so of those that
	// a crash repeats. If only pages have positions, a crash also repeats the current page. No batch is larger, and
	// concurrent batches share a quarter of it. Defaults to 1,000, or if that is more, to the batch size, or with
	// Concurrency to 4 × Concurrency × the batch size.
	CheckpointCount int

	// ReadAhead is the maximum number of events of a partition to request at a time. Up to twice as many wait in memory,
	// as far as BufferBytes allows. It must be at least the batch size. Defaults to 1,000, or if that is more, to the
	// batch size, or with Concurrency to 2 × Concurrency × the batch size, up to 10,000.
	ReadAhead int

	// BufferBytes is the approximate memory for events that were read and are not yet processed, according to
	// [Event].Size. All partitions of the consumer share it equally. Each may exceed its share by one event, or by one
	// page of [Poll]. Defaults to 64 MiB.
	BufferBytes int64
}

// mostReadAhead limits the default of ReadAhead for concurrent batches. Each event in memory can add a range to the
// checkpoint's list, which must fit into a record.
const mostReadAhead = 10_000

// withDefaults returns the options with defaults filled in, and reports each invalid option that is the consumer's own.
func (o *Options) withDefaults(batchSize int, isSink bool, problems *record.Problems) Options {
	var filled Options
	if o != nil {
		filled = *o
	}
	check := problems.At("Options").Check
	const notNegative = "0 or more"
	check(filled.Concurrency >= 0, "Concurrency", filled.Concurrency, notNegative)
	check(filled.Concurrency <= 1 || !isSink, "Concurrency", filled.Concurrency,
		"at most 1 with Into, because the methods of a sink are never called concurrently")
	check(filled.RetryDelay >= 0, "RetryDelay", filled.RetryDelay, notNegative)
	check(filled.SkipAfter >= 0, "SkipAfter", filled.SkipAfter, notNegative)
	check(filled.MaxConsecutiveSkips >= 0, "MaxConsecutiveSkips", filled.MaxConsecutiveSkips, notNegative)
	check(filled.CheckpointCount >= 0, "CheckpointCount", filled.CheckpointCount, notNegative)
	check(filled.ReadAhead == 0 || filled.ReadAhead >= max(batchSize, 1), "ReadAhead", filled.ReadAhead,
		"0, or at least the batch size")
	check(filled.BufferBytes >= 0, "BufferBytes", filled.BufferBytes, notNegative)

	filled.Concurrency = cmp.Or(filled.Concurrency, 1)
	filled.RetryDelay = cmp.Or(filled.RetryDelay, time.Second)
	filled.MaxConsecutiveSkips = cmp.Or(filled.MaxConsecutiveSkips, 10)
	inCalls := 0
	if n := filled.Concurrency; n > 1 {
		inCalls = n * min(batchSize, math.MaxInt/4/n)
	}
	filled.CheckpointCount = cmp.Or(filled.CheckpointCount, max(1000, batchSize, 4*inCalls))
	filled.ReadAhead = cmp.Or(filled.ReadAhead, max(1000, batchSize, filled.Concurrency, min(2*inCalls, mostReadAhead)))
	filled.BufferBytes = cmp.Or(filled.BufferBytes, 64<<20)
	filled.CheckpointInterval = cmp.Or(filled.CheckpointInterval, memberctx.DefaultCheckpointInterval)
	filled.DrainTimeout = cmp.Or(filled.DrainTimeout, memberctx.DefaultDrainTimeout)
	filled.Logger = loglimit.New(filled.Logger)
	return filled
}

// largestCall returns how many events a call may have.
func (o *Options) largestCall(batchSize int) int {
	if o.Concurrency == 1 {
		return min(batchSize, o.CheckpointCount)
	}
	// So calls need not wait while a checkpoint is being written.
	return min(batchSize, max(1, o.CheckpointCount/4/o.Concurrency))
}

// warnOfSmallBatches logs if the options keep concurrent batches below their size.
func (o *Options) warnOfSmallBatches(batchSize int) {
	size := min(o.largestCall(batchSize), max(1, o.ReadAhead/o.Concurrency))
	if o.Concurrency > 1 && size < batchSize {
		o.Logger.Warn("batches will be smaller than requested", zap.Int("events", size), zap.String("remedy",
			"set Options.CheckpointCount to 4 times and ReadAhead to 2 times the product of Concurrency and the size"))
	}
}

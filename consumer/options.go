package consumer

import (
	"cmp"
	"math"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/defaults"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/validate"
)

// Options configures a consumer.
type Options struct {
	// Options configures the consumer as a member of its group. The stream's [Source] provides the defaults for Lag and
	// BalanceBy.
	//
	// StallLimit is the deadline of each call of the handler or of OnSkip, and cancels no other. A call that returns
	// later fails with [balancer.ErrStalled], even if it returns nil, and its error keeps its class. If it is still
	// running 5 s later, the partition restarts, on another member if necessary, so its effects can overlap with those
	// of the retry. It then uses an attempt, or the events of its batch are tried one by one. A minute later,
	// [Consumer.Alive] fails. Opening a ledger, and its methods other than Apply, get at least a minute.
	//
	// The deadline costs each call a few microseconds and allocations, which matters only for a handler that does almost
	// nothing. Without StallLimit, there is no such cost.
	//
	// In a [Loop], StallLimit applies only to OnSkip, and to the time before the first Receive, for which it is at least a
	// minute. After that, the Loop's own ackWait applies.
	balancer.Options

	// Concurrency is the maximum number of concurrent calls per partition. Events with the same key stay in order, and
	// other keys pass a failing or slow one, within the limits in the package's section "Failing and slow keys". For a
	// [Loop], it must not be above 1: start your own goroutines.
	//
	// Batches are small while calls are idle, and grow once all are busy. For fewer and larger batches, lower Concurrency.
	// New logs a warning if CheckpointCount or ReadAhead is too low for full batches.
	//
	// Defaults to 1, which keeps all events of a partition in order.
	Concurrency int

	// RetryDelay is the delay before the first retry. It doubles up to a minute. While all calls fail, it is also the
	// minimum time between the retries of several keys. Defaults to 1 s.
	RetryDelay time.Duration

	// SkipAfter is the number of failed attempts after which an event is skipped. Attempts are stored with the checkpoint,
	// so they add up across moves and restarts. "tenure event list" shows skipped events. In a [Loop], SkipAfter applies
	// only to events that cannot be decoded.
	//
	// During an outage of a dependency, good events are skipped too, unless the errors are marked with [tenure.Transient].
	// While a dependency is assumed to be down, only the failures of the oldest event are attempts, see
	// docs/go/failures.md#every-call-fails.
	//
	// Defaults to 0: skip only after a [tenure.Permanent] error.
	SkipAfter int

	// MaxConsecutiveSkips limits the damage from a broken deployment or dependency: after this many skips without a
	// success, the partition keeps retrying its next event instead. [tenure.Permanent] errors count too, so by default the
	// eleventh in a row blocks the partition. To ignore an event, return nil. If the events are to blame, an operator
	// lets them through with "tenure partition retry --allow-skips".
	//
	// The count is stored in the checkpoint, so it survives restarts and moves, unless the checkpoint has passed a gap
	// since the last skip. A reset of the checkpoint clears it. [Receiver.StartAfter] has two exceptions to the limit.
	//
	// Defaults to 10.
	MaxConsecutiveSkips int

	// CheckpointCount is the maximum number of events that a partition may process beyond its stored checkpoint, and so
	// bounds how many a crash repeats. A partition that handles well under this many events per CheckpointInterval writes
	// only the periodic checkpoints. So by default, a crash repeats up to 5 s of its events, as with Kafka's automatic
	// commits.
	//
	// It also caps the batch size, and concurrent batches share a quarter of it. The events in running calls count, so a
	// value below Concurrency limits the calls, and New logs a warning.
	//
	// A low value can fill etcd. While a key fails, each checkpoint repeats the growing list of the events that have
	// passed it.
	//
	// For a [Loop], only the acknowledged events before the oldest unacknowledged one count. Receive waits for the
	// checkpoint at this limit, or after one CheckpointInterval's worth. Ack does not wait, so a crash can also repeat the
	// events that the handler holds at that moment.
	//
	// Defaults to the largest of 10,000, the batch size, and (if Concurrency is above 1) 4 × Concurrency × the batch size.
	CheckpointCount int

	// ReadAhead is the maximum number of events to request from a partition at a time. Up to twice as many are buffered.
	// Events that pile up behind a failing or slow key come on top, so a backlog with fewer keys than Concurrency fills
	// BufferBytes. In a [Loop], both limits apply only to the events that wait for Receive.
	//
	// It must be at least the batch size. Defaults to the largest of 1,000, the batch size, Concurrency, and (if
	// Concurrency is above 1) min(2 × Concurrency × the batch size, 10,000).
	ReadAhead int

	// BufferBytes is the approximate memory limit for events that are read but not yet processed, see [Event].Size. Give a
	// container about three times that much memory, because the garbage collector needs room too.
	//
	// The limit is divided equally among the consumer's partitions. Each may exceed its share by one event, or by one page
	// of [Poll]. While all partitions together hold one and a half times the limit, each reads only one event at a time.
	// An event counts with its Size, the lengths of its key and offset, and 470 bytes of overhead.
	//
	// Defaults to 64 MiB.
	BufferBytes int64
}

// readAheadCap caps the default ReadAhead for concurrent batches. Each buffered event can add a range to the
// checkpoint's list, and calls wait while that is full.
const readAheadCap = 10_000

// withDefaults returns the options with defaults filled in. It validates all but the embedded [balancer.Options].
func (o *Options) withDefaults(batchSize int, problems *validate.Problems) Options {
	var filled Options
	if o != nil {
		filled = *o
	}

	check := problems.At("Options").Check
	const notNegative = "0 or more"
	check(filled.Concurrency >= 0, "Concurrency", filled.Concurrency, notNegative)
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

	// Concurrent batches need limits that grow with the events in all calls. The product is capped so that four times as
	// much does not overflow.
	var inCalls int
	if n := filled.Concurrency; n > 1 {
		inCalls = n * min(batchSize, math.MaxInt/4/n)
	}

	filled.CheckpointCount = cmp.Or(filled.CheckpointCount, max(defaults.CheckpointCount, batchSize, 4*inCalls))
	filled.ReadAhead = cmp.Or(filled.ReadAhead, max(1000, batchSize, filled.Concurrency, min(2*inCalls, readAheadCap)))
	filled.BufferBytes = cmp.Or(filled.BufferBytes, 64<<20)
	filled.CheckpointInterval = cmp.Or(filled.CheckpointInterval, defaults.CheckpointInterval)
	filled.DrainTimeout = cmp.Or(filled.DrainTimeout, defaults.DrainTimeout)
	filled.Logger = loglimit.New(filled.Logger)
	return filled
}

// largestCall returns the maximum number of events in a call.
func (o *Options) largestCall(batchSize int) int {
	if o.Concurrency == 1 {
		return min(batchSize, o.CheckpointCount)
	}

	// Leave enough headroom for calls to continue while a checkpoint is being written.
	return min(batchSize, max(1, o.CheckpointCount/4/o.Concurrency))
}

// warnOfLimits logs if the options keep concurrent calls below their number, or their batches below their size.
func (o *Options) warnOfLimits(batchSize int) {
	if o.CheckpointCount < o.Concurrency {
		o.Logger.Warn("calls will be fewer than requested, and a slow key can stop the others",
			zap.Int("events", o.CheckpointCount), zap.String("remedy", "set Options.CheckpointCount to 4 times Concurrency"))
	}

	size := min(o.largestCall(batchSize), max(1, o.ReadAhead/o.Concurrency))
	if o.Concurrency > 1 && size < batchSize {
		o.Logger.Warn("batches will be smaller than requested", zap.Int("events", size), zap.String("remedy",
			"set Options.CheckpointCount to 4 times and ReadAhead to 2 times the product of Concurrency and the size"))
	}
}

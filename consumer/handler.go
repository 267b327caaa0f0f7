package consumer

import (
	"context"
	"time"

	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/validate"
)

// Handler processes events. Create one with [Each], [Batch], [Loop] or package exactlyonce. It is called concurrently
// for different partitions. A Loop has its own rules for failures.
//
// A call that returns an error or panics is retried with exponential backoff, which starts over for each event. Later
// events of the partition wait (with [Options].Concurrency, only events with the same key). By default no event is ever
// skipped: see [Options].SkipAfter, [tenure.Permanent] and [tenure.Transient].
//
// Even after a [tenure.Permanent] error, an event is retried instead of skipped if [Options].MaxConsecutiveSkips events
// in a row were already skipped.
type Handler[T any] struct {
	size    int
	wait    time.Duration
	ackWait time.Duration // of a [Loop]

	// Exactly one of these is set.
	handle     func(ctx context.Context, events []Event[T]) error
	openLedger func(ctx context.Context, p *Partition) (driver.EventLedger[Event[T]], error)
	loop       func(ctx context.Context, r *Receiver[T]) error

	onSkip     func(ctx context.Context, event Event[T], cause error) error
	wantOnSkip bool
}

// Each returns a handler that processes one event at a time. Returning nil means that the effect is durable: to buffer
// events, use [Batch].
//
// To ignore an event, return nil. [tenure.Permanent] is not a filter: by default, the eleventh consecutive skip is
// refused and blocks the partition.
func Each[T any](handle func(ctx context.Context, event Event[T]) error) Handler[T] {
	if handle == nil {
		return Handler[T]{size: 1}
	}

	return Batch(1, 0, func(ctx context.Context, events []Event[T]) error { return handle(ctx, events[0]) })
}

// Batch returns a handler that processes up to size events of one partition at a time, waiting at most wait for a batch
// to fill. Use it for a transaction or an idempotent bulk write: a batch must succeed or fail as a whole. If batching
// saves no time, use [Each].
//
// Choose a size that the destination accepts, and that takes less than half the drain timeout, because a move or a
// shutdown waits for the call in progress. If a batch fails, the consumer splits it to find the bad event.
//
// With a wait of 0, a batch has the events that the stream has read together. Event Hubs collects those for up to 5 ms.
// In a partition that has caught up, any other wait replaces that delay, so the lowest latency needs a tiny wait, or
// [Each].
//
// # Failed batches
//
// A batch that fails is halved, until it is small enough to succeed or the bad event is alone. The halves are tried in
// order: immediately, or after [Options].RetryDelay if the error is transient. Batches grow again as calls succeed. A
// retry can have other events than the call that has failed. Only a call with a single event counts as an attempt, is
// reported to the operator, or can be skipped. This also applies to [tenure.Permanent].
//
// # Rate limits
//
// A batch with one key, as always without Concurrency, stays whole for its first three transient errors, and after
// [tenure.RetryAfter]. So mark the errors of a strict rate limit with RetryAfter, or batches shrink to single events.
// Batches of several keys do so even then, so do not use Concurrency against a limit that all keys share.
//
// RetryAfter delays all keys of a batch, and one that shares a batch of 100 with a throttled key may wait for seven
// such delays. If keys fail independently, use [Each].
//
// # Batches that do not fill
//
// A drain does not wait for a batch to fill: the next owner reads those events again. Nor does a batch wait for more
// events than fit in [Options].BufferBytes. With [Options].Concurrency, the waiting events are divided among the idle
// calls, even after the wait, so batches grow only once all calls are busy.
func Batch[T any](size int, wait time.Duration, handle func(ctx context.Context, events []Event[T]) error) Handler[T] {
	return Handler[T]{size: size, wait: wait, handle: handle}
}

// OnSkip returns a handler that calls f before it skips an event, for example to write it to a dead-letter queue. The
// event is skipped only once f returns nil; otherwise the handler is called again, even after a
// [tenure.Permanent] error, and a [Loop] restarts. After a crash or a restart, f can be called again for an event.
//
// A partition skips one event at a time. f has a StallLimit of its own. If it returns [tenure.RetryAfter], the event's
// retry waits for that long. The class of its error makes no other difference.
//
// etcd keeps the records of a partition's latest 1,000 events for which f has returned nil. It keeps all records if the
// handler has no OnSkip, is from package exactlyonce, or calls [Receiver.StartAfter].
func (h Handler[T]) OnSkip(f func(ctx context.Context, event Event[T], cause error) error) Handler[T] {
	h.onSkip = f
	h.wantOnSkip = true
	return h
}

func (h Handler[T]) validate(options *Options, problems *validate.Problems) {
	problems.At("Options").Check(h.loop == nil || options.Concurrency <= 1, "Concurrency", options.Concurrency,
		"0 or 1, because a Loop starts its own goroutines")

	check := problems.At("handler").Check
	exists := h.handle != nil || h.openLedger != nil || h.loop != nil
	check(exists, "", "without a function", "one from Each, Batch, Loop or exactlyonce, with a function that is not nil")
	check(!exists || h.size > 0, "size", h.size, "1 or more")
	check(h.wait >= 0, "wait", h.wait, "0 or more")
	check(h.loop == nil || h.ackWait > 0, "ackWait", h.ackWait, "more than 0, and well above the time between flushes")
	check(!h.wantOnSkip || h.onSkip != nil, "OnSkip", "nil", "a function")
}

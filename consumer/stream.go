package consumer

import (
	"context"
	"errors"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
)

// Event is one event of a stream.
type Event[T any] struct {
	Value T

	// Position is where reading resumes after this event. It needs a sequence number, which must not be negative. A source
	// that has only cursors is not a stream, see examples/polling. The consumer adds the generation, see [Bounds].
	//
	// The numbers must increase within a partition, across pages and readers. Otherwise the consumer delivers nothing of
	// the page, and pauses the partition: a number cannot tell a repeated event from a late one.
	//
	// Events must become visible in the order of their numbers, and a number must never be reused within a generation.
	// Gaps are fine only if they stay empty: an event that appears behind the reader is lost, without any error. The
	// serial IDs of a table with concurrent writers break this rule, see docs/streams.md.
	Position tenure.Position

	// Key groups events that must be processed in order, see [Options].Concurrency. An empty key imposes no order.
	Key string

	// Time is when the broker received the event. It is optional, and only yields the lag in seconds: the age of a
	// partition's oldest unhandled event. That compares the broker's clock with this machine's, so nothing depends on it.
	Time time.Time

	// Partition is set by the consumer.
	Partition *Partition

	// Gap is the number of sequence numbers missing from the stream directly before this event. The consumer sets it.
	//
	// Not stable: this is for Tenure's own packages, and may change or be removed in any release.
	Gap int64

	// Attempt is the number of this attempt, starting at 1. The consumer sets it. Only the failures that count toward
	// [Options].SkipAfter raise it, and it exceeds that if the skip is refused. It is above 1 only
	// in a call with one event. Without SkipAfter, or beyond it, a move may lower it. In a [Loop], it is always 1.
	Attempt int

	// Size is the approximate size of Value in memory, in bytes, see [Options].BufferBytes. Defaults to 1 KiB.
	Size int

	// Err is set by a stream that cannot decode the event. Such an event never reaches the handler. Reading stops there,
	// because its key is unknown, and a new reader reads it again after [Options].RetryDelay. Each read counts like a
	// failed call, so the class of Err and SkipAfter decide whether it is skipped. A move resets that count.
	Err error
}

// Page is the result of one read.
type Page[T any] struct {
	// Events are in order. The consumer copies the slice, but keeps the values: do not reuse memory that they refer to.
	Events []Event[T]

	// End is where reading resumes after this page. An empty page can advance it. Defaults to the position of the last
	// event. It needs a sequence number that is not lower than any before, unless the page is empty and the stream has
	// not reached an event since it started at an offset (see [Source].AcceptsOffsets).
	//
	// If the last numbers of a partition are no events, return an empty page that ends at them. Otherwise the reader looks
	// blocked, and an idle consumer does not become ready.
	//
	// A stream can report where it has started: if the first page of an ownership is empty, the consumer stores its End
	// before processing anything. So "latest" is resolved only once. If [Bounds].NeverTruncated is set, that End may be
	// before the checkpoint, and the events in between are repeated.
	End tenure.Position

	// Expired is the number of events directly before this page that the stream dropped before they were read. They are
	// logged, and counted in the metrics. With [Source].Bounds, the consumer counts those before a reader's start. It
	// also counts those before each page if the stream is Dense, and does not set ChecksGeneration.
	Expired int64

	// Requested is how many more events the service may send, whether they are read or not. While it is above 0, the
	// consumer keeps reading, so that it can account for their size. If they do not fit in [Options].BufferBytes, it
	// closes the reader, and opens a new one when there is room.
	Requested int
}

// end returns where reading resumes after the page, or zero if the page has no position.
func (p Page[T]) end() tenure.Position {
	if p.End.IsZero() && len(p.Events) > 0 {
		return p.Events[len(p.Events)-1].Position
	}

	return p.End
}

// Stream is a source of partitioned events. Package eventhubs implements it, and so does [Poll]. Its methods are called
// concurrently. Its positions must follow the rules at [Event].Position. Package consumertest checks an implementation.
//
// It has no optional methods. So a wrapper that embeds a stream, for example to trace Open, keeps all that it can do.
type Stream[T any] interface {
	// Source describes the stream. [New] calls it once.
	Source() Source

	// Open starts reading a partition after the given position: one that the stream has returned, [tenure.Earliest], or
	// zero if the partition has no checkpoint. It can also be any sequence number without an offset, as produced by
	// operators and by [Options].Concurrency. It has the generation that the consumer is reading, if there is one.
	//
	// ctx is valid for the lifetime of the reader. Errors are handled as for [Reader.Read].
	Open(ctx context.Context, p *Partition, after tenure.Position) (Reader[T], error)
}

// Source is all that a [Stream] states about itself. Group and Partitions are required. Set Bounds too, unless the
// stream cannot tell what a partition holds. The functions are called concurrently.
type Source struct {
	// Group is the consumer group whose checkpoints belong to this stream.
	Group tenure.Group

	// Partitions lists the partition IDs. If it fails at the start, the consumer waits for the broker, and is not ready.
	// To make Run return an error instead, mark it with [tenure.Permanent].
	Partitions balancer.Source

	// Bounds reports what a partition holds, so that the consumer notices if it was truncated or recreated, if events have
	// expired, or if a reader is blocked. See [Bounds]. Defaults to nil: none of that is noticed, and the stream has no
	// generation.
	//
	// It is called before each Open, after each page, every 30 s, and to measure the lag. It delays every handover, so it
	// should take one round trip. ctx is canceled after 30 s. Errors are handled as for [Reader.Read], except that a
	// page with events is kept. The calls on the timer pause while the reader waits for a [tenure.RetryAfter].
	//
	// The result must not be older than the call. A cache or a replica that lags looks like a truncation.
	Bounds func(ctx context.Context, partition string) (Bounds, error)

	// Lag counts the events after a position, and is the default for Options.Lag. Defaults to the difference between the
	// sequence numbers of [Bounds].Latest and the position, so set it only if the numbers are far from counting events.
	Lag func(ctx context.Context, partition string, after tenure.Position) (int64, error)

	// Start chooses where a partition without a checkpoint starts. With Bounds, the consumer resolves the choice.
	// Otherwise Open gets the zero position, and resolves it. Defaults to [StartAtEarliest].
	Start func(partition string) Start

	// Alive takes part in [Consumer.Alive]. It returns an error if the process should be restarted, for example because
	// the broker keeps rejecting its credentials. A broker that is merely unreachable should not count, or an outage
	// restarts the whole fleet. Defaults to none.
	//
	// It is called for each liveness probe, even before Run, and must return when ctx is canceled. The error's text
	// becomes the probe's response, which is often public.
	Alive func(ctx context.Context) error

	// Dense states that each event that is added to a partition gets the next sequence number. Events may be deleted
	// later, as by compaction. Timestamps, byte offsets and numbers that partitions share are not dense.
	//
	// If the lag is known too, Options.BalanceBy defaults to balancer.ByLoad, which derives each partition's load from the
	// growth of its numbers. The tenure command shows no rates for other streams, unless BalanceBy is ByLoad.
	Dense bool

	// AcceptsOffsets states that Open can start at a position from [tenure.AtOffset], as operators and some Event Hubs
	// clients store it. Events still need sequence numbers. Other streams never get such a position: if an operator stores
	// one, their partition reports an error.
	AcceptsOffsets bool

	// ChecksGeneration states that a reader fails rather than return events of another generation than the one that it was
	// opened in. That saves the call of Bounds after each page with events.
	ChecksGeneration bool

	// pollInterval is set by [Poll]. It is here so that it survives a wrapper of that stream.
	pollInterval time.Duration
}

// Reader reads one partition. Its methods are never called concurrently.
type Reader[T any] interface {
	// Read blocks until it has a page of up to limit events, or ctx is canceled. limit is at least 1. A larger page is
	// accepted, but exceeds [Options].BufferBytes.
	//
	// After an error, the consumer closes the reader and opens a new one after the last page, with a backoff from 100 ms
	// to 10 s, for as long as it owns the partition. From the fifth error in a row, the partition is shown as failing. A
	// reader that has lasted for a minute ends such a series, so use shorter timeouts.
	//
	// An error from [tenure.RetryAfter] is no failure. After the delay, the consumer repeats only the call that has got
	// it, with the same reader. If that cannot continue, its next Read must return another error.
	//
	// A call is also canceled, and fails, if it stays blocked for a minute during which [Source].Bounds fails or shows
	// events after the reader's sequence number. That limit doubles, up to 4 minutes, until a read succeeds.
	//
	// After a panic or a [tenure.Permanent] error, the events already read are processed, and the partition restarts from
	// its checkpoint with a backoff of up to a minute. See also [ErrTakenOver] and [TruncatedError].
	Read(ctx context.Context, limit int) (Page[T], error)

	// Close is called once for each reader.
	Close() error
}

// ErrTakenOver is wrapped by the error of a [Reader] whose partition another reader has taken over. The partition fails
// immediately and drops the events that were read ahead, because the other reader processes them.
var ErrTakenOver = errors.New("another reader has taken over the partition")

package consumer

import (
	"context"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer/internal/admission"
	"github.com/tenure-go/tenure/internal/retry"
	"github.com/tenure-go/tenure/internal/validate"
)

// Poll returns a stream that calls fetch for the events after a sequence number, which is -1 at the beginning of a
// partition. If fetch fails, it is retried as described for [Reader]. A source that has only cursors is not a stream:
// its program is a plain balancer.Handler, like examples/polling.
//
// Set the Position of each event with [tenure.At], to a number that comes from the source: fetch must be able to resume
// after any of them. Events must become visible in the order of their numbers, and a number must never be reused.
// "where id > $1" on a serial column breaks that order: a transaction can commit after one that took a later ID, and
// its row is then lost without any error. examples/outbox shows what to do instead.
//
// fetch runs ahead of the handler (see [Options].ReadAhead), and a drain cancels its context. It must not consume or
// delete events, because the next owner may fetch the same page again.
//
// fetch may wait for events, so it has no deadline. Without a timeout of its own or [Source].Bounds, a source that
// hangs looks idle.
//
// # How often fetch is called
//
// After a page with events, fetch is called again immediately. After an empty page that does not advance the position,
// Poll waits for the interval. The interval is therefore not a rate limit: to limit the rate, wait in fetch.
//
// An empty page that advances the position is followed immediately too, because a source that filters may have more.
// If such pages continue, the delay grows, and reaches the interval after about 30 of them. If your source's position
// advances even when it is idle, as a timestamp does, leave End zero in that case to save those calls.
func Poll[T any](
	source Source, interval time.Duration,
	fetch func(ctx context.Context, partition string, after tenure.Position) (Page[T], error),
) Stream[T] {
	return &poll[T]{source: source, interval: interval, fetch: fetch}
}

type poll[T any] struct {
	source   Source
	interval time.Duration
	fetch    func(ctx context.Context, partition string, after tenure.Position) (Page[T], error)
}

func (s *poll[T]) validate(problems *validate.Problems) {
	check := problems.At("Poll").Check
	check(s.interval > 0, "interval", s.interval, "more than 0")
	check(s.fetch != nil, "fetch", "nil", "a function")
}

func (s *poll[T]) Source() Source {
	source := s.source
	source.pollInterval = s.interval

	// New cannot validate a stream that is wrapped in another. Run then fails as soon as it lists the partitions.
	problems := new(validate.Problems)
	s.validate(problems)
	if err := problems.Err(); err != nil {
		source.Partitions = func(context.Context) ([]string, error) { return nil, tenure.Permanent(err) }
	}

	return source
}

func (s *poll[T]) Open(_ context.Context, p *Partition, after tenure.Position) (Reader[T], error) {
	return &pollReader[T]{stream: s, partition: p, after: after, pace: pace{interval: s.interval}}, nil
}

type pollReader[T any] struct {
	stream    *poll[T]
	partition *Partition
	after     tenure.Position
	pace      pace
}

func (r *pollReader[T]) Read(ctx context.Context, _ int) (Page[T], error) {
	if isDue, err := r.pace.wait(ctx); !isDue {
		return Page[T]{}, err
	}

	page, err := r.fetch(ctx)
	if err != nil {
		return Page[T]{}, err
	}

	before := r.after
	if end := page.end(); !end.IsZero() {
		r.after = end.WithGeneration(before.Generation())
	}

	r.pace.record(len(page.Events) > 0, r.after != before)
	return page, nil
}

// fetch calls the user's function once it is admitted.
func (r *pollReader[T]) fetch(ctx context.Context) (Page[T], error) {
	var turn admission.Turn
	defer turn.End()

	turn.Wait(ctx)

	// The lease may have expired during the wait, and user code must not start after that.
	r.partition.checkTrust()
	if err := ctx.Err(); err != nil {
		return Page[T]{}, err
	}

	return r.stream.fetch(ctx, r.partition.ID, r.after)
}

func (*pollReader[T]) Close() error { return nil }

// pace decides how long to wait before the next fetch.
//
// An empty page that advances the position is ambiguous. A source that filters may have many of them before the next
// event, but one whose numbers are timestamps advances with each call while it is idle. So the first one causes no
// delay, the second a thousandth of the interval, and each further one a quarter more.
type pace struct {
	interval time.Duration
	delay    time.Duration // before the next fetch
	next     time.Duration // the delay after one more empty page that advances
}

// record sets the delay from the outcome of a fetch.
func (p *pace) record(hasEvents, hasAdvanced bool) {
	switch {
	case hasEvents:
		p.delay = 0
		p.next = 0
	case hasAdvanced:
		p.delay = p.next
		p.next = min(max(p.next+p.next/4+1, p.interval/1000), p.interval)
	default:
		p.delay = p.interval
		p.next = 0
	}
}

// longestWait limits how long one Read waits for the next fetch. With an interval of five minutes, a reader that slept
// through it would be taken for a blocked one.
const longestWait = blockedAfter * 3 / 4

// wait sleeps for the delay, or a part of it, and reports whether it is over. It returns an error if ctx is canceled,
// even if there is no delay.
func (p *pace) wait(ctx context.Context) (isDue bool, _ error) {
	if p.delay > 0 {
		part := min(p.delay, longestWait)
		if err := retry.Sleep(ctx, part); err != nil {
			return false, err
		}

		p.delay -= part
	}

	return p.delay == 0 && ctx.Err() == nil, ctx.Err()
}

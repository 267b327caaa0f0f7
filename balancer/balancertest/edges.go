package balancertest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer/consumer"
)

// This file has the checks of [CheckStream] for what happens rarely, and then loses or repeats events.

// getBounds returns the bounds of a [consumer.Bounded] stream, with their generation in both positions.
func (c *streamCheck[T, ID]) getBounds(ctx context.Context, stream consumer.Bounded) (consumer.Bounds, error) {
	b, err := stream.Bounds(ctx, c.partition)
	if err != nil {
		return b, fmt.Errorf("get the bounds: %w", err)
	}

	areNumbered := b.Earliest.HasSequenceNumber() && b.Latest.HasSequenceNumber()
	if !areNumbered || b.Earliest.SequenceNumber() < -1 {
		return b, fmt.Errorf("the bounds have Earliest at %v and Latest at %v: want sequence numbers of -1 or more",
			b.Earliest, b.Latest)
	}

	b.Earliest = b.Earliest.WithGeneration(b.Generation)
	b.Latest = b.Latest.WithGeneration(b.Generation)
	return b, nil
}

// checkBounds compares the bounds with end, the last position that a reader has returned.
func (c *streamCheck[T, ID]) checkBounds(ctx context.Context, stream consumer.Bounded, end tenure.Position) error {
	current, err := c.getBounds(ctx, stream)
	if err != nil {
		return err
	}

	latest := c.bounds.Latest
	switch {
	case current != c.bounds:
		return fmt.Errorf("the bounds were %+v and are now %+v: want the same while no event is added", c.bounds, current)
	case end.SequenceNumber() > latest.SequenceNumber():
		return fmt.Errorf("the reader ends at %v, but Latest is %v: the consumer would pause the partition", end, latest)
	case !c.isLagger && end.SequenceNumber() < latest.SequenceNumber():
		return fmt.Errorf("the reader ends at %v, but Latest is %v: want the position of the last event, not of the next "+
			"one. If the numbers in between are not events, return an empty page whose End skips them", end, latest)
	}

	return nil
}

// checkEdges opens the stream at positions that only a mistake or a disaster produces.
func (c *streamCheck[T, ID]) checkEdges(ctx context.Context, end tenure.Position) error {
	if err := c.checkUnknownOffset(ctx); err != nil {
		return err
	}

	first := c.first[0].Position
	if first.Generation() == "" && !c.options.NeverRecreated {
		return errors.New("the stream has no generation, so events are missed if a partition is recreated: " +
			"set Bounds.Generation, or StreamOptions.NeverRecreated if that cannot happen")
	}

	// The consumer decides these cases for a stream that has bounds.
	if c.isBounded {
		return nil
	}

	if !c.options.NeverRecreated {
		if err := c.checkOtherGeneration(ctx, first); err != nil {
			return err
		}
	}

	if !c.options.NeverTruncated {
		return c.checkPastTheEnd(ctx, tenure.At(end.SequenceNumber()+1000).WithGeneration(first.Generation()))
	}

	return nil
}

// checkUnknownOffset checks that an operator's typing error does not replay the partition.
func (c *streamCheck[T, ID]) checkUnknownOffset(ctx context.Context) error {
	if !c.resumesAtOffsets {
		return nil
	}

	at := c.inGeneration(tenure.AtOffset("nonsense"))
	got, err := c.probe(ctx, at, rejectionTimeout, hasEvents)
	if err != nil {
		return err
	}

	if len(got.events) > 0 && c.identify(got.events[0].Value) == c.want[0] {
		return fmt.Errorf("reading after %v replays the whole partition: want an error", at)
	}

	return nil
}

// checkOtherGeneration checks a checkpoint from before the partition was recreated. An error is acceptable, because
// it lasts until an operator resets the checkpoint.
func (c *streamCheck[T, ID]) checkOtherGeneration(ctx context.Context, first tenure.Position) error {
	got, err := c.probe(ctx, first.WithGeneration("earlier"), readTimeout, hasEvents)
	if err != nil || got.rejection != nil {
		return err
	}

	startsOver := len(got.events) > 0 && c.identify(got.events[0].Value) == c.want[0]
	if !startsOver || got.start.Generation() != first.Generation() {
		return errors.New("a position of another generation does not start over: implement consumer.Bounded, or return " +
			"an empty first page whose End is before the first event and has the current generation")
	}

	return nil
}

// checkPastTheEnd checks a checkpoint from before the partition was restored from a backup. An ordinary error is not
// enough, because it disappears once the partition has grown past the checkpoint.
func (c *streamCheck[T, ID]) checkPastTheEnd(ctx context.Context, beyond tenure.Position) error {
	goesBack := func(got *probed[T]) bool {
		return got.start.HasSequenceNumber() && got.start.SequenceNumber() < beyond.SequenceNumber()
	}

	got, err := c.probe(ctx, beyond, readTimeout, func(got *probed[T]) bool { return goesBack(got) || hasEvents(got) })
	if err != nil {
		return err
	}

	if _, isTruncated := errors.AsType[*consumer.TruncatedError](got.rejection); isTruncated || goesBack(got) {
		return nil
	}

	return errors.Join(errors.New("a position past the end does not pause the partition, so events are missed after a "+
		"restore: implement consumer.Bounded, return a consumer.TruncatedError, or set StreamOptions.NeverTruncated if "+
		"that cannot happen"), got.rejection)
}

// checkVisibility lets one write overtake another, and checks that a reader at the end misses neither.
func (c *streamCheck[T, ID]) checkVisibility(ctx context.Context, end tenure.Position) error {
	slow, commit, err := c.options.Begin(ctx)
	if err != nil {
		return fmt.Errorf("begin a write: %w", err)
	}

	// If the first write takes position 1, and the second takes position 2 and commits first, a reader may return 2 and
	// move past 1 for good. The second write needs a goroutine, because a correct source may block it until the first is
	// committed.
	var fast ID
	var fastErr error
	written := make(chan struct{})
	go func() {
		defer close(written)

		var commit func() error
		fast, commit, fastErr = c.options.Begin(ctx)
		if fastErr == nil {
			fastErr = commit()
		}
	}()

	// Read while the first write is uncommitted.
	early, err := c.probe(ctx, end, c.options.CommitDelay, hasEvents)
	commitErr := commit()
	<-written
	if err := errors.Join(err, early.rejection, commitErr, fastErr); err != nil {
		return fmt.Errorf("read during two concurrent writes: %w", err)
	}

	// Read again after both commits, to learn the order of their positions.
	final, err := c.probe(ctx, end, readTimeout, func(got *probed[T]) bool { return len(got.events) >= 2 })
	if err := errors.Join(err, final.rejection); err != nil {
		return fmt.Errorf("read after two concurrent writes: %w", err)
	}

	var ids []ID
	for _, e := range final.events {
		ids = append(ids, c.identify(e.Value))
	}

	if !slices.Equal(ids, []ID{slow, fast}) && !slices.Equal(ids, []ID{fast, slow}) {
		return fmt.Errorf("got events %v after two concurrent writes, want %v and %v", ids, slow, fast)
	}

	// The early reader may have seen nothing. But if it saw an event, that must be the one with the first position.
	if len(early.events) > 0 && c.identify(early.events[0].Value) != ids[0] {
		return fmt.Errorf("event %v was visible before event %v, which has an earlier position, so a reader loses that "+
			"one: want events to become visible in the order of their positions", ids[1], ids[0])
	}

	return nil
}

// probed is what a reader has returned.
type probed[T any] struct {
	start     tenure.Position // the End of an empty first page
	events    []consumer.Event[T]
	rejection error // from Open or Read
}

func hasEvents[T any](got *probed[T]) bool { return len(got.events) > 0 }

// probe reads with a new reader until isEnough returns true, the stream returns an error, or the timeout expires. It
// does not judge the pages. Its result is never nil.
func (c *streamCheck[T, ID]) probe(
	ctx context.Context, after tenure.Position, timeout time.Duration, isEnough func(*probed[T]) bool,
) (*probed[T], error) {
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	got := &probed[T]{}
	reader, err := c.open(limited, after)
	if err != nil {
		// An Open that blocks until the timeout has not rejected the position.
		if limited.Err() == nil {
			got.rejection = err
		}

		return got, ctx.Err()
	}

	for i := range maxEmptyPages {
		if got.rejection != nil || isEnough(got) {
			break
		}

		page, err := readPage(limited, reader, 1000)
		if errors.Is(err, errIgnoresCancel) {
			// Read is still running, and Close must not be called concurrently.
			return got, err
		}

		if limited.Err() != nil {
			break
		}

		if i == 0 && len(page.Events) == 0 {
			got.start = page.End
		}

		got.events = append(got.events, page.Events...)
		got.rejection = err
	}

	cancel()

	// Close may repeat the rejection, which is no violation here. streamCheck.read checks that Close succeeds.
	_ = reader.Close()
	return got, ctx.Err()
}

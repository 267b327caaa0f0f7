package consumertest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
)

// This file has the checks of [CheckStream] for what happens rarely, and then loses or repeats events.

// getBounds returns the stream's bounds, with their generation in both positions.
func (c *streamCheck[T, ID]) getBounds(ctx context.Context) (consumer.Bounds, error) {
	b, err := c.source.Bounds(ctx, c.partition)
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
func (c *streamCheck[T, ID]) checkBounds(ctx context.Context, end tenure.Position) error {
	current, err := c.getBounds(ctx)
	if err != nil {
		return err
	}

	latest := c.bounds.Latest
	switch {
	case current != c.bounds:
		return fmt.Errorf("the bounds were %+v and are now %+v: want the same while no event is added", c.bounds, current)
	case end.SequenceNumber() > latest.SequenceNumber():
		return fmt.Errorf("the reader ends at %v, but Latest is %v: the consumer would pause the partition", end, latest)
	case c.source.Lag == nil && end.SequenceNumber() < latest.SequenceNumber():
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

	if c.bounds.Generation == "" && !c.options.NeverRecreated {
		return errors.New("the stream has no generation, so events are missed if a partition is recreated: " +
			"return one from Source.Bounds, or set StreamOptions.NeverRecreated if that cannot happen")
	}

	// The consumer detects a truncation for a stream that has bounds.
	if c.source.Bounds != nil || c.options.NeverTruncated {
		return nil
	}

	return c.checkPastTheEnd(ctx, tenure.At(end.SequenceNumber()+1000))
}

// checkUnknownOffset checks that an operator's typing error does not replay the partition.
func (c *streamCheck[T, ID]) checkUnknownOffset(ctx context.Context) error {
	if !c.source.AcceptsOffsets {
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

// checkPastTheEnd checks a checkpoint from before the partition was restored from a backup. An ordinary error is not
// enough, because it disappears once the partition has grown past the checkpoint.
func (c *streamCheck[T, ID]) checkPastTheEnd(ctx context.Context, beyond tenure.Position) error {
	got, err := c.probe(ctx, beyond, readTimeout, hasEvents)
	if err != nil {
		return err
	}

	if _, isTruncated := errors.AsType[*consumer.TruncatedError](got.rejection); isTruncated {
		return nil
	}

	return errors.Join(errors.New("a position past the end does not pause the partition, so events are missed after a "+
		"restore: set Source.Bounds, return a consumer.TruncatedError, or set StreamOptions.NeverTruncated if "+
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
	events    []consumer.Event[T]
	rejection error // from Open or Read
}

func hasEvents[T any](got *probed[T]) bool { return len(got.events) > 0 }

// probe reads with a new reader until isEnough returns true, the stream returns an error, or the timeout expires. It
// does not judge the pages. Its result is never nil.
func (c *streamCheck[T, ID]) probe(
	ctx context.Context, after tenure.Position, timeout time.Duration, isEnough func(*probed[T]) bool,
) (*probed[T], error) {
	limited, cancel := cancelAfter(ctx, timeout)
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

	for range maxEmptyPages {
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

		got.events = append(got.events, page.Events...)
		got.rejection = err
	}

	cancel()

	// Close may repeat the rejection, which is no violation here. streamCheck.read checks that Close succeeds.
	_ = reader.Close()
	return got, ctx.Err()
}

package consumertest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/internal/order"
	"github.com/tenure-go/tenure/internal/validate"
)

const (
	readTimeout      = 30 * time.Second
	cancelTimeout    = 5 * time.Second
	rejectionTimeout = 2 * time.Second        // how long a reader is watched at a position that makes no sense
	quietTime        = 200 * time.Millisecond // how long a reader is watched at the end of its partition

	maxEmptyPages = 1000 // in a row
	maxResumes    = 10   // positions from which reading is resumed
)

// StreamOptions configures [CheckStream].
type StreamOptions[ID comparable] struct {
	// Begin adds an event to the partition as the real writers do, but does not commit it. It returns the event's ID,
	// and a function that commits. It is called twice, and the second call may block until the first write is committed.
	// Set it if writers can run concurrently. Defaults to nil, which leaves the order of visibility unchecked.
	Begin func(ctx context.Context) (id ID, commit func() error, err error)

	// CommitDelay is the longest time that the first write stays uncommitted. It must be enough for the second write,
	// and for the stream to notice it. Defaults to 2 s.
	CommitDelay time.Duration

	// NeverRecreated states that a partition is never deleted and created again, so the stream needs no generation.
	NeverRecreated bool

	// NeverTruncated states that a partition never loses its most recent events, not even by a restore from a backup.
	NeverTruncated bool
}

// CheckStream tests a stream against the contract of [consumer.Stream], without etcd. It returns the first violation,
// or nil.
//
// Before the call, put enough events for several pages into a partition, and add no more. want lists the IDs of all
// those events in order, and identify returns the ID for an event's value, for example from its body. options may
// be nil.
//
// CheckStream reads the partition several times: from the beginning with different limits, and after positions that the
// stream has returned, with and without their offsets. A stream with [consumer.Bounds] is opened only within
// them, and with their generation. It checks that:
//
//   - exactly the events after the position are returned, with the same sequence numbers and keys each time;
//   - each event has a sequence number, and so does the end of each page after the start;
//   - positions advance, and a later read does not overwrite the values of an earlier one;
//   - a stream that starts at the latest event states that in [consumer.Source].Start, and reports where it starts;
//   - Read blocks at the end of the partition, and returns when its context is canceled;
//   - Close succeeds, and [consumer.Source].Lag is plausible;
//   - a stream that accepts offsets resumes at them alone, and does not take an unknown one for the beginning;
//   - the stream has a generation, no reader states another one, and the bounds match the events;
//   - a stream without bounds reports a position past its end as a truncation;
//   - with [StreamOptions].Begin, a write that commits late is not missed by the reader. This adds two events.
//
// # What it cannot find
//
// Without Begin, it passes a stream that loses late commits, such as "where id > $1" on a serial column. With Begin, it
// tries one interleaving of two writers, so a stream that only delays its reads by more than CommitDelay passes too.
//
// It never deletes events, and never recreates or restores a partition. So it cannot tell whether the generation
// changes when it should, whether a reader that is already open notices, whether Earliest follows the expiry of events,
// or whether numbers are reused. It does not check where [consumer.StartInOpen] starts. Test these separately.
//
// It waits up to 30 s for each page, and works in the virtual time of package testing/synctest.
func CheckStream[T any, ID comparable](
	ctx context.Context, stream consumer.Stream[T], partition string, want []ID, identify func(T) ID,
	options *StreamOptions[ID],
) error {
	var filled StreamOptions[ID]
	if options != nil {
		filled = *options
	}

	filled.CommitDelay = cmp.Or(filled.CommitDelay, 2*time.Second)

	source := stream.Source()
	problems := validate.Group(source.Group)
	problems.At("stream").Check(source.Partitions != nil, "Source.Partitions", "nil", "a function")
	problems.At("want").Check(len(want) >= 2, "", fmt.Sprint(want), "at least two events")
	problems.At("StreamOptions").Check(filled.CommitDelay > 0, "CommitDelay", filled.CommitDelay, "0 or more")
	if err := problems.Err(); err != nil {
		return err
	}

	ids, err := source.Partitions(ctx)
	if err != nil {
		return fmt.Errorf("list the partitions: %w", err)
	}

	hasDuplicates := len(slices.Compact(slices.Sorted(slices.Values(ids)))) < len(ids)
	if !slices.Contains(ids, partition) || hasDuplicates {
		return fmt.Errorf("the partitions are %q, want %q among them, and none twice", ids, partition)
	}

	c := &streamCheck[T, ID]{
		stream: stream, source: source, partition: partition, want: want, identify: identify, options: filled,
	}

	return c.run(ctx)
}

// streamCheck checks one partition of a stream.
type streamCheck[T any, ID comparable] struct {
	// The arguments of CheckStream.
	stream    consumer.Stream[T]
	source    consumer.Source
	partition string
	want      []ID
	identify  func(T) ID
	options   StreamOptions[ID]

	// What the check has seen so far.
	bounds consumer.Bounds     // zero unless the stream has them
	opened int64               // the number of readers, which is also the latest fencing token
	first  []consumer.Event[T] // as they were read the first time
}

// resumption is a position, and the index of the event that follows it.
type resumption struct {
	after tenure.Position
	next  int
}

func (c *streamCheck[T, ID]) run(ctx context.Context) (err error) {
	beginning := resumption{after: tenure.Earliest()}
	hasBounds := c.source.Bounds != nil
	if hasBounds {
		if c.bounds, err = c.getBounds(ctx); err != nil {
			return err
		}

		beginning.after = c.bounds.Earliest
	}

	// The first pass is the reference for all others.
	positions, err := c.read(ctx, beginning, 1000)
	if err != nil {
		return err
	}

	end := positions[len(positions)-1]

	// The consumer resolves the start of a stream that has bounds, so that one gets Latest instead of the zero position.
	var start resumption
	if hasBounds {
		start = resumption{after: c.bounds.Latest, next: len(c.want)}
		err = c.checkBounds(ctx, end.after)
	} else {
		start, err = c.checkStart(ctx)
	}

	if err != nil {
		return err
	}

	// Resume at various positions. The limits vary, so that pages end at other events than in the first pass.
	limits := []int{3, 1000, 1}
	for i, from := range append([]resumption{beginning, start, end}, c.sample(positions)...) {
		if _, err := c.read(ctx, from, limits[i%len(limits)]); err != nil {
			return err
		}
	}

	if err := cmp.Or(c.checkLag(ctx, beginning), c.checkLag(ctx, end)); err != nil {
		return err
	}

	if err := c.checkEdges(ctx, end.after); err != nil || c.options.Begin == nil {
		return err
	}

	// This comes last, because it adds events.
	return c.checkVisibility(ctx, end.after)
}

// checkStart reads without a checkpoint, and returns the first position that the reader reports.
func (c *streamCheck[T, ID]) checkStart(ctx context.Context) (resumption, error) {
	var zero resumption
	if c.source.Start != nil {
		switch c.source.Start(c.partition) {
		case consumer.StartAtEarliest:
		case consumer.StartAtLatest:
			zero.next = len(c.want)
		case consumer.StartInOpen, consumer.StartInFuture:
			return resumption{after: tenure.Earliest()}, nil
		}
	}

	announced, err := c.read(ctx, zero, 1)
	if err != nil {
		return zero, err
	}

	if len(announced) == 0 {
		return zero, errors.New("the stream starts at the latest event: " +
			"want an empty first page whose End says which one that is")
	}

	return announced[0], nil
}

// sample returns some of the positions, each in all forms that the stream must accept.
func (c *streamCheck[T, ID]) sample(positions []resumption) (sampled []resumption) {
	uses := make(map[string]int)
	for _, p := range positions {
		uses[p.after.Offset()]++
	}

	for i := 0; i < len(positions); i += len(positions)/maxResumes + 1 {
		sampled = append(sampled, positions[i])

		at := positions[i].after
		next := positions[i].next
		if !at.HasSequenceNumber() || at.Offset() == "" {
			continue
		}

		numberOnly := tenure.At(at.SequenceNumber()).WithGeneration(at.Generation())
		sampled = append(sampled, resumption{after: numberOnly, next: next})

		// An offset that several positions share does not identify an event.
		if c.source.AcceptsOffsets && uses[at.Offset()] == 1 {
			offsetOnly := tenure.AtOffset(at.Offset()).WithGeneration(at.Generation())
			sampled = append(sampled, resumption{after: offsetOnly, next: next})
		}
	}

	return sampled
}

// inGeneration stamps the generation of the bounds on a position, as the consumer does.
func (c *streamCheck[T, ID]) inGeneration(at tenure.Position) tenure.Position {
	return at.WithGeneration(c.bounds.Generation)
}

// open opens a reader for a new ownership.
func (c *streamCheck[T, ID]) open(ctx context.Context, after tenure.Position) (consumer.Reader[T], error) {
	c.opened++
	return c.stream.Open(ctx, &consumer.Partition{Group: c.source.Group, ID: c.partition, FencingToken: c.opened}, after)
}

func (c *streamCheck[T, ID]) checkLag(ctx context.Context, from resumption) error {
	if c.source.Lag == nil {
		return nil
	}

	lag, err := c.source.Lag(ctx, c.partition, from.after)
	if err != nil {
		return fmt.Errorf("get the lag after %v: %w", from.after, err)
	}

	// The lag may be too high, because a stream may count the gaps in its sequence numbers. But at the end it must be 0.
	rest := int64(len(c.want) - from.next)
	if lag < rest || (rest == 0 && lag > 0) {
		return fmt.Errorf("the lag after %v is %d, want %d", from.after, lag, rest)
	}

	return nil
}

// read reads the rest of the partition with a new reader, and returns the positions that it got.
func (c *streamCheck[T, ID]) read(ctx context.Context, from resumption, limit int) (_ []resumption, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("reading after %v with a limit of %d: %w", from.after, limit, err)
		}
	}()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	reader, err := c.open(ctx, from.after)
	if err != nil {
		return nil, fmt.Errorf("open: %w", err)
	}

	r := &reading[T, ID]{check: c, reader: reader, limit: limit, at: from}
	err = r.toEnd(ctx)
	cancel()

	// If Read has ignored its context, it is still running, and Close must not be called concurrently.
	if !errors.Is(err, errIgnoresCancel) {
		if closeErr := reader.Close(); err == nil && closeErr != nil {
			err = fmt.Errorf("close: %w", closeErr)
		}
	}

	if err != nil {
		return nil, err
	}

	// Each value was right when it arrived. If the reader reuses a buffer, a later page has overwritten it by now.
	for i, e := range r.events {
		if got, want := c.identify(e.Value), c.want[from.next+i]; got != want {
			return nil, fmt.Errorf("the value of event %v has since become %v: the reader must not reuse memory", want, got)
		}
	}

	if c.first == nil {
		c.first = r.events
	}

	return r.positions, nil
}

// reading is the state of one pass over the partition with one reader.
type reading[T any, ID comparable] struct {
	check  *streamCheck[T, ID]
	reader consumer.Reader[T]
	limit  int

	// What the reader has returned so far.
	at        resumption
	pages     int
	events    []consumer.Event[T]
	positions []resumption
}

var errIgnoresCancel = errors.New("Read does not return when its context is canceled")

// toEnd reads all remaining events, and then checks that the reader waits.
func (r *reading[T, ID]) toEnd(ctx context.Context) error {
	for r.at.next < len(r.check.want) {
		next := r.at.next
		if err := r.readFor(ctx, readTimeout, func() bool { return r.at.next > next }); err != nil {
			return err
		}

		if r.at.next == next {
			return fmt.Errorf("event %v does not arrive within %v (a stream that starts at the latest event needs "+
				"Source.Start)", r.check.want[next], readTimeout)
		}
	}

	// A reader that starts at the latest event has had nothing to read so far. Its first page must report where it
	// starts. If it does not, checkStart returns the error.
	if r.at.after.IsZero() {
		if err := r.readFor(ctx, readTimeout, func() bool { return r.pages > 0 }); err != nil || r.at.after.IsZero() {
			return err
		}
	}

	// The partition may end with numbers that are not events, such as transaction markers.
	isAtLatest := func() bool { return r.at.after.SequenceNumber() >= r.check.bounds.Latest.SequenceNumber() }
	mustReachLatest := r.check.first == nil && r.check.source.Lag == nil
	if mustReachLatest && !isAtLatest() {
		if err := r.readFor(ctx, readTimeout, isAtLatest); err != nil {
			return err
		}
	}

	// No more events may arrive, and Read must return when its context is canceled.
	return r.readFor(ctx, quietTime, func() bool { return false })
}

// readFor reads pages until isEnough returns true or the timeout expires.
func (r *reading[T, ID]) readFor(ctx context.Context, timeout time.Duration, isEnough func() bool) error {
	limited, cancel := cancelAfter(ctx, timeout)
	defer cancel()

	for range maxEmptyPages {
		page, err := readPage(limited, r.reader, r.limit)
		switch {
		case errors.Is(err, errIgnoresCancel):
			return err
		case limited.Err() != nil:
			return ctx.Err()
		case err != nil:
			return fmt.Errorf("read: %w", err)
		}

		if err := r.checkPage(page); err != nil || isEnough() {
			return err
		}
	}

	return fmt.Errorf("got %d empty pages in a row: Read must wait for events", maxEmptyPages)
}

// cancelAfter returns a context that is canceled after the timeout, but has no deadline, like those of the consumer.
//
// A reader may pass a deadline on to a socket, which keeps time itself. If that reported the deadline before the
// context did, we would take the error for a failure of the stream.
func cancelAfter(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	limited, cancel := context.WithCancel(ctx)
	timer := time.AfterFunc(timeout, cancel)

	return limited, func() {
		timer.Stop()
		cancel()
	}
}

// readPage calls Read, and abandons a call that outlasts its context.
func readPage[T any](ctx context.Context, reader consumer.Reader[T], limit int) (consumer.Page[T], error) {
	var page consumer.Page[T]
	returned := make(chan error, 1)
	go func() {
		var err error
		page, err = reader.Read(ctx, limit)
		returned <- err
	}()

	select {
	case err := <-returned:
		return page, err
	case <-ctx.Done():
	}

	select {
	case err := <-returned:
		return page, err
	case <-time.After(cancelTimeout):
		return consumer.Page[T]{}, errIgnoresCancel
	}
}

// checkPage checks a page, and advances the pass to its end.
func (r *reading[T, ID]) checkPage(page consumer.Page[T]) error {
	end := page.End
	if n := len(page.Events); end.IsZero() && n > 0 {
		end = page.Events[n-1].Position
	}

	r.pages++
	at := func(i int) tenure.Position { return page.Events[i].Position }
	err := order.Check(r.at.after, len(page.Events), at, end, r.check.source.AcceptsOffsets)

	// An empty first page may go back, but only if the stream states that this is no truncation.
	_, isOutOfOrder := errors.AsType[*order.Error](err)
	mayGoBack := r.pages == 1 && len(page.Events) == 0 && r.check.bounds.NeverTruncated
	if startsOver := isOutOfOrder && mayGoBack; err != nil && !startsOver {
		return err
	}

	for _, e := range page.Events {
		e.Position = r.check.inGeneration(e.Position)
		if err := r.checkEvent(e); err != nil {
			return err
		}

		r.events = append(r.events, e)
		r.at.next++
		r.positions = append(r.positions, resumption{after: e.Position, next: r.at.next})
	}

	if !end.IsZero() {
		r.at.after = r.check.inGeneration(end)
		if n := len(r.positions); n == 0 || r.positions[n-1] != r.at {
			r.positions = append(r.positions, r.at)
		}
	}

	return nil
}

func (r *reading[T, ID]) checkEvent(e consumer.Event[T]) error {
	if e.Err != nil {
		return fmt.Errorf("the event at %v cannot be decoded: %w", e.Position, e.Err)
	}

	got := r.check.identify(e.Value)
	i := r.at.next
	switch {
	case i == len(r.check.want):
		return fmt.Errorf("got event %v, want no more", got)
	case got != r.check.want[i]:
		return fmt.Errorf("got event %v, want %v", got, r.check.want[i])
	case r.check.first == nil:
		return nil
	}

	if first := r.check.first[i]; e.Key != first.Key || e.Position.SequenceNumber() != first.Position.SequenceNumber() {
		return fmt.Errorf("event %v has key %q and %v, but had key %q and %v before: want the same each time",
			got, e.Key, e.Position, first.Key, first.Position)
	}

	return nil
}

//go:build integration

package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/internal/groups/admin/edit"
)

// archived reads from an archive what the hub no longer has, as docs/streams.md describes. Both have the same numbers.
type archived[T any] struct {
	hub, archive consumer.Stream[T]
}

func (s archived[T]) Source() consumer.Source {
	source := s.hub.Source()
	hubBounds := source.Bounds

	source.Bounds = func(ctx context.Context, partition string) (consumer.Bounds, error) {
		bounds, hubErr := hubBounds(ctx, partition)
		old, archiveErr := s.archive.Source().Bounds(ctx, partition)
		bounds.Earliest = old.Earliest

		return bounds, errors.Join(hubErr, archiveErr)
	}

	source.Lag = nil                // The hub's lag omits the events that it has dropped.
	source.AcceptsOffsets = false   // The archive finds events only by their numbers,
	source.ChecksGeneration = false // and does not notice a recreated hub.

	return source
}

func (s archived[T]) Open(
	ctx context.Context, p *consumer.Partition, after tenure.Position,
) (consumer.Reader[T], error) {
	old, err := s.archive.Source().Bounds(ctx, p.ID)
	if err != nil {
		return nil, err
	}

	end := old.Latest.SequenceNumber()
	if after.SequenceNumber() >= end {
		return s.hub.Open(ctx, p, after)
	}

	reader, err := s.archive.Open(ctx, p, after)
	if err != nil {
		return nil, err
	}

	// The archive may have grown while it was read, so Open decides again.
	reopen := func(after tenure.Position) (consumer.Reader[T], error) { return s.Open(ctx, p, after) }

	return &archiveReader[T]{current: reader, after: after, end: end, reopen: reopen}, nil
}

// archiveReader reads the archive up to end, and then opens the next reader.
type archiveReader[T any] struct {
	current consumer.Reader[T]
	after   tenure.Position
	end     int64
	reopen  func(after tenure.Position) (consumer.Reader[T], error) // nil once it was called
}

func (r *archiveReader[T]) Read(ctx context.Context, limit int) (consumer.Page[T], error) {
	if r.reopen != nil && r.after.SequenceNumber() >= r.end {
		next, err := r.reopen(r.after)
		if err != nil {
			return consumer.Page[T]{}, err
		}

		_ = r.current.Close()
		r.current = next
		r.reopen = nil
	}

	page, err := r.current.Read(ctx, limit)
	if n := len(page.Events); n > 0 {
		r.after = page.Events[n-1].Position
	}

	return page, err
}

func (r *archiveReader[T]) Close() error { return r.current.Close() }

// eventLog is a partition in memory that has the events after dropped, up to last.
type eventLog struct {
	dropped, last atomic.Int64
}

func newEventLog(first, last int64) *eventLog {
	l := new(eventLog)
	l.dropped.Store(first - 1)
	l.last.Store(last)

	return l
}

func (l *eventLog) stream() consumer.Stream[int64] {
	source := consumer.Source{
		Group: group, Partitions: balancer.Fixed("7"), Dense: true,
		Bounds: func(context.Context, string) (consumer.Bounds, error) {
			return consumer.Bounds{Earliest: tenure.At(l.dropped.Load()), Latest: tenure.At(l.last.Load())}, nil
		},
	}

	return consumer.Poll(source, time.Second, l.fetch)
}

func (l *eventLog) fetch(_ context.Context, _ string, after tenure.Position) (page consumer.Page[int64], _ error) {
	first := max(after.SequenceNumber(), l.dropped.Load()) + 1
	for n := first; n <= min(first+9, l.last.Load()); n++ {
		page.Events = append(page.Events, consumer.Event[int64]{Value: n, Position: tenure.At(n)})
	}

	return page, nil
}

// reader records the events that the pods of a fleet handle, ten each second.
type reader struct {
	fleet *fleet

	mu      sync.Mutex
	handled []int64
}

// readUpTo runs a new pod until it has handled an event.
func (r *reader) readUpTo(stream consumer.Stream[int64], event int64) {
	f := r.fleet
	isDone := new(atomic.Bool)
	handler := consumer.Each(func(_ context.Context, e consumer.Event[int64]) error {
		pass(100 * time.Millisecond)

		r.mu.Lock()
		defer r.mu.Unlock()
		r.handled = append(r.handled, e.Value)
		isDone.Store(e.Value >= event)

		return nil
	})

	client, _ := f.etcd.Client()
	c, err := consumer.New(client, stream, handler, &consumer.Options{Options: f.optionsOf(fmt.Sprint("pod-", event))})
	require.NoError(f.t, err)

	p := new(pod)
	f.run(p, c.Run)
	f.await("the event is handled", isDone.Load)
	p.stop()
}

func numbers(first, last int64) (all []int64) {
	for n := first; n <= last; n++ {
		all = append(all, n)
	}

	return all
}

func TestArchived_ContinuesOnHubWithoutGapOrRepeat(t *testing.T) {
	play(t, "four pods", nil, func(t *testing.T, f *fleet) {
		stream := archived[int64]{hub: newEventLog(500, 999).stream(), archive: newEventLog(0, 799).stream()}
		r := &reader{fleet: f}

		// The partition moves before the hub's first event, where both have the events, and after the archive's last.
		for _, event := range []int64{200, 600, 900, 999} {
			r.readUpTo(stream, event)
		}

		require.Equal(t, numbers(0, 999), r.handled)
		require.Zero(t, f.logs.FilterMessageSnippet("expired").Len())
	})
}

// This follows docs/runbooks/missed-events.md.
func TestArchived_BringsBackExpiredEvents(t *testing.T) {
	play(t, "a reset", nil, func(t *testing.T, f *fleet) {
		hub := newEventLog(0, 99)
		r := &reader{fleet: f}
		r.readUpTo(hub.stream(), 99)

		// Events 100 to 499 expire while the fleet is stopped.
		hub.last.Store(599)
		hub.dropped.Store(499)
		r.readUpTo(hub.stream(), 599)

		// The runbook quotes the line that reports them.
		expired := f.logs.FilterMessageSnippet("expired").All()
		require.Len(t, expired, 1)
		runbook, err := os.ReadFile("../../docs/runbooks/missed-events.md")
		require.NoError(t, err)
		require.Contains(t, string(runbook), expired[0].Message)

		fields := expired[0].ContextMap()
		for _, name := range []string{"partition", "after", "events"} {
			require.Regexp(t, fmt.Sprintf(`"%s": "?%v\b`, name, fields[name]), string(runbook))
		}

		// The operator resets the checkpoint to "after", and starts a program that reads the archive too.
		before := f.snapshot()
		reset, err := edit.Reset(before, edit.NewRequest("7", "operator"), tenure.At(99), false)
		require.NoError(t, err)
		require.NoError(t, f.operator.RewriteCheckpoints(t.Context(), before, []tenure.Checkpoint{reset}, nil))

		r.handled = nil
		r.readUpTo(archived[int64]{hub: hub.stream(), archive: newEventLog(0, 549).stream()}, 599)
		require.Equal(t, numbers(100, 599), r.handled)
	})
}

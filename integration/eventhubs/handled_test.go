//go:build integration

package eventhubs_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/eventhubs"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// sleepHandler returns a handler that takes d for each event, and stops when its context is canceled.
func sleepHandler(d time.Duration) func(context.Context, hubEvent) error {
	return func(ctx context.Context, _ hubEvent) error {
		select {
		case <-time.After(d):
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// A handler takes 50 ms for each event of a long backlog. A second consumer gets its partition within the drain
// timeout, and continues after the last handled event.
func TestEventHubs_PlannedMoveWaitsForSlowHandler(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 2, Events: 2000})
	slow := program{handle: sleepHandler(50 * time.Millisecond)}
	slow.options.DrainTimeout = 3 * time.Second
	a := s.join("a", slow)
	s.await("a handles events", func() bool { return s.reached["0"] > 20 && s.reached["1"] > 20 })
	b := s.join("b", slow)
	s.awaitShares(map[string]int{"a": 1, "b": 1})
	a.stop()
	s.awaitShares(map[string]int{"b": 2})
	b.stop()
	s.requireOnceInOrder()
}

// A handler takes long for one event. The events before it are still checkpointed, by time and by number, so a crash
// would not repeat them.
func TestEventHubs_CheckpointsWhileHandlerIsBusy(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		interval time.Duration
		count    int
		covered  int64
	}{
		"by time":   {50 * time.Millisecond, 10_000, 729},
		"by number": {time.Hour, 7, 104*7 - 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 1000})
			release := make(chan struct{})
			var busy program
			busy.handle = func(ctx context.Context, event hubEvent) error {
				if event.SequenceNumber == 730 {
					select {
					case <-release:
					case <-ctx.Done():
					}
				}
				return nil
			}
			busy.options.CheckpointInterval, busy.options.CheckpointCount = test.interval, test.count
			a := s.join("a", busy)
			awaitCheckpoint(t, s, "0", test.covered)
			close(release)
			s.awaitAll()
			a.stop()
			s.requireOnceInOrder()
		})
	}
}

// A handler does not finish an event although its partition must move. The next owner starts with that event.
func TestEventHubs_InterruptedDrainRepeatsOnlyLastCall(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 2, Events: 200})
	core, logs := observer.New(zap.WarnLevel)
	stuck := program{log: core, ends: balancer.ErrDrainTimeout}
	stuck.handle = func(ctx context.Context, event hubEvent) error {
		if event.SequenceNumber == 50 {
			<-ctx.Done()
			return context.Cause(ctx)
		}
		return nil
	}
	stuck.options.CheckpointInterval = time.Minute
	stuck.options.DrainTimeout = time.Second
	a := s.join("a", stuck)
	s.await("a is at event 50", func() bool { return s.reached["0"] == 49 && s.reached["1"] == 49 })
	b := s.join("b", program{})
	s.await("b has handled a partition", func() bool { return s.reached["0"] == 99 || s.reached["1"] == 99 })
	require.NotEmpty(t, logs.FilterMessageSnippet("in time").All())
	a.stop()
	s.awaitAll()
	b.stop()
	s.requireOnceInOrder()
}

// The handler hangs in one partition, and another partition has no events. Only the first one has stalled.
func TestEventHubs_IdlePartitionIsNotStalled(t *testing.T) {
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 2})
	s.hub.Append("0", 1)
	failed := make(chan balancer.Event, 10)
	hangs := program{handle: func(ctx context.Context, _ hubEvent) error {
		<-ctx.Done()
		return context.Cause(ctx)
	}}
	hangs.options.StallLimit = 500 * time.Millisecond
	hangs.options.OnEvent = func(event balancer.Event) {
		if event.Kind == balancer.EventFailed {
			failed <- event
		}
	}
	s.join("a", hangs)
	for range 2 {
		event := <-failed
		require.Equal(t, "0", event.Partition)
		require.ErrorIs(t, event.Err, balancer.ErrStalled)
	}
}

// Many events wait, and the handler is fast. It gets batches of the size that the options ask for, although the
// consumer normally requests fewer events at a time.
func TestEventHubs_FillsLargeBatches(t *testing.T) {
	t.Parallel()
	const size, events = 3000, 9000
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: events})
	ctx, stop := context.WithTimeout(t.Context(), awaitTimeout)
	defer stop()
	largest := 0
	handle := func(_ context.Context, batch []eventhubs.Event) error {
		largest = max(largest, len(batch))
		if largest == size || batch[len(batch)-1].Value.SequenceNumber == events-1 {
			stop()
		}
		return nil
	}
	c, err := consumer.New(etcdtest.NewClient(t, s.etcd), s.openStream(s.hub.HubConnectionString(), eventhubs.Options{}),
		consumer.Batch(size, awaitTimeout, handle), nil)
	require.NoError(t, err)
	require.NoError(t, c.Run(ctx))
	require.Equal(t, size, largest)
}

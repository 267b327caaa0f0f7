package eventhubs

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/balancertest"
	"github.com/tenure-go/tenure/internal/ahead"
	"github.com/tenure-go/tenure/internal/testkit/testenv"
)

// effects records what handlers have done with the events of a partition.
type effects struct {
	t   *testing.T
	key func(int64) string

	mu      sync.Mutex
	random  *rand.Rand
	step    int
	applied map[int64]int  // when an event was last applied
	covered map[int64]bool // must not be applied again
	handled []int64        // by the current owner, in calls that have returned nil
	busy    map[string]bool
}

func newEffects(t *testing.T, key func(int64) string, random *rand.Rand) *effects {
	return &effects{
		t: t, key: key, random: random, applied: map[int64]int{}, covered: map[int64]bool{}, busy: map[string]bool{},
	}
}

func (e *effects) wait(most time.Duration) {
	e.mu.Lock()
	d := time.Duration(e.random.Int64N(int64(most)))
	e.mu.Unlock()
	<-time.After(d) // in virtual time
}

// begin records that a call has the events of some keys, until the returned function is called.
func (e *effects) begin(events []*azeventhubs.ReceivedEventData) (end func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	keys := make(map[string]bool)
	for _, event := range events {
		key := *event.PartitionKey
		assert.False(e.t, key != "" && e.busy[key] && !keys[key], "two calls have key %s", key)
		e.busy[key], keys[key] = true, true
	}
	return func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		for key := range keys {
			e.busy[key] = false
		}
	}
}

func (e *effects) apply(n int64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	assert.False(e.t, e.covered[n], "event %d is repeated although a checkpoint or a planned move covered it", n)
	e.step++
	e.applied[n] = e.step
}

func (e *effects) succeed(events []*azeventhubs.ReceivedEventData) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, event := range events {
		e.handled = append(e.handled, event.SequenceNumber)
	}
}

// cover marks the events that a checkpoint covers.
func (e *effects) cover(at balancer.Position) {
	runs, _, ok := ahead.Decode(at.Ahead, at.SequenceNumber)
	require.True(e.t, ok)
	for n := range e.applied {
		e.covered[n] = e.covered[n] || n <= *at.SequenceNumber || ahead.Count(runs, n-1, n) > 0
	}
}

// handler returns a handler that takes a while for each event, and fails at those of one key until a time. With manual,
// it writes its own checkpoints.
func (e *effects) handler(manual bool, healthy time.Time) Handler {
	return func(ctx context.Context, p Partition, events []*azeventhubs.ReceivedEventData) error {
		defer e.begin(events)()
		for _, event := range events {
			e.wait(30 * time.Millisecond)
			if ctx.Err() != nil {
				return nil // It may do that, and the events do not count as handled.
			}
			if *event.PartitionKey == "bad" && time.Now().Before(healthy) {
				return errors.New("not yet")
			}
			e.apply(event.SequenceNumber)
		}
		if manual {
			return p.Checkpoint(ctx, positionOf(events[len(events)-1]))
		}
		e.succeed(events)
		return nil
	}
}

// end returns a function for backlog.own that ends the ownership after a while.
func (e *effects) end(planned bool) func(*balancertest.Partition) {
	lapses := e.random.IntN(2) == 0
	return func(p *balancertest.Partition) {
		e.wait(8 * time.Second)
		switch {
		case planned:
			p.Drain()
		case lapses:
			p.EndTrust()
		default:
			p.Lose()
		}
	}
}

// requireAll checks that no event was lost, and that the newest event of each key was applied last.
func (e *effects) requireAll(events int64) {
	e.t.Helper()
	last := make(map[string]int64)
	for n := range events {
		require.Positive(e.t, e.applied[n], "event %d is lost", n)
		key := e.key(n)
		if older, some := last[key]; some && key != "" {
			require.Greater(e.t, e.applied[n], e.applied[older], "key %s: event %d was applied after %d", key, older, n)
		}
		last[key] = n
	}
}

// Random owners handle a partition with several calls at a time. They crash, lose their lease, or the partition moves.
// Some keys fail for a while. No event is lost, the events of each key are in order, and planned moves repeat nothing.
func TestConcurrentCalls(t *testing.T) {
	t.Parallel()
	for range testenv.Trials(40) {
		seed := rand.Uint64()
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				random := rand.New(rand.NewPCG(seed, 1))
				manual, healthy := random.IntN(3) == 0, time.Now().Add(time.Duration(random.IntN(60))*time.Second)
				key := func(n int64) string { return []string{"", "a", "b", "c", "d", "e", "bad"}[n*n%97%7] }
				e := newEffects(t, key, random)
				b := &backlog{t: t, events: 2000, key: key, options: Options{
					Concurrency: 1 + random.IntN(20), BatchSize: 1 + random.IntN(10), CheckpointCount: 20 + random.IntN(200),
					CheckpointInterval: time.Second, ManualCheckpoints: manual,
				}}
				b.handler = e.handler(manual, healthy)
				for b.next < b.events {
					planned := random.IntN(2) == 0
					e.handled = nil
					if err := b.own(e.end(planned)); err != nil {
						<-time.After(time.Second) // The member restarts the handler after a delay.
					}
					if b.start != (balancer.Position{}) {
						e.cover(b.start)
					}
					for _, n := range e.handled {
						e.covered[n] = e.covered[n] || planned
					}
				}
				e.requireAll(b.events)
				require.Empty(t, b.start.Ahead)
			})
		})
	}
}

// A call never returns. Soon no other one begins, so that the member notices that the partition makes no progress.
func TestOtherCallsDoNotHideOneThatHangs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const limit = 20 * time.Second
		var began, latest atomic.Int64
		began.Store(time.Now().UnixNano())
		// The events last for a minute.
		b := &backlog{t: t, events: 50_000, key: func(n int64) string { return strconv.FormatInt(n%100, 10) }}
		b.options.Concurrency, b.options.BatchSize, b.options.Balancer.StallLimit = 8, 1, limit
		b.handler = func(ctx context.Context, _ Partition, events []*azeventhubs.ReceivedEventData) error {
			if events[0].SequenceNumber == 0 {
				<-ctx.Done()
				return context.Cause(ctx)
			}
			latest.Store(time.Now().UnixNano() - began.Load())
			<-time.After(10 * time.Millisecond)
			return nil
		}
		require.ErrorIs(t, b.own(func(p *balancertest.Partition) {
			<-time.After(time.Minute)
			p.EndTrust()
		}), balancer.ErrTrustEnded)
		require.InDelta(t, float64(limit/2), float64(latest.Load()), float64(time.Second))
		require.NotEmpty(t, b.start.Ahead, "what the others have handled is checkpointed")
	})
}

// etcd rejects the checkpoint of a call, which has operations of the program. No later checkpoint of this run covers
// the call's events, because they would count as handled without the operations.
func TestEventsAreNotCoveredWithoutTheirOperations(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		rejected := errors.New("etcd rejects the operations")
		b := &backlog{t: t, events: 1, key: func(int64) string { return "a" }, options: Options{Concurrency: 4}}
		b.onCheckpoint = func(context.Context, tenure.Checkpoint) error { return rejected }
		b.handler = func(ctx context.Context, p Partition, events []*azeventhubs.ReceivedEventData) error {
			err := p.Checkpoint(ctx, positionOf(events[0]), clientv3.OpPut("effect", "1"))
			b.onCheckpoint = nil
			return err
		}
		require.ErrorIs(t, b.own(drainAfter(time.Second)), rejected)
		<-time.After(time.Minute) // drainAfter ends
		require.Zero(t, b.next)
	})
}

// A system that some events need is away for a while. These events are not skipped, and operators see that they fail.
func TestTransientFailuresSkipNoEvents(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var failures atomic.Int64
		b := &backlog{t: t, events: 100, options: Options{Concurrency: 4, SkipAfter: 2}}
		b.key = func(n int64) string { return strconv.FormatInt(n%10, 10) }
		b.handler = func(_ context.Context, _ Partition, events []*azeventhubs.ReceivedEventData) error {
			needsIt := func(e *azeventhubs.ReceivedEventData) bool { return *e.PartitionKey == "7" }
			if slices.ContainsFunc(events, needsIt) && failures.Add(1) <= 5 {
				return fmt.Errorf("%w: the database is away", balancer.ErrTransient)
			}
			return nil
		}
		require.NoError(t, b.own(drainAfter(time.Hour)))
		require.Equal(t, b.events, b.next)
		require.Greater(t, failures.Load(), int64(5))
	})
}

// A handler ends its goroutine. The run of the partition fails, and the member starts it again.
func TestGoexitEndsTheRun(t *testing.T) {
	t.Parallel()
	for _, concurrency := range []int{1, 4} {
		synctest.Test(t, func(t *testing.T) {
			b := &backlog{t: t, events: 10, options: Options{Concurrency: concurrency}}
			b.handler = func(context.Context, Partition, []*azeventhubs.ReceivedEventData) error {
				runtime.Goexit()
				return nil
			}
			require.ErrorIs(t, b.own(drainAfter(time.Second)), errGoexit)
			<-time.After(time.Minute) // drainAfter ends
		})
	}
}

// Few keys have all events. The calls share them, so that as many keys as possible are handled at a time.
func TestCallsShareTheKeys(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const events, work = 2000, 100 * time.Millisecond
		var handled atomic.Int64
		var took atomic.Int64
		began := time.Now()
		b := &backlog{t: t, events: events, key: func(n int64) string { return strconv.FormatInt(n*7919%20, 10) }}
		b.options.Concurrency = 16
		b.handler = func(_ context.Context, _ Partition, batch []*azeventhubs.ReceivedEventData) error {
			<-time.After(time.Duration(len(batch)) * work)
			if handled.Add(int64(len(batch))) == events {
				took.Store(int64(time.Since(began)))
			}
			return nil
		}
		require.NoError(t, b.own(drainAfter(time.Hour)))
		require.Less(t, time.Duration(took.Load()), 2*events*work/16)
	})
}

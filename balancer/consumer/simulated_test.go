package consumer_test

import (
	"context"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer/consumer"
	"github.com/tenure-go/tenure/internal/seqset"
	"github.com/tenure-go/tenure/internal/testkit"
	"github.com/tenure-go/tenure/internal/testkit/etcdsim"
)

// effects records what handlers have done with the events of a partition.
type effects struct {
	t *testing.T

	mu      sync.Mutex
	random  *rand.Rand
	step    int
	applied map[int64]int  // when an event was last applied
	covered map[int64]bool // must not be applied again
	handled []int64        // in calls that have returned nil
	busy    map[string]bool
}

func newEffects(w *world) *effects {
	return &effects{
		t: w.t, random: rand.New(rand.NewPCG(w.random.Uint64(), 2)),
		applied: map[int64]int{}, covered: map[int64]bool{}, busy: map[string]bool{},
	}
}

func someKey(n int64) string { return []string{"", "a", "b", "c", "d", "e", "bad"}[n*n%97%7] }

func (e *effects) upTo(most time.Duration) time.Duration {
	e.mu.Lock()
	defer e.mu.Unlock()
	return time.Duration(e.random.Int64N(int64(most)))
}

// begin records that a call has the events of some keys, until the returned function is called.
func (e *effects) begin(events []event) (end func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	keys := make(map[string]bool)
	for _, one := range events {
		assert.False(e.t, one.Key != "" && e.busy[one.Key] && !keys[one.Key], "two calls have key %s", one.Key)
		e.busy[one.Key], keys[one.Key] = true, true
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

// cover marks the events that a checkpoint covers.
func (e *effects) cover(c stored) {
	e.mu.Lock()
	defer e.mu.Unlock()
	runs := c.handledAhead()
	for n := range e.applied {
		e.covered[n] = e.covered[n] || n <= c.SequenceNumber || seqset.Has(runs, n)
	}
}

// handle takes a while for each event, and fails at those of one key until a time.
func (e *effects) handle(ctx context.Context, events []event, healthy time.Time) error {
	defer e.begin(events)()
	for _, one := range events {
		pass(e.upTo(30 * time.Millisecond))
		if ctx.Err() != nil {
			return nil // It may do that, and the events do not count as processed.
		}
		if one.Key == "bad" && time.Now().Before(healthy) {
			return errBroken
		}
		e.apply(one.Value)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, one := range events {
		e.handled = append(e.handled, one.Value)
	}
	return nil
}

// requireAll checks that no event was lost, and that the newest event of each key was applied last.
func (e *effects) requireAll(events int64) {
	e.t.Helper()
	last := make(map[string]int64)
	for n := range events {
		require.Positive(e.t, e.applied[n], "event %d is lost", n)
		key := someKey(n)
		if older, some := last[key]; some && key != "" {
			require.Greater(e.t, e.applied[n], e.applied[older], "key %s: event %d was applied after %d", key, older, n)
		}
		last[key] = n
	}
}

// fleet is a group with random options, whose handlers record their effects for each partition.
type fleet struct {
	*world

	events     int64
	partitions map[string]*effects
	stream     stream
	handler    handler
	options    options
	members    []*process
}

func newFleet(w *world, events int64, ids ...string) *fleet {
	f := &fleet{world: w, events: events, partitions: make(map[string]*effects)}
	for _, id := range ids {
		f.partitions[id] = newEffects(w)
	}
	f.stream = stream{ids: ids, open: func(ctx context.Context, id string, after tenure.Position) (reader, error) {
		e := f.partitions[id]
		e.cover(w.checkpointOf(id))
		read, err := backlog(events, func(e *event) { e.Key = someKey(e.Value) }).open(ctx, id, after)
		return func(ctx context.Context, limit int) (page, error) {
			pass(e.upTo(20 * time.Millisecond))
			return read(ctx, min(limit, 10))
		}, err
	}}
	healthy := time.Now().Add(time.Duration(w.random.IntN(60)) * time.Second)
	wait := time.Duration(w.random.IntN(2)) * 50 * time.Millisecond
	f.handler = consumer.Batch(1+w.random.IntN(10), wait, func(ctx context.Context, all []event) error {
		return f.partitions[all[0].Partition.ID].handle(ctx, all, healthy)
	})
	f.options = options{Concurrency: 1 + w.random.IntN(20), CheckpointCount: 20 + w.random.IntN(200)}
	f.options.CheckpointInterval, f.options.DrainTimeout, f.options.LeaseTTL = time.Second, 2*time.Second, 5*time.Second
	return f
}

func (f *fleet) join() *process {
	p := f.start(f.stream, f.handler, f.options)
	f.members = append(f.members, p)
	return p
}

// isDone reports whether the checkpoints cover all events.
func (f *fleet) isDone() bool {
	for id := range f.partitions {
		if c := f.checkpointOf(id); c.SequenceNumber < f.events-1 || c.Ahead != "" {
			return false
		}
	}
	return true
}

// Random owners handle a partition with several calls at a time. They crash, or the partition moves. Some keys fail for
// a while. No event is lost, the events of each key are in order, and planned moves repeat nothing.
func TestConcurrency_RandomCrashesAndMoves(t *testing.T) {
	t.Parallel()
	for i := range testkit.Trials(40) {
		subtest(t, strconv.Itoa(i), func(t *testing.T, w *world) {
			f := newFleet(w, 2000, "0")
			e := f.partitions["0"]
			for end := time.Now().Add(time.Hour); !f.isDone(); {
				require.True(t, time.Now().Before(end), "the checkpoint does not cover all events")
				e.handled = nil
				p := f.join()
				if pass(e.upTo(8 * time.Second)); w.random.IntN(2) == 0 {
					p.crash()
					pass(f.options.LeaseTTL)
					continue
				}
				require.NoError(t, p.stop())
				for _, n := range e.handled {
					e.covered[n] = true
				}
			}
			e.requireAll(f.events)
		})
	}
}

// disturb injects a random fault, or heals all.
func (f *fleet) disturb() {
	m := f.members[f.random.IntN(len(f.members))]
	switch f.random.IntN(10) {
	case 0:
		m.link.Cut(etcdsim.ToServer)
	case 1, 2: // etcd applies the member's requests, but the member gets no responses.
		m.link.Cut(etcdsim.ToClient)
	case 3:
		m.link.Reset()
	case 4:
		m.link.Delay(time.Duration(f.random.Int64N(int64(time.Second))))
	case 5:
		f.MoveLeader(time.Duration(f.random.Int64N(int64(5*time.Second))), m.link)
	case 6:
		m.cancel()
		f.join()
	case 7:
		if len(f.members) < 8 {
			f.join()
		}
	default:
		f.heal()
	}
}

func (f *fleet) heal() {
	for _, m := range f.members {
		m.link.Heal()
	}
}

// Members handle several keys of each partition at a time, while they lose responses, are cut off, join and leave, and
// etcd's leader changes. No event is lost, the events of each key are in order, and none that a checkpoint covers is
// repeated.
func TestConcurrency_RandomEtcdFaults(t *testing.T) {
	t.Parallel()
	for i := range testkit.Trials(20) {
		subtest(t, strconv.Itoa(i), func(_ *testing.T, w *world) {
			f := newFleet(w, 1500, "0", "1")
			f.join()
			f.join()
			for range 10 + w.random.IntN(30) {
				pass(time.Duration(w.random.Int64N(int64(4 * time.Second))))
				f.disturb()
			}
			f.heal()
			w.await("the checkpoints cover all events", f.isDone)
			for _, m := range f.members {
				_ = m.stop() // Some could not reach etcd when they left.
			}
			for _, e := range f.partitions {
				e.requireAll(f.events)
			}
		})
	}
}

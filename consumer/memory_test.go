package consumer_test

import (
	"context"
	"fmt"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"
	"weak"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

// tracker counts the objects that are still in memory.
type tracker struct {
	mu      sync.Mutex
	objects []weak.Pointer[object]
}

// object is too large for the runtime to combine it with other allocations.
type object struct{ data [64]byte }

func (tr *tracker) track() *object {
	tr.mu.Lock()
	defer tr.mu.Unlock()

	o := new(object)
	tr.objects = append(tr.objects, weak.Make(o))
	return o
}

// edit makes an event refer to a new object. The events of this package's tests have no pointer in their values.
func (tr *tracker) edit(e *event) {
	e.Key = unsafe.String(&tr.track().data[0], 1) //nolint:gosec // The bytes never change.
}

// live returns the indexes of the objects that are still in memory.
func (tr *tracker) live() (indexes []int) {
	synctest.Wait()
	runtime.GC()

	tr.mu.Lock()
	defer tr.mu.Unlock()
	for i, o := range tr.objects {
		if o.Value() != nil {
			indexes = append(indexes, i)
		}
	}

	return indexes
}

// slowLedger takes a second for each call.
type slowLedger struct {
	hooks

	state *object
}

func (*slowLedger) Apply(context.Context, []event) error {
	pass(time.Second)
	return nil
}

// A consumer stops owning a partition that has a backlog, and keeps running.
func TestMemory_FormerPartitionKeepsNothing(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(w *world, p *process){
		"released": func(w *world, _ *process) {
			require.NoError(w.t, admin.SetControl(w.ctx, w.operator(), group, groups.Pause, groups.Control{}, "0"))
		},
		"lost": func(_ *world, p *process) { p.link.Cut(etcdsim.ToServer) },
	} {
		subtest(t, name, func(t *testing.T, w *world) {
			var objects tracker
			p := w.start(backlog(1e6, objects.edit), consumer.WithLedger(1, 0,
				func(context.Context, *consumer.Partition) (driver.EventLedger[consumer.Event[int64]], error) {
					return &slowLedger{hooks: func(string) {}, state: objects.track()}, nil
				}), options{ReadAhead: 10})
			pass(20 * time.Second)
			require.NotEmpty(t, objects.live())

			end(w, p)
			pass(2 * time.Minute)
			require.Empty(t, objects.live())
		})
	}
}

// One goroutine makes call after call, until one of them blocks.
func TestMemory_HandledEventsAreFreed(t *testing.T) {
	t.Parallel()
	for _, size := range []int{1, 10} {
		subtest(t, fmt.Sprint("batches of ", size), func(t *testing.T, w *world) {
			var objects tracker
			var blockedAt atomic.Int64
			w.start(backlog(100, objects.edit), consumer.Batch(size, time.Second, func(ctx context.Context, all []event) error {
				pass(time.Second)
				if first := all[0].Value; first >= 50 && blockedAt.CompareAndSwap(0, first) {
					<-ctx.Done()
				}
				return nil
			}), options{})
			w.await("a call blocks", func() bool { return blockedAt.Load() > 0 })

			require.EqualValues(t, blockedAt.Load(), objects.live()[0])
		})
	}
}

// greedy is a stream whose readers have always prefetched more.
type greedy struct {
	stream

	objects tracker
}

type greedyReader struct {
	reader

	prefetched *object
}

func (r *greedyReader) Read(ctx context.Context, limit int) (page, error) {
	p, err := r.reader(ctx, limit)
	p.Requested = 1
	return p, err
}

func (s *greedy) Open(ctx context.Context, p *consumer.Partition, at tenure.Position) (consumer.Reader[int64], error) {
	read, err := s.open(ctx, p.ID, at)
	return &greedyReader{reader: read, prefetched: s.objects.track()}, err
}

// The reader is closed because the buffer is full, and no other one replaces it yet.
func TestMemory_ClosedReaderIsFreed(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		s := &greedy{stream: backlog(1e6)}
		w.start(s, w.each(alwaysFails), options{BufferBytes: 100 << 10})
		w.await("a call fails", func() bool { return len(w.logged("event failed")) > 0 })

		require.Empty(t, s.objects.live())
		require.Len(t, s.objects.objects, 1)
	})
}

// Many partitions are idle, then have a backlog of tiny events, and then are idle again.
//
//nolint:paralleltest // It measures the heap of the process.
func TestMemory_FollowsBacklog(t *testing.T) {
	const partitions, events, buffer = 20, 1000, 2 << 20

	for name, test := range map[string]struct {
		concurrency int
		keyLength   int
	}{
		"in order":   {1, 0},
		"short keys": {4, 8},
		"long keys":  {4, 500},
	} {
		t.Run(name, func(t *testing.T) {
			simulateAlone(t, func(t *testing.T, w *world) {
				arrived, unblocked := make(chan struct{}), make(chan struct{})
				tiny := backlog(events, func(e *event) {
					e.Size = 8
					e.Key = fmt.Sprintf("%0*d", test.keyLength, e.Value)
				})
				s := stream{open: func(ctx context.Context, id string, after tenure.Position) (reader, error) {
					<-arrived
					return tiny.open(ctx, id, after)
				}}
				for i := range partitions {
					s.ids = append(s.ids, strconv.Itoa(i))
				}

				var handled atomic.Int64
				w.start(s, consumer.Batch(50, 0, func(_ context.Context, all []event) error {
					<-unblocked
					handled.Add(int64(len(all)))
					return nil
				}), options{Concurrency: test.concurrency, BufferBytes: buffer})
				pass(10 * time.Second)
				idle := testkit.RetainedHeap()

				close(arrived)
				pass(time.Second)
				full := testkit.RetainedHeap() - idle

				close(unblocked)
				w.await("all are handled", func() bool { return handled.Load() == partitions*events })
				pass(10 * time.Second)
				after := testkit.RetainedHeap() - idle

				t.Logf("%.2f times BufferBytes, then %d bytes per partition", float64(full)/buffer, after/partitions)
				require.InEpsilon(t, buffer, full, 0.35)

				// This includes the checkpoints in the simulated etcd.
				require.Less(t, after/partitions, int64(12<<10))
			})
		})
	}
}

// The handlers are blocked, so each partition keeps the share that it had when it started.
//
//nolint:paralleltest // It measures the heap of the process.
func TestMemory_IsBoundedWhilePartitionsStart(t *testing.T) {
	const buffer = 2 << 20

	for name, test := range map[string]struct {
		interval time.Duration // between two partitions
		limit    int64
	}{
		"together":   {0, buffer * 3 / 2},
		"one by one": {100 * time.Millisecond, buffer * 2},
	} {
		t.Run(name, func(t *testing.T) {
			heapAfterStart(t, 0, buffer, test.interval) // This fills the caches of the libraries.
			idle := heapAfterStart(t, 0, buffer, test.interval)
			full := heapAfterStart(t, 1e6, buffer, test.interval)

			t.Logf("%.2f times BufferBytes", float64(full-idle)/buffer)
			require.Less(t, full-idle, test.limit)
		})
	}
}

// heapAfterStart returns how much the heap grows when 20 partitions with tiny events start.
func heapAfterStart(t *testing.T, events, buffer int64, interval time.Duration) (growth int64) {
	t.Helper()
	simulateAlone(t, func(t *testing.T, w *world) {
		s := backlog(events, keys(1e6), func(e *event) { e.Size = 8 })
		for i := range 20 {
			s.ids = append(s.ids, strconv.Itoa(i))
		}

		var paused []string
		if interval > 0 {
			paused = s.ids
		}
		operator := w.operator()
		for _, id := range paused {
			require.NoError(t, admin.SetControl(w.ctx, operator, group, groups.Pause, groups.Control{}, id))
		}
		before := testkit.RetainedHeap()

		unblocked := make(chan struct{})
		defer close(unblocked)
		w.start(s, consumer.Batch(500, 0, func(context.Context, []event) error {
			<-unblocked
			pass(time.Second)
			return nil
		}), options{Concurrency: 4, BufferBytes: buffer})
		pass(3 * time.Second)

		for _, id := range paused {
			_, err := operator.Session.Client.Delete(w.ctx, operator.Session.Keys.Control(group, string(groups.Pause), id))
			require.NoError(t, err)
			pass(interval)
		}
		growth = testkit.RetainedHeap() - before
	})
	return growth
}

//go:build unix

package consumer_test

import (
	"context"
	"maps"
	"math"
	"runtime"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/integration/testkit"
)

// workload is something that a consumer does with a number of events. play returns when that is done.
type workload struct {
	events int
	play   func(w *world, events int)
}

func workloads() map[string]workload {
	all := map[string]workload{
		"acks, every fifth early":       {20_000, ackFiltered},
		"acks, of sparse numbers":       {20_000, ackSparse},
		"keys, one for each event":      {10_000, handleKeys(math.MaxInt64)},
		"keys, 1,000":                   {10_000, handleKeys(1000)},
		"keys, behind one that fails":   {10_000, passFailingKey},
		"skips, by concurrent calls":    {1000, skipInCalls},
		"skips, replayed after a reset": {1000, replaySkips},
	}

	for _, order := range orders {
		all["acks, "+order] = workload{20_000, ackIn(order)}
		all["skips, "+order] = workload{2000, rejectIn(order)}
	}

	return all
}

// Each workload runs at one size and at ten times that. A ratio near 10 means that its cost is quadratic. The times
// include the simulated etcd. "make bench-growth" prints them.
func TestGrowth_CPUTimePerEvent(t *testing.T) { //nolint:paralleltest // It measures the CPU time of the process.
	testkit.SkipUnlessIntegration(t)
	if testkit.UnderRace {
		t.Skip("it would measure the race detector")
	}

	const maxRatio = 3.0
	t.Logf("%-30s %8s %12s %12s %6s", "", "events", "per event", "at 10 times", "ratio")

	all := workloads()
	for _, name := range slices.Sorted(maps.Keys(all)) {
		load := all[name]

		// Other processes slow a run down by evicting it from the caches, so a high ratio must repeat.
		var small, large time.Duration
		for range 3 {
			small = load.costPerEvent(t, load.events)
			large = load.costPerEvent(t, 10*load.events)
			if large <= maxRatio*small {
				break
			}
		}

		ratio := float64(large) / float64(small)
		t.Logf("%-30s %8d %9d ns %9d ns %6.2f", name, load.events, small, large, ratio)
		assert.LessOrEqual(t, ratio, maxRatio, name)
	}
}

func (l workload) costPerEvent(t *testing.T, events int) (cost time.Duration) {
	t.Helper()

	cpuTime := func() time.Duration {
		var usage syscall.Rusage
		require.NoError(t, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))

		return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
	}

	simulateAlone(t, func(_ *testing.T, w *world) {
		w.logger = zap.NewNop()
		runtime.GC()

		before := cpuTime()
		l.play(w, events)
		cost = (cpuTime() - before) / time.Duration(events)
	})

	return cost
}

// receiveAll starts a Loop that holds all events of a stream.
func (w *world) receiveAll(s consumer.Stream[int64], events int) []received {
	_, call, _ := w.startLoop(s, options{})
	return call.receive(events)
}

func (w *world) awaitCheckpointAt(last int) {
	w.await("all events are covered", func() bool { return w.checkpoint().SequenceNumber == int64(last) })
}

func ackIn(order string) func(*world, int) {
	return func(w *world, events int) {
		all := w.receiveAll(backlog(int64(events)), events)
		for _, i := range w.inOrder(order, events) {
			all[i].Ack()
		}

		w.awaitCheckpointAt(events - 1)
	}
}

// ackFiltered acknowledges the events that it ignores immediately, and the others after its insert.
func ackFiltered(w *world, events int) {
	all := w.receiveAll(backlog(int64(events)), events)
	for i := 4; i < events; i += 5 {
		all[i].Ack()
	}

	ack(all...)
	w.awaitCheckpointAt(events - 1)
}

func ackSparse(w *world, events int) {
	ack(w.receiveAll(sparseBacklog(int64(events), 2), events)...)
	w.awaitCheckpointAt(2 * (events - 1))
}

// rejectIn rejects every second event of one large window with sparse numbers, and then acknowledges the others.
func rejectIn(order string) func(*world, int) {
	return func(w *world, events int) {
		all := w.receiveAll(sparseBacklog(int64(events), 2), events)
		for _, i := range w.inOrder(order, events/2) {
			all[2*i+1].Nack(errRejected)
		}

		pass(time.Duration(events) * time.Millisecond)
		ack(all...)
		w.awaitCheckpointAt(2 * (events - 1))
	}
}

func rejectOdd(n int64) error {
	if n%2 == 1 {
		return errRejected
	}

	return nil
}

func skipInCalls(w *world, events int) {
	w.start(backlog(int64(events), keys(101)), w.each(rejectOdd), options{Concurrency: 8, MaxConsecutiveSkips: events})
	w.awaitCheckpointAt(events - 1)
}

func replaySkips(w *world, events int) {
	s := backlog(int64(events))
	broken := w.start(s, consumer.Loop(time.Minute, w.inserting(rejectOdd)), options{})
	w.awaitCheckpointAt(events - 1)
	require.NoError(w.t, broken.stop())

	w.reset(tenure.Earliest())
	w.start(s, consumer.Loop(time.Minute, w.inserting(failsAt(nil))), options{})
	w.awaitCheckpointAt(events - 1)
}

// handleKeys has all events in the buffer together.
func handleKeys(count int64) func(*world, int) {
	return func(w *world, events int) {
		w.start(backlog(int64(events), keys(count)), consumer.Each(func(_ context.Context, e event) error {
			pass(time.Duration(1+e.Value%7) * time.Millisecond)
			return nil
		}), options{Concurrency: 64, ReadAhead: events})

		w.awaitCheckpointAt(events - 1)
	}
}

func passFailingKey(w *world, events int) {
	w.start(backlog(int64(events), keys(100)), w.each(failsAt(errBroken, 0)), options{Concurrency: 8})
	w.awaitHandled(events * 99 / 100)
}

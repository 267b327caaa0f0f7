package compare_test

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// This file measures a process under load, and the costs that remain after it. etcd always runs in another process, so
// that the load cannot starve it. Each measurement has a case for the page, and a test for before.sh.

const partitionsLost = "partitions lost"

// backlog is a stream in memory whose partitions never run out of events. They withhold the events until all partitions
// are open, because a process that is busy with the first ones might never claim the others.
type backlog struct {
	group      tenure.Group
	partitions []string
	keys       []string

	opened  atomic.Int64
	allOpen chan struct{}
}

func newBacklog(partitions int) *backlog {
	return &backlog{
		group:      newLoadGroup(),
		partitions: harness.Partitions(partitions),
		keys:       harness.Partitions(1000),
		allOpen:    make(chan struct{}),
	}
}

func newLoadGroup() tenure.Group { return groupOf(fmt.Sprint("load-", time.Now().UnixNano())) }

func (b *backlog) Source() consumer.Source {
	return consumer.Source{Group: b.group, Partitions: balancer.Fixed(b.partitions...)}
}

func (b *backlog) Open(_ context.Context, _ *consumer.Partition, after tenure.Position) (consumer.Reader[int], error) {
	if b.opened.Add(1) == int64(len(b.partitions)) {
		close(b.allOpen)
	}
	return &backlogReader{stream: b, next: after.SequenceNumber() + 1}, nil
}

type backlogReader struct {
	stream *backlog
	next   int64
}

func (r *backlogReader) Read(ctx context.Context, limit int) (consumer.Page[int], error) {
	select {
	case <-r.stream.allOpen:
	case <-ctx.Done():
		return consumer.Page[int]{}, ctx.Err()
	}

	keys := r.stream.keys
	events := make([]consumer.Event[int], limit)
	for i := range events {
		events[i] = consumer.Event[int]{Position: tenure.At(r.next), Key: keys[r.next*7919%int64(len(keys))], Size: 100}
		r.next++
	}
	return consumer.Page[int]{Events: events}, nil
}

func (*backlogReader) Close() error { return nil }

// compute keeps a CPU busy for about d on a 2 GHz machine. It counts steps and not time, so that a call that is
// preempted does not get cheaper, and so that two builds do the same work.
func compute(d time.Duration) {
	const stepsPerMicrosecond = 700
	x := uint64(1)
	for range d.Microseconds() * stepsPerMicrosecond {
		x = x*6364136223846793005 + 1442695040888963407
	}
	runtime.KeepAlive(x)
}

// busyProcess is a process in which every partition has a backlog.
type busyProcess struct {
	etcd       *apart
	partitions int
	handle     func()        // the work for one event
	others     int           // goroutines that compute, and have nothing to do with the partitions
	length     time.Duration // of the measurement
}

func computing(etcd *apart, partitions int, work, length time.Duration) busyProcess {
	return busyProcess{etcd: etcd, partitions: partitions, handle: func() { compute(work) }, length: length}
}

func waiting(etcd *apart, length time.Duration) busyProcess {
	return busyProcess{
		etcd:       etcd,
		partitions: 100,
		handle:     func() { <-time.After(10 * time.Millisecond) },
		others:     8 * runtime.GOMAXPROCS(0),
		length:     length,
	}
}

// withTenure measures a consumer with the default options.
func (p busyProcess) withTenure(t *testing.T) measures {
	var calls, lost atomic.Int64
	var over atomic.Bool
	handler := consumer.Each(func(context.Context, consumer.Event[int]) error {
		// A starved process would take minutes to drain, so the work ends with the measurement.
		if !over.Load() {
			p.handle()
			calls.Add(1)
		}
		return nil
	})
	countLosses := func(e balancer.Event) {
		if e.Kind == balancer.EventLost {
			lost.Add(1)
		}
	}

	stream := newBacklog(p.partitions)
	c, err := consumer.New(p.etcd.client, stream, handler, &consumer.Options{
		Logger: zap.NewNop(), OnEvent: countLosses,
	})
	require.NoError(t, err)
	defer inBackground(t, c.Run)()
	defer over.Store(true)
	await(t, stream.allOpen, "all partitions are open")

	m := p.observe(t, &calls)
	m[partitionsLost] = float64(lost.Load())
	return m
}

// withGoroutines measures the same work in one plain goroutine for each partition.
func (p busyProcess) withGoroutines(t *testing.T) measures {
	var calls atomic.Int64
	defer repeat(p.partitions, func() {
		p.handle()
		calls.Add(1)
	})()
	return p.observe(t, &calls)
}

// observe returns the rate of calls, and how many milliseconds an etcd request from this process takes.
func (p busyProcess) observe(t *testing.T, calls *atomic.Int64) measures {
	t.Helper()
	defer repeat(p.others, func() { compute(time.Millisecond) })()
	<-time.After(p.length / 10) // The buffers fill.

	began := time.Now()
	before := calls.Load()
	var requests []float64
	for time.Since(began) < p.length {
		<-time.After(200 * time.Millisecond)
		requests = append(requests, 1e3*seconds(func() {
			_, err := p.etcd.client.Get(t.Context(), "any")
			require.NoError(t, err)
		}))
	}
	return measures{rate: float64(calls.Load()-before) / time.Since(began).Seconds(), latency: median(requests)}
}

// repeat calls do in a loop in each of n goroutines, until stop is called.
func repeat(n int, do func()) (stop func()) {
	var stopped atomic.Bool
	var running sync.WaitGroup
	started := make(chan struct{}) // Otherwise the first goroutines would starve the loop that starts the others.
	for range n {
		running.Go(func() {
			<-started
			for !stopped.Load() {
				do()
			}
		})
	}
	close(started)

	return func() {
		stopped.Store(true)
		running.Wait()
	}
}

// await waits until done is closed. Its timeout only ends a measurement that hangs.
func await(t *testing.T, done <-chan struct{}, what string) {
	t.Helper()
	select {
	case <-done:
	case <-time.After(2 * time.Minute):
		t.Fatalf("timed out waiting until %s", what)
	}
}

// busyLength is long enough for a starved process to lose its lease.
const busyLength = 2 * usualTTL

func benchComputing(t *testing.T, m mode) figures {
	etcd := newApart(t)
	length := pick(m, busyLength, time.Second)
	all := make(figures)
	for name, p := range map[string]busyProcess{
		"10 ms":  computing(etcd, 300, 10*time.Millisecond, length),
		"0.1 ms": computing(etcd, 1000, 100*time.Microsecond, length),
	} {
		s := interleave(t, m.longRounds(), p.withTenure, p.withGoroutines)
		all[name+", request"] = lessIsBetter(s[0][latency], s[1][latency])
		all[name+", rate"] = moreIsBetter(s[0][rate], s[1][rate])
		all[name+", lost"] = alone(slices.Max(s[0][partitionsLost]))
	}
	return all
}

func TestLoad_LongCalls(t *testing.T) { printComputing(t, 300, 10*time.Millisecond) }

func TestLoad_ShortCalls(t *testing.T) { printComputing(t, 1000, 100*time.Microsecond) }

func printComputing(t *testing.T, partitions int, work time.Duration) {
	t.Helper()
	commandToMeasure(t) // skips
	m := computing(newApart(t), partitions, work, busyLength).withTenure(t)
	fmt.Printf("FIGURES %.0f %.0f %.1f\n", m[latency], m[partitionsLost], 1e6/m[rate])
}

func benchWaiting(t *testing.T, m mode) figures {
	p := waiting(newApart(t), pick(m, busyLength/2, time.Second))
	s := interleave(t, m.longRounds(), p.withTenure, p.withGoroutines)
	return figures{"rate": moreIsBetter(s[0][rate], s[1][rate])}
}

func TestLoad_WaitingCalls(t *testing.T) {
	commandToMeasure(t) // skips
	m := waiting(newApart(t), busyLength/2).withTenure(t)
	fmt.Printf("FIGURES %.0f %.1f\n", m[partitionsLost], 1e6/m[rate])
}

// emptyHandler returns a handler that only passes the number of its events to count.
type emptyHandler func(count func(events int)) consumer.Handler[int]

func emptyEach(count func(int)) consumer.Handler[int] {
	return consumer.Each(func(context.Context, consumer.Event[int]) error {
		count(1)
		return nil
	})
}

func emptyBatch(count func(int)) consumer.Handler[int] {
	return consumer.Batch(100, 0, func(_ context.Context, events []consumer.Event[int]) error {
		count(len(events))
		return nil
	})
}

// costOfEvents measures the microseconds of CPU time for each event of one partition.
func costOfEvents(etcd *apart, handler emptyHandler, events int64) candidate {
	return func(t *testing.T) measures {
		var handled atomic.Int64
		done := make(chan struct{})
		finish := sync.OnceFunc(func() { close(done) })
		count := func(n int) {
			if handled.Add(int64(n)) >= events {
				finish()
			}
		}

		stream := newBacklog(1)
		c, err := consumer.New(etcd.client, stream, handler(count), nil)
		require.NoError(t, err)
		before := cpuTimeOf(t, os.Getpid())
		defer inBackground(t, c.Run)()
		await(t, done, "the events are handled")

		used := cpuTimeOf(t, os.Getpid()) - before
		return measures{cpuTime: 1e6 * used.Seconds() / float64(handled.Load())}
	}
}

const emptyEvents = 500_000

func benchEach(t *testing.T, m mode) figures {
	etcd := newApart(t)
	events := pick[int64](m, emptyEvents, 100_000)
	s := interleave(t, m.rounds(), costOfEvents(etcd, emptyEach, events), costOfEvents(etcd, emptyBatch, events))
	return figures{"CPU": lessIsBetter(s[0][cpuTime], s[1][cpuTime])}
}

func TestLoad_EmptyHandler(t *testing.T) {
	commandToMeasure(t) // skips
	fmt.Printf("FIGURES %.2f\n", costOfEvents(newApart(t), emptyEach, emptyEvents)(t)[cpuTime])
}

// idleHeap measures the KiB of heap for each partition that is idle after the given number of events.
func idleHeap(etcd *apart, events int64) candidate {
	const partitions = 500
	fetch := func(ctx context.Context, _ string, after tenure.Position) (page consumer.Page[int], _ error) {
		for n := after.SequenceNumber() + 1; n < events; n++ {
			page.Events = append(page.Events, consumer.Event[int]{Position: tenure.At(n), Size: 100})
		}
		return page, ctx.Err()
	}

	return func(t *testing.T) measures {
		var handled atomic.Int64
		done := make(chan struct{})
		handler := emptyEach(func(int) {
			if handled.Add(1) == partitions*events {
				close(done)
			}
		})

		// With this interval, the last checkpoints are stored before awaitRest sees a second without writes.
		options := &consumer.Options{CheckpointInterval: 250 * time.Millisecond}
		source := consumer.Source{Group: newLoadGroup(), Partitions: balancer.Fixed(harness.Partitions(partitions)...)}
		stream := consumer.Poll(source, time.Minute, fetch)
		before := heldHeap()
		c, err := consumer.New(etcd.client, stream, handler, options)
		require.NoError(t, err)

		// The memory of a stopped consumer is not freed immediately, and would be subtracted from the next measurement.
		// The consumer therefore runs until the test ends.
		t.Cleanup(inBackground(t, c.Run))

		await(t, done, "the events are handled")
		awaitRest(t, etcd.client)
		return measures{heapSize: (heldHeap() - before) / 1024 / partitions}
	}
}

func benchIdle(t *testing.T, m mode) figures {
	etcd := newApart(t)
	s := interleave(t, m.longRounds(), idleHeap(etcd, 200), idleHeap(etcd, 1))
	return figures{"heap": lessIsBetter(s[0][heapSize], s[1][heapSize])}
}

func TestLoad_IdlePartition(t *testing.T) {
	commandToMeasure(t) // skips
	fmt.Printf("FIGURES %.1f\n", idleHeap(newApart(t), 200)(t)[heapSize])
}

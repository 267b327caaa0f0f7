// Package starvation measures how long this process keeps a runnable goroutine waiting. A response from etcd waits just
// as long, so a starved process sees the same timeouts as one whose etcd is down.
//
// The length of the run queue cannot tell the two apart. It is long for a moment when an outage stops a thousand
// handlers, and it is short in a process that is throttled or paused.
package starvation

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/retry"
)

// A probe sleeps for TTL/sleepDivisor and then waits for a CPU. The process is starved if these waits add up to
// TTL/limitDivisor within the last TTL/windowDivisor.
//
// With steady load, that is a wait of a thirtieth of the TTL. A renewal waits at least four times, and costs the lease
// if it takes 0.4 of the TTL.
const (
	sleepDivisor  = 20
	limitDivisor  = 5
	windowDivisor = 2

	// maxTTL is the longest TTL that these are derived from, see [Meter.Run].
	maxTTL = 10 * time.Second
)

// Error is the measurement of a starved process.
type Error struct {
	Waited   time.Duration // for a CPU, within Window
	Window   time.Duration
	RunQueue int // the longest that a probe saw
}

// Error implements error.
func (e *Error) Error() string {
	return fmt.Sprintf("this process is starved of CPU or was paused: a goroutine waited to run for %v of the last %v, "+
		"with up to %d in the run queue and GOMAXPROCS=%d (if the queue is long, run fewer CPU-bound goroutines "+
		"concurrently or add CPUs; otherwise check the CPU quota and the machine's load)",
		e.Waited.Round(time.Millisecond), e.Window, e.RunQueue, runtime.GOMAXPROCS(0))
}

// Unwrap returns the error that callers test for when no response arrived in time. Error omits its text, which blames
// etcd.
func (*Error) Unwrap() error { return tenure.ErrUnreachable }

// Explain replaces a timeout with the result of starved, unless that is nil. It returns other errors unchanged: a
// refused connection or a response from etcd is a fact, however busy the process is.
func Explain(err error, starved func() error) error {
	if !errors.Is(err, context.DeadlineExceeded) {
		return err
	}

	if measured := starved(); measured != nil {
		return fmt.Errorf("%w: %w", context.DeadlineExceeded, measured)
	}

	return err
}

// Meter measures starvation while Run is running. Its zero value is ready for concurrent use.
//
// Virtual time stands still while a goroutine is runnable, so a Meter never finds starvation in a synctest bubble.
type Meter struct {
	mu     sync.Mutex
	ttl    time.Duration
	probes []probe // oldest first; the last one has not ended
}

// probe is one wait for a CPU.
type probe struct {
	due      time.Time
	ended    time.Time // zero while it sleeps or waits
	runQueue int
}

// Run probes until ctx is canceled. ttl is the TTL of the lease that starvation would endanger.
func (m *Meter) Run(ctx context.Context, ttl time.Duration) {
	// Requests time out equally soon with any TTL, so a long one must not hide starvation.
	ttl = min(ttl, maxTTL)
	sleep := ttl / sleepDivisor

	m.mu.Lock()
	m.ttl = ttl
	m.probes = []probe{{due: time.Now().Add(sleep)}}
	m.mu.Unlock()

	// A late timer reveals a pause or throttling, but not a long run queue, because the goroutine that it wakes runs
	// next. Yielding puts this goroutine at the end of the queue, like one that the network wakes.
	for retry.Sleep(ctx, sleep) == nil {
		m.noteRunQueue(RunQueueLength())
		runtime.Gosched()
		m.endProbe(sleep)
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	m.probes = nil
}

func (m *Meter) noteRunQueue(length int) {
	m.mu.Lock()
	defer m.mu.Unlock()

	m.probes[len(m.probes)-1].runQueue = length
}

// endProbe ends the current probe, and schedules the next one.
func (m *Meter) endProbe(sleep time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()

	now := time.Now()
	m.probes[len(m.probes)-1].ended = now
	m.probes = slices.DeleteFunc(m.probes, func(p probe) bool { return now.Sub(p.ended) > m.ttl/windowDivisor })
	m.probes = append(m.probes, probe{due: now.Add(sleep)})
}

// Err returns an [Error] if the process is starved, or nil.
func (m *Meter) Err() error {
	m.mu.Lock()
	defer m.mu.Unlock()

	now := time.Now()
	found := Error{Window: m.ttl / windowDivisor}
	for _, p := range m.probes {
		// The lease may expire before the current probe has run, so its wait counts up to now.
		var endedAgo time.Duration
		if !p.ended.IsZero() {
			endedAgo = now.Sub(p.ended)
		}

		// Only the part of the wait that lies within the window counts.
		if waited := min(now.Sub(p.due), found.Window) - endedAgo; waited > 0 {
			found.Waited += waited
			found.RunQueue = max(found.RunQueue, p.runQueue)
		}
	}

	if found.Waited <= m.ttl/limitDivisor {
		return nil
	}

	// The current probe may be waiting in a queue that it has not seen yet.
	found.RunQueue = max(found.RunQueue, RunQueueLength())
	return &found
}

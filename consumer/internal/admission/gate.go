package admission

import (
	"context"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/tenure-go/tenure/internal/starvation"
)

const (
	// shortPerCPU is the length of a short run queue. It is enough to keep the CPUs busy.
	shortPerCPU = 2

	// probeInterval is how often an open gate checks the run queue, while there are calls.
	probeInterval = 10 * time.Millisecond

	// The tolerance is the scheduling delay that closes the gate. A renewal takes about four such delays, and has 4 s
	// with the default TTL. The tolerance is raised for other work, but less if the delay might come from calls.
	minTolerance   = 100 * time.Millisecond
	guessTolerance = 400 * time.Millisecond
	maxTolerance   = time.Second

	// timeSlice is how long the scheduler lets a busy goroutine run. If the probe waits for less than quickRound, no
	// such goroutine was ahead of it.
	timeSlice  = 10 * time.Millisecond
	quickRound = timeSlice / 2

	// reopenAfter is for how long the delay must be tolerable before the gate opens, although the line is not empty.
	reopenAfter = 2 * time.Second

	// Other work causes the delay if, for otherWorkRounds rounds, the run queue has more than maxFanOut goroutines for
	// each call. Tenure's own goroutines fill it briefly, and a call may compute in several.
	otherWorkRounds = 3
	maxFanOut       = 8

	// maxPause is the longest time for which a closed gate admits no call at all.
	maxPause = 5 * time.Second
)

// gate decides when goroutines may call user code.
//
//  1. An open gate admits all of them. If one finds the run queue long, it starts a probe: a goroutine that yields, and
//     so waits in the run queue like a response from etcd.
//  2. As soon as the probe has waited for longer than the tolerance, the gate is closed. Goroutines then wait in line,
//     outside the run queue.
//  3. The probe keeps yielding. Whenever it gets a CPU back quickly, it admits a few goroutines from the line.
//  4. The gate opens when the line is empty, or after reopenAfter without a long delay. It also opens if holding calls
//     back does not shorten the run queue, and then tolerates a longer delay.
//
// No field says that the gate is closed, because the probe could not set it while it waits for a CPU. Each caller
// computes that from probeBegan.
type gate struct {
	mu sync.Mutex // guards all fields

	admitted int         // goroutines that have entered and not left
	blocked  int         // how many of them probably wait for something other than a CPU, see countBlocked
	line     []chan bool // each receives true if it is admitted, and false if it should try again

	probeBegan time.Time // zero unless a probe is waiting, or is keeping the gate closed
	checkedAt  time.Time // when the run queue was last read
	tolerance  time.Duration
}

func newGate() *gate { return &gate{tolerance: minTolerance} }

// tryEnter admits the caller if the gate is open.
func (g *gate) tryEnter() bool {
	g.mu.Lock()
	defer g.mu.Unlock()

	return g.admitIfOpen()
}

// enter waits until the caller is admitted. It returns false if ctx is canceled first.
func (g *gate) enter(ctx context.Context) bool {
	place := make(chan bool, 1)
	for {
		g.mu.Lock()
		if g.admitIfOpen() {
			g.mu.Unlock()
			return true
		}

		g.line = append(g.line, place)
		g.mu.Unlock()

		select {
		case isAdmitted := <-place:
			if isAdmitted {
				return true
			}
		case <-ctx.Done():
			g.abandon(place)
			return false
		}
	}
}

// abandon removes a place from the line. If it has been admitted meanwhile, it leaves.
func (g *gate) abandon(place chan bool) {
	g.mu.Lock()
	defer g.mu.Unlock()

	// If the place is no longer in the line, the probe has already sent to it under g.mu, so the receive cannot block.
	if at := slices.Index(g.line, place); at >= 0 {
		g.line = slices.Delete(g.line, at, at+1)
	} else if <-place {
		g.dismiss()
	}
}

func (g *gate) leave() {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.dismiss()
}

// dismiss ends an admission. The caller holds g.mu.
func (g *gate) dismiss() {
	g.admitted--
	g.blocked = min(g.blocked, g.admitted)
}

// countBlocked takes an upper bound of the calls that wait for a CPU. If that is two, 30 calls are in progress, and
// there is one CPU besides ours, at least 27 are blocked. A high bound shows nothing, so the count stands until fewer
// calls are in progress. The caller holds g.mu.
func (g *gate) countBlocked(runnable int) {
	otherCPUs := runtime.GOMAXPROCS(0) - 1
	g.blocked = max(g.blocked, g.admitted-runnable-otherCPUs)
}

// admitIfOpen admits the caller unless the gate is closed, and starts a probe if one is due. The caller holds g.mu.
func (g *gate) admitIfOpen() bool {
	now := time.Now()

	switch {
	case !g.probeBegan.IsZero():
		if now.Sub(g.probeBegan) > g.tolerance {
			return false
		}

	case now.Sub(g.checkedAt) >= probeInterval:
		g.checkedAt = now
		queue := starvation.RunQueueLength()
		g.countBlocked(queue)

		if queue <= shortQueue() {
			g.tolerance = minTolerance
			break
		}

		g.probeBegan = now

		// Nothing waits for the probe. It ends by itself, soon after the last call.
		go g.probe(now)
	}

	g.admitted++
	return true
}

// probe goes through the run queue once. If that takes too long, it serves the line until the gate can open again.
func (g *gate) probe(began time.Time) {
	history := history{congestedAt: began, admittedAt: began}

	for isOpen := false; !isOpen; {
		runtime.Gosched()

		g.mu.Lock()
		now := time.Now()
		isOpen = g.serve(&history, round{ended: now, delay: now.Sub(began), queue: starvation.RunQueueLength()})
		g.mu.Unlock()

		began = now
	}
}

// round is what the probe has measured on one way through the run queue.
type round struct {
	ended time.Time
	delay time.Duration
	queue int // the length of the run queue at the end
}

// timeSlices returns for how many busy goroutines the round had room. In 120 ms on one CPU, at most 12 calls can have
// kept computing, however long the run queue is.
func (r round) timeSlices() int {
	return int(r.delay * time.Duration(runtime.GOMAXPROCS(0)) / timeSlice)
}

// history is the probe's memory of earlier rounds.
type history struct {
	congestedAt time.Time       // when the delay last exceeded the tolerance
	admittedAt  time.Time       // when a goroutine was last admitted
	otherDelays []time.Duration // of the latest consecutive rounds in which other work filled the run queue
}

// serve admits goroutines from the line after a round, or opens the gate and returns true. The caller holds g.mu.
func (g *gate) serve(h *history, r round) (isOpen bool) {
	g.countBlocked(r.queue)

	// A CPU is free while calls are waiting, so any other work that raised the tolerance has ended.
	isQuick := r.delay < quickRound
	if isQuick && len(g.line) > 0 {
		g.tolerance = minTolerance
	}

	isTolerable := r.delay <= g.tolerance
	if !isTolerable {
		h.congestedAt = r.ended
		g.countBlocked(r.timeSlices())
	}

	// If most of the run queue cannot be calls, holding them back does not shorten it. It would only starve handlers
	// that wait for I/O, so the gate tolerates this delay.
	if !isQuick && g.isOtherWork(r) {
		h.otherDelays = append(h.otherDelays, r.delay)
	} else {
		h.otherDelays = nil
	}

	if len(h.otherDelays) == otherWorkRounds {
		// The first of these rounds may still have included calls.
		g.tolerance = min(minTolerance+2*slices.Max(h.otherDelays[1:]), maxTolerance)
		g.open()
		return true
	}

	// Either the calls in progress compute for seconds, or they are blocked and hide other work from the rule above.
	// The gate cannot tell which, so it assumes the latter and tolerates a moderate delay. In the first case, that puts
	// the lease at risk.
	isStuck := r.ended.Sub(h.admittedAt) >= maxPause
	if isStuck {
		g.blocked = g.admitted
	}

	if isStuck && r.delay <= guessTolerance {
		g.tolerance = guessTolerance
		g.open()
		return true
	}

	// The line may never become empty, so the gate also opens on trial. If the calls still compute, the next probe
	// closes it again.
	isCalm := r.ended.Sub(h.congestedAt) >= reopenAfter
	if isCalm || (isTolerable && len(g.line) == 0) {
		g.open()
		return true
	}

	if isQuick || isStuck {
		g.admitFromLine(max(1, shortQueue()-r.queue))
		h.admittedAt = r.ended
	}

	return false
}

// isOtherWork reports whether to blame a round on goroutines other than calls. The caller holds g.mu.
func (g *gate) isOtherWork(r round) bool {
	if r.queue <= maxFanOut*g.admitted {
		return false
	}

	// Cheap goroutines, such as those that timers wake, pile up behind calls that compute. If we blamed them, a higher
	// tolerance would admit more calls, and more would pile up. So the delay must be too long for the calls as well.
	// Blocked ones do not count, or three slow calls would keep the gate closed whenever the program's server is busy.
	if r.timeSlices() >= maxFanOut*(g.admitted-g.blocked) {
		return true
	}

	// The cause is unclear. But if the line is short, a mistake cannot escalate. Even if all calls in it computed,
	// they would only about double the delay.
	return len(g.line) <= r.timeSlices()
}

// admitFromLine admits up to n goroutines, in the order of their arrival. The caller holds g.mu.
func (g *gate) admitFromLine(n int) {
	n = min(n, len(g.line))
	for _, place := range g.line[:n] {
		place <- true
	}

	g.line = g.line[n:]
	g.admitted += n
}

// open ends the probe. The caller holds g.mu.
func (g *gate) open() {
	// Each goroutine tries again when it gets a CPU. If the first ones compute, the others find the gate closed.
	for _, place := range g.line {
		place <- false
	}

	g.line = nil
	g.probeBegan = time.Time{}
}

func shortQueue() int { return shortPerCPU * runtime.GOMAXPROCS(0) }

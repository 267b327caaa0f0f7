package admission

import (
	"context"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// closedGate is a gate whose probe is played by the test.
type closedGate struct {
	*gate

	history history
	now     time.Time
	places  []chan bool
}

func newClosedGate(waiting, admitted int) *closedGate {
	now := time.Now()
	g := &closedGate{gate: newGate(), now: now, history: history{congestedAt: now, admittedAt: now}}
	g.probeBegan = now.Add(-time.Hour)
	g.admitted = admitted

	for range waiting {
		place := make(chan bool, 1)
		g.line = append(g.line, place)
		g.places = append(g.places, place)
	}
	return g
}

// rounds plays up to n equal rounds, and reports whether the gate has opened.
func (g *closedGate) rounds(n int, delay time.Duration, queue int) (isOpen bool) {
	for range n {
		g.now = g.now.Add(delay)
		if g.serve(&g.history, round{ended: g.now, delay: delay, queue: queue}) {
			return true
		}
	}
	return false
}

func TestGate_ClosesWhileProbeIsStillWaiting(t *testing.T) {
	g := newGate()
	g.tolerance = time.Hour

	g.probeBegan = time.Now()
	require.True(t, g.tryEnter())

	g.probeBegan = time.Now().Add(-2 * time.Hour)
	require.False(t, g.tryEnter())
}

func TestServe_AdmitsInOrderWhenCPUIsFree(t *testing.T) {
	g := newClosedGate(shortQueue()+1, 0)

	require.False(t, g.rounds(1, time.Microsecond, 0))

	require.Equal(t, shortQueue(), g.admitted)
	require.Equal(t, g.places[shortQueue():], g.line)
	require.True(t, <-g.places[0])
}

func TestServe_AdmitsNothingWhileCallsFillRunQueue(t *testing.T) {
	g := newClosedGate(100, 30)

	require.False(t, g.rounds(30, 150*time.Millisecond, 28))
	require.Equal(t, 30, g.admitted)
}

func TestServe_OpensWhenLineIsEmpty(t *testing.T) {
	g := newClosedGate(0, 30)

	require.False(t, g.rounds(1, 150*time.Millisecond, 28))
	require.True(t, g.rounds(1, 50*time.Millisecond, 10))
	require.True(t, g.tryEnter())
}

func TestServe_ToleratesOtherWork(t *testing.T) {
	g := newClosedGate(100, 0)

	// The calls that were in the first round do not count as other work.
	require.False(t, g.rounds(1, 3*time.Second, 40))
	require.True(t, g.rounds(otherWorkRounds-1, 300*time.Millisecond, 40))

	require.Equal(t, minTolerance+600*time.Millisecond, g.tolerance)
	for _, place := range g.places {
		require.False(t, <-place)
	}
}

func TestServe_ForgetsOtherWorkThatHasEnded(t *testing.T) {
	g := newClosedGate(100, 0)
	g.tolerance = maxTolerance

	require.False(t, g.rounds(1, time.Microsecond, 0))
	require.Equal(t, minTolerance, g.tolerance)
}

func TestServe_LimitsTolerance(t *testing.T) {
	g := newClosedGate(100, 0)

	require.True(t, g.rounds(otherWorkRounds, 1500*time.Millisecond, 200))
	require.Equal(t, maxTolerance, g.tolerance)
}

func TestServe_AllowsForGoroutinesOfCalls(t *testing.T) {
	g := newClosedGate(100, 10)

	require.False(t, g.rounds(10, 300*time.Millisecond, 40))
}

func TestServe_IgnoresCheapGoroutinesBehindCalls(t *testing.T) {
	cpus := runtime.GOMAXPROCS(0)
	g := newClosedGate(100*cpus, 5*cpus)

	require.False(t, g.rounds(10, 200*time.Millisecond, 300*cpus))
	require.Equal(t, minTolerance, g.tolerance)
}

func TestServe_ToleratesBusyGoroutinesBesideHungCalls(t *testing.T) {
	cpus := runtime.GOMAXPROCS(0)
	g := newClosedGate(100*cpus, 2*cpus)

	require.True(t, g.rounds(otherWorkRounds, 20*timeSlice, 20*cpus))
}

func TestServe_DoesNotBlameBlockedCalls(t *testing.T) {
	cpus := runtime.GOMAXPROCS(0)
	g := newClosedGate(100*cpus, 30*cpus)

	// The run queue is empty, so the calls in progress wait for I/O. All but a few slow ones return.
	require.False(t, g.rounds(1, timeSlice, 0))
	for range 25 * cpus {
		g.leave()
	}

	// The program's server gets busy.
	require.True(t, g.rounds(otherWorkRounds, 200*time.Millisecond, 300*cpus))
}

func TestServe_CountsBlockedCallsBehindLongQueue(t *testing.T) {
	cpus := runtime.GOMAXPROCS(0)
	g := newClosedGate(100*cpus, 30*cpus)

	// Calls begin while the program's server is busy. If they all computed, the round would take 300 ms.
	require.False(t, g.rounds(1, 150*time.Millisecond, 100*cpus))

	// All but a few slow ones return.
	for range 26 * cpus {
		g.leave()
	}

	require.True(t, g.rounds(otherWorkRounds, 150*time.Millisecond, 100*cpus))
}

func TestServe_GivesWayIfFewCallsWait(t *testing.T) {
	cpus := runtime.GOMAXPROCS(0)
	g := newClosedGate(4*cpus, 4*cpus)

	require.True(t, g.rounds(otherWorkRounds, 150*time.Millisecond, 100*cpus))
}

func TestGate_CountsBlockedCallsWhileOpen(t *testing.T) {
	g := newGate()
	g.mu.Lock()
	defer g.mu.Unlock()

	// There are more calls in progress than this process has goroutines.
	g.admitted = 100_000
	require.True(t, g.admitIfOpen())
	require.Positive(t, g.blocked)
}

func TestServe_ForgetsBlockedCallsThatHaveReturned(t *testing.T) {
	cpus := runtime.GOMAXPROCS(0)
	g := newClosedGate(100*cpus, 30*cpus)

	// The calls in progress wait for I/O, and return.
	require.False(t, g.rounds(1, timeSlice, 0))
	for range 30 * cpus {
		g.leave()
	}

	// The next ones compute, and cheap goroutines pile up behind them.
	g.admitFromLine(5 * cpus)
	require.False(t, g.rounds(10, 200*time.Millisecond, 300*cpus))
}

func TestServe_WaitsForHungCallsOnlyOnce(t *testing.T) {
	cpus := runtime.GOMAXPROCS(0)
	g := newClosedGate(100*cpus, 8*cpus)

	// The server was busy before the calls began to hang, so the gate gives way only after maxPause.
	require.True(t, g.rounds(20, 350*time.Millisecond, 300*cpus))

	// The delay rises, and the next probe closes the gate.
	g.history = history{congestedAt: g.now, admittedAt: g.now}
	require.True(t, g.rounds(otherWorkRounds, 450*time.Millisecond, 300*cpus))
}

func TestServe_IgnoresBriefOtherWork(t *testing.T) {
	g := newClosedGate(1000, 0)

	for range 5 {
		g.admitted = 0
		require.False(t, g.rounds(otherWorkRounds-1, 150*time.Millisecond, 500))
		require.False(t, g.rounds(1, time.Microsecond, 500))
	}
}

// Calls that hang look as if they were in the run queue.
func TestServe_MakesProgressBehindHungCalls(t *testing.T) {
	t.Run("tolerable delay", func(t *testing.T) {
		g := newClosedGate(100, 50)
		require.True(t, g.rounds(int(reopenAfter/minTolerance), minTolerance, 10))
	})

	t.Run("bearable delay", func(t *testing.T) {
		g := newClosedGate(100, 50)
		require.True(t, g.rounds(int(maxPause/(250*time.Millisecond)), 250*time.Millisecond, 25))
		require.Equal(t, guessTolerance, g.tolerance)
	})

	t.Run("long delay", func(t *testing.T) {
		g := newClosedGate(100, 50)
		require.False(t, g.rounds(3*int(maxPause/time.Second), time.Second, max(90, shortQueue())))
		require.Equal(t, 53, g.admitted)
	})

	t.Run("long delay from cheap goroutines", func(t *testing.T) {
		cpus := runtime.GOMAXPROCS(0)
		g := newClosedGate(300*cpus, 50*cpus)
		require.True(t, g.rounds(int(maxPause/time.Second)+otherWorkRounds, time.Second, 1000*cpus))
	})
}

func TestAbandon_CountsNoAdmission(t *testing.T) {
	g := newClosedGate(3, 0)
	g.admitFromLine(1)

	g.abandon(g.places[0])
	g.abandon(g.places[1])
	require.Equal(t, g.places[2:], g.line)

	g.open()
	g.abandon(g.places[2])
	require.Zero(t, g.admitted)
}

func TestWait_EndsWithItsContext(t *testing.T) {
	Hold(t)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	var turn Turn
	require.False(t, turn.Wait(ctx))

	waiting, _ := Counts()
	require.Zero(t, waiting)
}

func TestTry_IgnoresGateInVirtualTime(t *testing.T) {
	Hold(t)

	var turn Turn
	require.False(t, turn.Try(time.Now()))

	synctest.Test(t, func(t *testing.T) {
		require.True(t, turn.Try(time.Now()))
		require.True(t, turn.Wait(t.Context()))
		require.Zero(t, turn)
	})
}

//go:build integration

package admission_test

import (
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/tenure-go/tenure/integration/testkit"
)

func TestAdmission_SlowCallsDoNotStopOthersInEachBurst(t *testing.T) {
	// It measures in real time, and needs a CPU to itself.
	testkit.SkipUnlessSoak(t)

	// No call computes. Those of three partitions wait for a slow service, and the others for a quick one.
	var calls, slowCalls atomic.Int64
	p := newProgram(t, 32, func(partition string) {
		if slices.Contains([]string{"0", "1", "2"}, partition) {
			slowCalls.Add(1)
			<-t.Context().Done()
		}

		calls.Add(1)
		<-time.After(50 * time.Millisecond)
	})

	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	start(t.Context(), t, each(t, p))
	await(t, "the slow calls are in progress", func() bool { return slowCalls.Load() >= 3 })

	for burst := range 3 {
		<-time.After(time.Second)

		// For four seconds, 150 clients keep the program's server busy.
		var clients sync.WaitGroup
		ends := time.Now().Add(4 * time.Second)
		for range 150 {
			clients.Go(func() { serveUntil(ends) })
		}

		// The gate has had enough time to give way.
		<-time.After(1500 * time.Millisecond)
		calls.Store(0)
		<-time.After(time.Until(ends) - 500*time.Millisecond)
		assert.Positive(t, calls.Load(), "calls in burst %d", burst)

		clients.Wait()
	}
}

// serveUntil serves requests that need a millisecond of CPU time each.
func serveUntil(ends time.Time) {
	for time.Now().Before(ends) {
		for began := time.Now(); time.Since(began) < time.Millisecond; {
			continue
		}

		runtime.Gosched()
	}
}

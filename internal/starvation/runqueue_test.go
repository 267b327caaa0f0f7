package starvation

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLength_CountsRunnableGoroutines(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))

	const goroutines = 100
	var stop atomic.Bool
	var running sync.WaitGroup
	for range goroutines {
		running.Go(func() {
			for !stop.Load() {
				runtime.Gosched()
			}
		})
	}

	length := RunQueueLength()
	stop.Store(true)
	running.Wait()

	require.GreaterOrEqual(t, length, goroutines)
	require.Less(t, RunQueueLength(), goroutines)
}

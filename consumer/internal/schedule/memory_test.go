package schedule

import (
	"runtime"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

// Many keys fail once and recover. The first event never ends, so the scheduler is never empty.
//
//nolint:paralleltest // It measures the heap of the process.
func TestEnd_FreesMemoryOfBacklog(t *testing.T) {
	const keys = 10_000
	before := testkit.RetainedHeap()

	f := newFeeder(4)
	f.feed("slow")
	require.NotNil(t, f.Next(f.now, 1, 0))

	for i := range 2 * keys {
		f.feed(strconv.Itoa(i % keys))
	}
	for range keys {
		c := f.Next(f.now, 1, 0)
		f.CountFailure(c, errBroken, f.now)
		f.End(c)
	}
	require.Len(t, f.suspended, keys)

	f.now = f.now.Add(time.Hour)
	for f.count > 1 {
		f.Succeeded(f.Next(f.now, 1, 0))
	}

	// A pointer for each key would be 80 kB.
	require.Less(t, testkit.RetainedHeap()-before, int64(40_000))
	runtime.KeepAlive(f)
}

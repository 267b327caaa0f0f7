package testkit

import (
	"strconv"
	"sync"
	"testing"
)

// repetitions lists the runs of each test that have asked for a name.
var repetitions = struct {
	sync.Mutex

	numbers map[testing.TB]int
	counts  map[string]int // by the test's name
}{numbers: make(map[testing.TB]int), counts: make(map[string]int)}

// UniqueName returns a name for what a test stores on a shared server. With -count=2, the second run of a test would
// otherwise find the first one's checkpoints and controls. All calls with the same tb return the same name.
func UniqueName(tb testing.TB) string {
	tb.Helper()
	repetitions.Lock()
	defer repetitions.Unlock()

	if repetitions.numbers[tb] == 0 {
		repetitions.counts[tb.Name()]++
		repetitions.numbers[tb] = repetitions.counts[tb.Name()]
	}

	return tb.Name() + "-" + strconv.Itoa(repetitions.numbers[tb])
}

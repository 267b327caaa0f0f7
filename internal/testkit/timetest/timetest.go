// Package timetest checks time limits on busy machines.
package timetest

import (
	"io/fs"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// maxTries is how often a scenario runs at most.
const maxTries = 5

// Within runs a scenario in a subtest, and fails if the duration that it returns is not below the limit. If the time
// that processes waited for a CPU or a disk explains the excess, Within runs the scenario again. If that is so in every
// try, the machine is overloaded and cannot decide the limit: Within then skips the test and reports the figures.
// It also skips the test with -short.
func Within(t *testing.T, limit time.Duration, scenario func(t *testing.T) time.Duration) {
	t.Helper()
	if testing.Short() {
		t.Skip("measures wall-clock time")
	}
	for try := range maxTries {
		var took time.Duration
		before, began := stalled(), time.Now()
		passed := t.Run(strconv.Itoa(try), func(t *testing.T) { took = scenario(t) })
		if !passed || took < limit {
			return
		}
		stall := stalled() - before
		t.Logf("took %v, limit %v; processes waited for the machine for %v of %v", took, limit, stall, time.Since(began))
		require.Less(t, took-stall, limit)
	}
	t.Skipf("the machine was overloaded in all %d tries, so the limit of %v was not checked", maxTries, limit)
}

// Stopwatch measures how long something takes, without the time in which processes waited for a processor or a disk. So
// a limit for it also holds on a busy machine, and in virtual time.
type Stopwatch struct {
	began   time.Time
	stalled time.Duration
}

// Start returns a stopwatch that runs.
func Start() Stopwatch { return Stopwatch{time.Now(), stalled()} }

// Elapsed returns the time since the start.
func (s Stopwatch) Elapsed() time.Duration { return time.Since(s.began) - (stalled() - s.stalled) }

// stalled returns how long, since the machine started, at least one process waited for a processor or a disk. It reads
// Linux's pressure stall information (https://docs.kernel.org/accounting/psi.html), and returns 0 on other systems.
func stalled() (total time.Duration) {
	for _, resource := range []string{"cpu", "io"} {
		pressure, _ := fs.ReadFile(os.DirFS("/proc/pressure"), resource)
		some, _, _ := strings.Cut(string(pressure), "\n")
		_, value, _ := strings.Cut(some, "total=")
		microseconds, _ := strconv.ParseInt(value, 10, 64)
		total += time.Duration(microseconds) * time.Microsecond
	}
	return total
}

package testkit

import (
	"io/fs"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// maxTries is the maximum number of times that a scenario runs.
const maxTries = 5

// Within runs a scenario in a subtest, and fails unless the duration that it returns is below the limit. If CPU or disk
// stalls explain the excess, Within runs the scenario again. If they do in every try, the machine is too overloaded to
// check the limit, so Within logs the measurements and skips the test. It also skips the test with -short.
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

// stalled returns the total time since boot in which at least one process waited for a CPU or a disk. It reads Linux's
// pressure stall information (https://docs.kernel.org/accounting/psi.html), and returns 0 on other systems.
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

// Clock returns a clock for lease.Options that follows Go's monotonic clock. In a synctest bubble, that is virtual
// time.
func Clock() func() time.Duration {
	began := time.Now()
	return func() time.Duration { return time.Since(began) }
}

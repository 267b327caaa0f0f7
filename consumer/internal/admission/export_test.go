package admission

import (
	"runtime"
	"testing"
	"time"
)

// Hold closes the gate of the process, until release is called or the test ends.
func Hold(t *testing.T) (release func()) {
	t.Helper()

	// The probe of an earlier test would open the gate again.
	for process.mu.Lock(); !process.probeBegan.IsZero(); process.mu.Lock() {
		process.mu.Unlock()
		runtime.Gosched()
	}
	process.probeBegan = time.Now().Add(-time.Hour)
	process.mu.Unlock()

	release = func() {
		process.mu.Lock()
		defer process.mu.Unlock()
		process.open()
	}
	t.Cleanup(release)
	return release
}

// Reset makes the gate of the process forget the other work of earlier tests.
func Reset() {
	process.mu.Lock()
	defer process.mu.Unlock()

	process.tolerance = minTolerance
}

// Counts returns how many goroutines are waiting at the gate of the process, and how many are admitted.
func Counts() (waiting, admitted int) {
	process.mu.Lock()
	defer process.mu.Unlock()

	return len(process.line), process.admitted
}

package integration_test

import (
	"sync"
	"testing"
	"time"
)

// observations guards the record of a group, and lets tests wait for conditions on it.
type observations struct {
	mu      sync.Mutex
	changed bool // since the last check
}

// update changes the record.
func (o *observations) update(change func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	change()
	o.changed = true
}

// check reports whether a condition is true. It evaluates the condition only if the record has changed since the last
// check.
func (o *observations) check(condition func() bool) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	changed := o.changed
	o.changed = false
	return changed && condition()
}

// pollInterval is the time between two checks. Evaluating conditions takes CPU time away from measurements.
const pollInterval = 5 * time.Millisecond

// await waits until condition is true. It fails after awaitTimeout with the text of state, or earlier if wrong returns
// a reason why the condition cannot become true.
func (o *observations) await(t *testing.T, what string, condition func() bool, wrong, state func() string) {
	t.Helper()
	limit := time.NewTimer(awaitTimeout)
	defer limit.Stop()
	again := time.NewTicker(pollInterval)
	defer again.Stop()
	o.update(func() {})
	failure := ""
	for !o.check(func() bool {
		if condition() {
			return true
		}
		failure = wrong()
		return failure != ""
	}) {
		select {
		case <-again.C:
		case <-limit.C:
			o.update(func() { failure = state() })
			t.Fatalf("timeout after %v: %s\n%s", awaitTimeout, what, failure)
		}
	}
	if failure != "" {
		t.Fatalf("wait until %s: %s", what, failure)
	}
}

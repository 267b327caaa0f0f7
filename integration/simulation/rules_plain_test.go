package simulation

import (
	"slices"
	"time"

	"github.com/tenure-go/tenure/integration/internal/checker"
)

// The rules for plain handlers and for the store. The tests with real processes apply the same checks.

// G1 to G5 hold for plain handlers, and their transactions are linearizable. Package checker names each part of that.
func (r *recorded) handlersKeepGuarantees(recording checker.Recording, except ...string) {
	_, found := checker.Check(recording)
	found = filter(found, func(v checker.Violation) bool { return !slices.Contains(except, v.Check) })
	r.g.expectf(len(found) == 0, "%v", found)
}

// Claims, checkpoints, releases and listings are linearizable, and no delayed copy of a checkpoint is applied.
func (r *recorded) storeIsLinearizable(recording checker.Recording) {
	_, found := checker.CheckCalls(recording)
	r.g.expectf(len(found) == 0, "%v", found)
}

// Once callers have released what they know of, no ownership remains, not even of a claim with an unknown outcome.
func (r *recorded) callersLeaveNoOwnership() {
	areGone := r.g.w.eventually(20*time.Second, func() bool { return len(r.g.keys("ownership/")) == 0 })
	r.g.expectf(areGone, "%v remain", r.g.keys("ownership/"))
}

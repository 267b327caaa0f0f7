package balancer

import (
	"context"
	"errors"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/retry"
)

// auditsPerTTL is how many times per lease TTL a member audits its lease while an audit is likely to find a loss: in a
// group with Event Hubs SDK Processors, which steal partitions from each other, and while a handler is still running
// although its partition was taken away.
const auditsPerTTL = 3

// auditor periodically makes the store compare its ownerships with the keys on its lease. The store cancels the
// ownerships that were lost.
type auditor struct {
	*env

	ttl       time.Duration
	task      task
	auditedAt time.Time // zero if the next audit is due
	alerts    int       // calls of soon
}

func newAuditor(e *env) *auditor { return &auditor{env: e} }

// reset starts the audit interval at the start of a period of trust, when the store knows what it owns.
func (a *auditor) reset(now time.Time, ttl time.Duration) { a.auditedAt, a.ttl = now, ttl }

// soon makes the next step audit the lease, because records on it are likely to be missing.
func (a *auditor) soon() {
	a.auditedAt = time.Time{}
	a.alerts++
}

// step starts an audit if one is due.
func (a *auditor) step(ctx context.Context, now time.Time, all *slots) {
	often := a.mixed.Load()
	for s := range all.busy {
		often = often || s.phase == draining
	}

	due := a.auditedAt.Add(a.timing.audit)
	if often {
		due = a.auditedAt.Add(a.ttl / auditsPerTTL)
	}

	if now.Before(due) {
		a.wakeBy(due)
		return
	}

	if !a.isDue(&a.task, now) {
		return
	}

	alerts := a.alerts
	a.runTask(ctx, &a.task, "audit the lease", a.store.Audit, func(err error) {
		switch {
		case err == nil:
			// Otherwise the audit may have been too early.
			if a.alerts == alerts {
				// Spread out members that start together.
				a.auditedAt = time.Now().Add(-retry.Jitter(a.timing.audit / 4))
			}

			a.refusals.Accepted(readsRefused)
		case errors.Is(err, tenure.ErrPermissionDenied):
			a.refusals.Refused(readsRefused, err)
		case errors.Is(err, groups.ErrOwnerInUse):
			a.fail(err)
		}
	})
}

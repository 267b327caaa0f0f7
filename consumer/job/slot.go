package job

import (
	"context"
	"errors"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/retry"
)

// A process has Capacity slots, and a part needs one for each attempt. While a part waits for a retry, the planner
// assigns another in its place. When the retry is due, the process therefore has more parts than slots.

const (
	// offerAfter is how long a part waits for a slot before other members may take it.
	offerAfter = 10 * time.Second

	// offerTime is how long an offered part does not start here. The planner needs a second if its watch is broken.
	offerTime = 3 * time.Second
)

// awaitSlot waits for a slot, or for all of them if the part needs isolation. release may be called repeatedly. If the
// part gets no slot, it is draining, or its record may have changed.
func (r *partRun) awaitSlot(ctx context.Context, attempts groups.Attempts) (release func(), hasSlot bool) {
	slots := int64(1)
	if r.needsIsolation(attempts) {
		slots = int64(r.job.options.Capacity)
		r.log.Warn("part has crashed processes, it runs in isolation", zap.Int("died", attempts.Crashes))
	}

	// A part that needs all slots must keep its place in the queue, or it might never get them.
	waiting := ctx
	if slots == 1 && attempts.WaitsFor != groups.WaitSlot {
		var cancel context.CancelFunc
		waiting, cancel = context.WithTimeout(ctx, offerAfter)
		defer cancel()
	}

	if r.job.working.Acquire(waiting, slots) == nil {
		return sync.OnceFunc(func() { r.job.working.Release(slots) }), true
	}

	if ctx.Err() == nil {
		r.offer(ctx, attempts)
	}

	return nil, false
}

// offer lets the planner take the part away. Suppose that parts take an hour, and this process loses its database for a
// second. It gets five parts for each slot, and would keep them for five hours, even while other members are idle.
func (r *partRun) offer(ctx context.Context, known groups.Attempts) {
	stored, err := r.run.Records.OfferPart(ctx, r.run.Ownership, known)
	if errors.Is(err, tenure.ErrOwnershipLost) {
		r.run.Abort(err)
	}

	// The part waits again. If the record has changed after all, the next request finds that out.
	if err != nil {
		return
	}

	r.setAttempts(stored)

	// If a call began now, the planner's answer would drain it.
	if stored.WaitsFor == groups.WaitSlot {
		_ = retry.Sleep(ctx, offerTime)
	}
}

package balancer

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/tenure-go/tenure/internal/groups"
)

// A member keeps nothing about a finished part, even if its handler has failed once. Otherwise its memory would grow
// with each part of a long job.
func TestMember_ForgetsFinishedParts(t *testing.T) {
	run(t, 4, func(_ *testing.T, f *fleet) {
		f.ttl = longTTL // A late renewal would restart the handler, whose recovery would then take another minute.

		// The member works for a job, and the first run of part 1 fails.
		var hasFailed atomic.Bool
		m := f.make("a", Fixed(f.ids...), func(ctx context.Context, p *Partition) error {
			if p.ID() == "1" && !hasFailed.Swap(true) {
				return errBroken
			}
			return idleHandler(ctx, p)
		})
		m.options.Driver.Exhausted = func(context.Context, *groups.Store) (bool, error) { return false, nil }
		m.run()
		f.awaitOwned("a", 4)

		// The second run makes no progress, so it counts as working only after the longest restart delay.
		<-time.After(m.timing.restartLast)
		f.pollUntil("part 1 has failed and recovered", func() (hasRecovered bool) {
			m.inLoop(func(rc *reconciler) { hasRecovered = rc.failing.latest != nil && len(rc.failing.slots) == 0 })
			return hasRecovered
		})

		// Three parts are finished, one after the other.
		for i, id := range []string{"0", "1", "2"} {
			f.put("control", "finished/"+id, `{}`)
			f.awaitOwned("a", 3-i)
		}

		f.pollUntil("the member has forgotten the first two", func() (isForgotten bool) {
			m.inLoop(func(rc *reconciler) { isForgotten = rc.slots.byID["0"] == nil && rc.slots.byID["1"] == nil })
			return isForgotten
		})
	})
}

package balancer

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/groups"
)

func TestMember_ForgetsFinishedParts(t *testing.T) {
	run(t, 4, func(t *testing.T, f *fleet) {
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
		require.Eventually(t, func() bool {
			var hasRecovered bool
			m.inLoop(func(rc *reconciler) { hasRecovered = rc.failing.latest != nil && len(rc.failing.slots) == 0 })
			return hasRecovered
		}, 10*time.Minute, 100*time.Millisecond)

		for done, id := range f.ids[:3] {
			f.put("control", "finished/"+id, `{}`)
			f.awaitOwned("a", 3-done)
		}

		require.Eventually(t, func() bool {
			var isKnown bool
			m.inLoop(func(rc *reconciler) { isKnown = rc.slots.byID["0"] != nil || rc.slots.byID["1"] != nil })
			return !isKnown
		}, testTimeout, 10*time.Millisecond)
	})
}

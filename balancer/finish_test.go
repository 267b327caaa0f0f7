package balancer

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/groups"
)

func TestMember_ForgetsFinishedParts(t *testing.T) {
	run(t, 4, func(t *testing.T, f *fleet) {
		m := f.make("a", Fixed(f.ids...), idleHandler)
		m.client.Exhausted = func(context.Context, *groups.Store) (bool, error) { return false, nil }
		m.run()
		f.awaitOwned("a", 4)

		for done, id := range f.ids[:3] {
			f.put("control", "finished/"+id, `{}`)
			f.awaitOwned("a", 3-done)
		}

		require.Eventually(t, func() bool {
			var isKnown bool
			m.inLoop(func(rc *reconciler) { isKnown = rc.slots.byID["0"] != nil })
			return !isKnown
		}, testTimeout, 10*time.Millisecond)
	})
}

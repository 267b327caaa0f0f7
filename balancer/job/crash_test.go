package job

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/balancer"
)

// crashes returns the number of crashes that the next owner of a part would count.
func (f *fleet) crashes(part string) int64 {
	f.t.Helper()
	found, err := f.client.Get(f.t.Context(), f.key("control/running/"+part))
	require.NoError(f.t, err)
	if len(found.Kvs) == 0 {
		return 0
	}
	return found.Kvs[0].Version
}

// etcd is unavailable for longer than the TTL during several calls in a row. The process survives.
func TestOutagesAreNotCrashes(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		const outages = 2 * isolateAfter
		client, link := f.sim.Client()
		var calls tally
		p := f.startWith(client, "a", balancer.Fixed("0"), Whole(func(ctx context.Context, part Part) error {
			if calls.add(part.ID) > outages {
				return nil
			}
			link.Refuse()
			time.AfterFunc(30*time.Second, link.Heal)
			return work(ctx, time.Hour)
		}), maxAttempts(1))
		require.NoError(t, p.result())
		require.Equal(t, outages+1, calls.all()["0"])
		require.Zero(t, p.logged("runs in isolation"))
	})
}

// The drain timeout cancels a call during a brief etcd outage. The process still records that it has survived.
func TestADrainTimeoutIsNotACrash(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		client, link := f.sim.Client()
		begun := make(chan struct{})
		p := f.startWith(client, "a", balancer.Fixed("0"), Whole(func(ctx context.Context, _ Part) error {
			close(begun)
			<-ctx.Done()
			link.Refuse()
			time.AfterFunc(4*endTimeout, link.Heal)
			return ctx.Err()
		}))
		<-begun
		p.stop()
		require.ErrorIs(t, p.result(), context.Canceled)
		require.Zero(t, f.crashes("0"))
	})
}

// Some parts merely ran alongside the one that crashes processes. However low MaxAttempts is, they run in isolation
// before they are given up.
func TestNoPartIsGivenUpForTheCrashesOfAnother(t *testing.T) {
	t.Parallel()
	for attempts := 1; attempts <= isolateAfter+1; attempts++ {
		t.Run(strconv.Itoa(attempts), func(t *testing.T) {
			run(t, 3, func(t *testing.T, f *fleet) {
				for part, died := range map[string]int{"0": 1, "1": isolateAfter, "2": isolateAfter + 1} {
					for range died {
						f.put("control/running/"+part, "{}")
					}
				}
				var count tally
				p := f.start("a", count.handler(), maxAttempts(attempts))
				require.Equal(t, map[string]string{"2": errCrashLoop.Error() + ": 3 times"}, p.failed())
				require.Equal(t, once("0", "1"), count.all())
				require.Equal(t, 1, p.logged("runs in isolation"))
			})
		})
	}
}

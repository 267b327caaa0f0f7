//go:build integration

package recipes_test

import (
	"context"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestPollOnSchedule_RolloutAddsNoPoll(t *testing.T) {
	tenants := names("tenant", 300)

	play(t, "three pods", tenants, func(t *testing.T, f *fleet) {
		var mu sync.Mutex
		polls := make(map[string][]time.Time)

		s := &service{poll: func(ctx context.Context, tenant string) error {
			mu.Lock()
			polls[tenant] = append(polls[tenant], time.Now())
			mu.Unlock()

			return sleep(ctx, time.Second)
		}}

		// The first start polls all tenants.
		old := f.startAll(3, s.pollOnSchedule)
		pass(time.Minute)

		mu.Lock()
		require.Len(t, polls, len(tenants))
		clear(polls)
		mu.Unlock()

		// A rollout replaces each pod, within the next three intervals.
		end := time.After(15 * time.Minute)
		pass(6 * time.Minute)

		for i, name := range names("new", len(old)) {
			f.start(name, s.pollOnSchedule)
			pass(10 * time.Second)
			old[i].stop()
		}

		<-end

		// Each tenant has moved, but has kept its schedule.
		mu.Lock()
		defer mu.Unlock()

		perSecond := make(map[int64]int)
		for _, tenant := range tenants {
			require.Greater(t, f.startsOf(tenant), 1)
			require.Len(t, polls[tenant], 3, tenant)

			for i, at := range polls[tenant] {
				require.WithinDuration(t, polls[tenant][0].Add(time.Duration(i)*5*time.Minute), at, 5*time.Second, tenant)
				perSecond[at.Unix()]++
			}
		}

		require.LessOrEqual(t, slices.Max(slices.Collect(maps.Values(perSecond))), 6)
	})
}

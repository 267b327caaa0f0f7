package eventhubs

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTraffic_IsHeavy(t *testing.T) {
	t.Parallel()

	for name, test := range map[string]struct {
		events int
		every  time.Duration
		want   bool
	}{
		"single events":      {1, 2 * time.Millisecond, false},
		"small bursts":       {10, 20 * time.Millisecond, false},
		"rare large bursts":  {1000, time.Second, false},
		"a dense stream":     {5, time.Millisecond, true},
		"a distant backlog":  {1000, 60 * time.Millisecond, true},
		"a small read-ahead": {32, 2 * time.Millisecond, true},
	} {
		var seen traffic
		now := time.Now()

		for range 200 {
			seen.isHeavy(now)
			seen.add(test.events)
			now = now.Add(test.every)
		}

		require.Equal(t, test.want, seen.isHeavy(now), name)
	}
}

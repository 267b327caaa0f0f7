package admin

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A snapshot knows a revision from a minute ago, by the clock of the process that follows the group.
func TestPastTracker_ReturnsMinuteOldRevision(t *testing.T) {
	t.Parallel()
	var s pastTracker
	now := time.Now()
	for second := range int64(100) {
		s.add(1000+second, now.Add(time.Duration(second)*time.Second))
		if second < 60 {
			require.Zero(t, s.Past)
			continue
		}
		require.Equal(t, QuietAfter, s.Age)
		require.LessOrEqual(t, s.Revision, 1000+second-60)
		require.Greater(t, s.Revision, 1000+second-60-10)
	}
	require.Less(t, len(s.seen), 10)
}

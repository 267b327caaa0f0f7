package inspect

import (
	"cmp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAgeValue_OrdersIdleRowsAlikeAtAnyTime(t *testing.T) {
	t.Parallel()

	second := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	early, late, next := second.Add(100*time.Millisecond), second.Add(900*time.Millisecond), second.Add(time.Second)

	for tenth := range 10 {
		now := second.Add(time.Hour + time.Duration(tenth)*100*time.Millisecond)
		require.Zero(t, cmp.Compare(ageValue(now, early), ageValue(now, late)))
		require.Greater(t, ageValue(now, late), ageValue(now, next))
	}
}

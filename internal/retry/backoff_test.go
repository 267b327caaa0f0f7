package retry

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestBackoff_DoublesUpToMaximum(t *testing.T) {
	b := NewBackoff(10*time.Millisecond, 50*time.Millisecond)
	for _, milliseconds := range []int{10, 20, 40, 50, 50} {
		wait, full := b.Next(), time.Duration(milliseconds)*time.Millisecond
		require.GreaterOrEqual(t, wait, full/2)
		require.LessOrEqual(t, wait, full)
	}
	b.Reset()
	require.LessOrEqual(t, b.Next(), 10*time.Millisecond)
}

func TestBackoff_WaitRespectsDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		b := NewBackoff(time.Minute, time.Minute)
		start := time.Now()
		require.ErrorIs(t, b.Wait(ctx), context.DeadlineExceeded)
		require.Equal(t, time.Second, time.Since(start))
		require.NoError(t, b.Wait(t.Context()))
	})
}

func TestSkewedJitter_IsRarelyShort(t *testing.T) {
	const callers, limit = 100_000, time.Second
	short, long := 0, 0
	for range callers {
		switch wait := SkewedJitter(limit); {
		case wait < 0 || wait > limit:
			t.Fatalf("%v is not within %v", wait, limit)
		case wait < limit/10:
			short++
		case wait > 9*limit/10:
			long++
		}
	}
	require.InDelta(t, callers/512, short, callers/1000)
	require.InDelta(t, callers/2, long, callers/50)
}

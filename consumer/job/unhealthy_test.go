package job

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// All processes start before their database's proxy.
func TestUnhealthy_LateDependencyFailsNoPart(t *testing.T) {
	run(t, 6, func(t *testing.T, f *fleet) {
		startsAt := time.Now().Add(12 * time.Second)
		ping := func(context.Context) error {
			if time.Now().Before(startsAt) {
				return errBroken
			}

			return nil
		}

		handler := Whole(func(ctx context.Context, _ Part) error { return ping(ctx) })
		a := f.start("a", handler, maxAttempts(1), checkWith(ping))
		b := f.start("b", handler, maxAttempts(1), checkWith(ping))

		require.NoError(t, a.result())
		require.NoError(t, b.result())
	})
}

// The password is wrong, so neither the check nor a part will ever succeed.
func TestUnhealthy_HopelessJobEnds(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		began := time.Now()
		p := f.start("a", Whole(func(context.Context, Part) error { return errBroken }), maxAttempts(1),
			checkWith(func(context.Context) error { return errBroken }))

		require.Len(t, p.failed(), 2)
		require.WithinRange(t, time.Now(), began.Add(10*time.Minute), began.Add(12*time.Minute))
	})
}

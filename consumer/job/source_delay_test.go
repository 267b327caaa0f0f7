package job

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/driver"
)

// runWithRateLimit runs a job of one part for at most some time. The second call of its source asks for five minutes.
func runWithRateLimit(t *testing.T, timeout time.Duration) (calls int64, err error) {
	t.Helper()

	var count atomic.Int64
	source := func(context.Context) ([]string, error) {
		if count.Add(1) == 2 {
			return nil, tenure.RetryAfter(5*time.Minute, errors.New("429 too many requests"))
		}

		return []string{"part"}, nil
	}

	client, _ := etcdsim.New(t, 1).Client()
	options := balancer.Options{Logger: zap.NewNop(), Driver: &driver.Config{Clock: testkit.Clock()}}
	handler := Whole(func(context.Context, Part) error { return nil })
	j, err := New(client, tenure.NewGroup("files", "import"), source, handler, &Options{Options: options})
	require.NoError(t, err)

	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()

	err = j.Run(ctx)

	return count.Load(), err
}

func TestRun_EndsAfterDelayOfSource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		_, err := runWithRateLimit(t, 6*time.Minute)

		require.NoError(t, err)
		require.GreaterOrEqual(t, time.Since(began), 5*time.Minute)
	})
}

// Neither the member nor the check after the stop calls the source, so the job may have further parts.
func TestRun_StopsDuringDelayOfSource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		calls, err := runWithRateLimit(t, 4*time.Minute)

		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.EqualValues(t, 2, calls)
	})
}

package consumer_test

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/time/rate"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/consumertest"
)

// limited gives each partition its share of a group's events per second.
//
//nolint:forcetypeassert // The map has only limiters.
func limited[T any](share rate.Limit, handle func(context.Context, consumer.Event[T]) error) consumer.Handler[T] {
	var limiters sync.Map

	return consumer.Each(func(ctx context.Context, e consumer.Event[T]) error {
		limiter, _ := limiters.LoadOrStore(e.Partition.ID, rate.NewLimiter(share, 1))
		if err := limiter.(*rate.Limiter).Wait(ctx); err != nil {
			return tenure.Transient(err)
		}

		return handle(ctx, e)
	})
}

func TestLimited_HoldsThroughJoins(t *testing.T) {
	t.Parallel()

	for busy, want := range map[int]float64{8: 80, 1: 10} {
		subtest(t, strconv.Itoa(busy), func(t *testing.T, w *world) {
			s := consumertest.NewStream[int64](group, 8)
			for i := range busy {
				s.Append(strconv.Itoa(i), upTo(1000)...)
			}

			record := func(ctx context.Context, e event) error { return w.record(ctx, []event{e}) }
			for range 3 {
				w.start(s, limited(80/8, record), options{})
				pass(20 * time.Second)
			}

			require.InEpsilon(t, want, float64(len(w.handled()))/60, 0.02)
		})
	}
}

package consumer_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/driver"
)

func TestRunToEnd_ReadsOthersBeforeItReportsInvalidID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := consumer.Source{
			Group:      tenure.NewGroup("orders", "billing"),
			Partitions: balancer.Fixed("0", strings.Repeat("x", 300<<10), "1"),
			Bounds: func(context.Context, string) (consumer.Bounds, error) {
				return consumer.Bounds{Earliest: tenure.Earliest(), Latest: tenure.At(0)}, nil
			},
		}

		stream := consumer.Poll(source, time.Second,
			func(_ context.Context, _ string, after tenure.Position) (page consumer.Page[int], _ error) {
				if after.SequenceNumber() < 0 {
					page.Events = []consumer.Event[int]{{Position: tenure.At(0)}}
				}

				return page, nil
			})

		var handled atomic.Int64
		handler := consumer.Each(func(context.Context, consumer.Event[int]) error {
			handled.Add(1)
			return nil
		})

		client, _ := etcdsim.New(t, 1).Client()
		options := balancer.Options{Logger: zap.NewNop(), Driver: &driver.Config{Clock: testkit.Clock()}}
		c, err := consumer.New(client, stream, handler, &consumer.Options{Options: options})
		require.NoError(t, err)

		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()

		require.ErrorIs(t, c.RunToEnd(ctx), tenure.ErrInvalidArgument)
		require.NoError(t, ctx.Err())
		require.EqualValues(t, 2, handled.Load())
	})
}

// A partition that is added to a group that starts at the latest events gets a checkpoint before the member sees it.
func TestStart_InvalidIDsStopNoAddedPartition(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		opened := make(chan string, 10)
		s := &growing{stream: stream{open: func(ctx context.Context, id string, after tenure.Position) (reader, error) {
			opened <- id
			return backlog(0).open(ctx, id, after)
		}}}

		s.current.Store(&[]string{"0"})
		w.start(s, w.each(nil), options{})
		require.Equal(t, "0", <-opened)

		s.current.Store(&[]string{"0", "", strings.Repeat("x", 300<<10), "1"})
		select {
		case id := <-opened:
			require.Equal(t, "1", id)
		case <-time.After(5 * time.Minute):
			t.Fatal("the added partition has not started")
		}
	})
}

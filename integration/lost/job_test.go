package lost

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer/job"
)

func TestJob_DoesNotRepeatFinishedParts(t *testing.T) {
	t.Parallel()

	run(t, func(s *site) {
		const parts, partTakes = 12, 20 * time.Second

		var mu sync.Mutex
		finished := make(map[string]int)

		work := job.Whole(func(ctx context.Context, part job.Part) error {
			if !sleep(ctx, partTakes) {
				return ctx.Err()
			}

			mu.Lock()
			defer mu.Unlock()

			finished[part.ID]++

			return nil
		})

		// Two processes finish four parts, and are busy with two more.
		for _, name := range []string{"a", "b"} {
			options := &job.Options{Options: s.options(name)}
			options.Capacity = 1

			s.start(name, func(client *clientv3.Client) (program, error) {
				return job.New(client, s.group, balancer.Fixed(ids(parts)...), work, options)
			})
		}

		elapse(2*partTakes + partTakes/4)
		s.lose()
		elapse(2 * time.Minute)

		// Those two are finished. No process can tell the finished parts from the unstarted ones, so all stay paused.
		mu.Lock()
		defer mu.Unlock()

		require.Len(t, finished, 6)
		require.Len(t, s.pausedByLoss(), parts-2)

		for id, times := range finished {
			require.Equal(t, 1, times, id)
		}
	})
}

package operatorcmd

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/tenure-go/tenure/internal/hubclient"
	"github.com/tenure-go/tenure/internal/retry"
)

// quotaWait is for how long a command repeats its requests while the hub refuses all of them because of other clients.
const quotaWait = 30 * time.Second

// queryPartitions is like eachPartition, but repeats the calls that the hub throttles.
func (s *groupScope) queryPartitions(ids []string, do func(ctx context.Context, i int, id string) error) error {
	quota := newSharedQuota(func() { s.Notef("the event hub throttles queries (will retry)") })

	return eachPartition(s.ctx, ids, func(ctx context.Context, i int, id string) error {
		return quota.query(ctx, func() error { return do(ctx, i, id) })
	})
}

// sharedQuota repeats the queries that the hub throttles. A command shares the consumer group's quota with the fleet
// and with other runs. If it started over instead, it might never get through all partitions.
type sharedQuota struct {
	noteThrottled func()

	// deadline is common to all queries, because one of them can be unlucky for long while the others make progress.
	deadline atomic.Pointer[time.Time]
}

// newSharedQuota returns a quota that calls onThrottled when the first query has to wait.
func newSharedQuota(onThrottled func()) *sharedQuota {
	q := &sharedQuota{noteThrottled: sync.OnceFunc(onThrottled)}
	q.extend()

	return q
}

func (q *sharedQuota) extend() { q.deadline.Store(new(time.Now().Add(quotaWait))) }

// query calls send until the hub does not throttle it, or has throttled all queries for quotaWait.
func (q *sharedQuota) query(ctx context.Context, send func() error) error {
	backoff := retry.NewBackoff(time.Second, 4*time.Second)

	for {
		err := send()
		if !hubclient.IsBusy(err) {
			q.extend()
			return err
		}

		q.noteThrottled()

		if time.Now().After(*q.deadline.Load()) || backoff.Wait(ctx) != nil {
			return err
		}
	}
}

package eventloop

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/retry"
)

// Task paces one kind of housekeeping request to etcd. Claims, checkpoints and lease renewals are not tasks.
//
// If a database that all handlers use goes down, thousands of partitions fail together. With a request for each, the
// members would overload etcd and lose their leases. So a task has at most one request in flight, which carries all
// pending changes. The next request follows after a backoff, which doubles while there is more to do, and is reset
// after an idle period. A member sends at most ten requests per task in the first ten seconds, and then one every three
// to five seconds.
type Task struct {
	inFlight  bool
	notBefore time.Time // when the next request may be sent
	backoff   *retry.Backoff
}

// Bounds of the backoff between two requests of a task.
const (
	minTaskPause = 50 * time.Millisecond
	MaxTaskPause = 5 * time.Second
)

// InFlight reports whether the loop has yet to handle the result of a request.
func (t *Task) InFlight() bool { return t.inFlight }

// NotBefore returns when the next request may be sent.
func (t *Task) NotBefore() time.Time { return t.notBefore }

// ResetBackoff ends the pause before the next request, and makes the following one as short as the first.
func (t *Task) ResetBackoff() {
	t.notBefore = time.Time{}
	t.backoff = retry.NewBackoff(minTaskPause, MaxTaskPause)
}

// IsDue reports whether a request may be sent now. If not, it schedules a step for when it may.
func (l *Loop[S]) IsDue(t *Task, now time.Time) bool {
	// The response will wake the loop.
	if t.inFlight {
		return false
	}

	if now.Before(t.notBefore) {
		l.WakeBy(t.notBefore)
		return false
	}

	return true
}

// RunTask calls request in the background, so request must not touch the loop's state. The loop then starts the pause
// before the task's next request, and calls done with the request's error, or nil. name identifies the task in logs.
func (l *Loop[S]) RunTask(
	ctx context.Context, t *Task, name string, request func(context.Context) error, done func(error),
) {
	if t.backoff == nil || time.Since(t.notBefore) > MaxTaskPause {
		t.ResetBackoff()
	}

	t.inFlight = true
	l.Go(func() {
		err := request(ctx)

		l.PostFunc(func() {
			t.inFlight = false
			t.notBefore = time.Now().Add(t.backoff.Next())

			if err != nil && ctx.Err() == nil {
				l.log.Warn("housekeeping failed (will retry)", zap.String("task", name), zap.Error(err))
			}

			done(err)
		})
	})
}

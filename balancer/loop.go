package balancer

import (
	"context"
	"errors"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/retry"
)

// inboxSize is how many functions can be queued while the loop is busy.
const inboxSize = 256

// loop is an event loop. It runs functions one at a time in the goroutine of Member.Run, so the state that they share
// needs no locks. They never wait for etcd: requests run in goroutines, which post their results.
type loop struct {
	inbox      chan func()
	stopped    chan struct{} // closed when the loop no longer reads the inbox
	goroutines sync.WaitGroup
	logger     *zap.Logger

	timer    *time.Timer
	wakeAt   time.Time     // when the timer fires, zero if it is not set
	lastStep time.Duration // how long the latest step took

	fatal error // the first unrecoverable error
}

func newLoop(log *zap.Logger) *loop {
	return &loop{
		inbox: make(chan func(), inboxSize), stopped: make(chan struct{}), timer: time.NewTimer(time.Hour), logger: log,
	}
}

// post makes the loop run f and then take a step. It does nothing once the loop has stopped.
func (l *loop) post(f func()) {
	select {
	case l.inbox <- f:
	case <-l.stopped:
	}
}

// postAfter calls post after a delay.
func (l *loop) postAfter(delay time.Duration, f func()) { time.AfterFunc(delay, func() { l.post(f) }) }

// wakeBy makes the loop take a step at the given time, or earlier.
func (l *loop) wakeBy(at time.Time) {
	if l.wakeAt.IsZero() || at.Before(l.wakeAt) {
		l.wakeAt = at
		l.timer.Reset(time.Until(at))
	}
}

// fail makes Member.Run return err, unless the member is already leaving.
func (l *loop) fail(err error) {
	if l.fatal == nil {
		l.fatal = err
	}
}

// wait blocks until the next step is due, and runs the posted functions. It returns false if done is closed first.
func (l *loop) wait(done <-chan struct{}) bool {
	select {
	case <-done:
		return false
	case <-l.timer.C:
		l.wakeAt = time.Time{}
		return true
	case f := <-l.inbox:
		f()
	}

	// A step visits all partitions, so batch the posted functions: a thousand handlers may return together.
	limit := time.NewTimer(min(4*l.lastStep, time.Second/2))
	defer limit.Stop()

	for {
		select {
		case f := <-l.inbox:
			f()
		case <-limit.C:
			return true
		}
	}
}

// stop stops the loop, and waits for its goroutines.
func (l *loop) stop() {
	close(l.stopped)
	l.goroutines.Wait()
}

// follow calls f in the background, and makes Member.Run return its error. It retries f while etcd denies permission,
// because an operator may be changing a role. The returned channel is closed after the last call of f.
func (l *loop) follow(ctx context.Context, f func(context.Context) error) <-chan struct{} {
	done := make(chan struct{})
	l.goroutines.Go(func() {
		defer close(done)

		err := f(ctx)
		for wait := retry.NewBackoff(minRetryPause, maxRetryPause); errors.Is(err, tenure.ErrPermissionDenied); err = f(ctx) {
			l.logger.Warn("permission denied (will retry)", zap.Error(err))
			if wait.Wait(ctx) != nil {
				return
			}
		}

		l.post(func() { l.fail(err) })
	})

	return done
}

// task paces one kind of housekeeping request to etcd. Claims, checkpoints and lease renewals are not tasks.
//
// A task has at most one request in flight, which carries all pending changes. The next request follows after a
// backoff, which doubles while there is more to do, and is reset after an idle period. So the number of requests does
// not depend on how many partitions have problems: a member sends at most ten requests per task in the first ten
// seconds, and then one every three to five seconds.
type task struct {
	inFlight  bool
	notBefore time.Time // when the next request may be sent
	backoff   *retry.Backoff
}

// Bounds of the backoff between two requests of a task.
const (
	minTaskPause = 50 * time.Millisecond
	maxTaskPause = 5 * time.Second
)

// isDue reports whether a request may be sent now. If not, it schedules a step for when it may.
func (l *loop) isDue(t *task, now time.Time) bool {
	if t.inFlight {
		return false // the response wakes the loop
	}

	if now.Before(t.notBefore) {
		l.wakeBy(t.notBefore)
		return false
	}

	return true
}

// runTask sends a request that is due, and runs done in the loop with its result. name identifies the task in
// logs.
func (l *loop) runTask(
	ctx context.Context, t *task, name string, request func(context.Context) error, done func(error),
) {
	if t.backoff == nil || time.Since(t.notBefore) > maxTaskPause {
		t.backoff = retry.NewBackoff(minTaskPause, maxTaskPause)
	}

	t.inFlight = true
	l.goroutines.Go(func() {
		err := request(ctx)
		l.post(func() {
			t.inFlight, t.notBefore = false, time.Now().Add(t.backoff.Next())
			if err != nil && ctx.Err() == nil {
				l.logger.Warn("housekeeping failed (will retry)", zap.String("task", name), zap.Error(err))
			}

			done(err)
		})
	})
}

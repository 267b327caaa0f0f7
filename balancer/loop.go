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

// defaultInboxSize is how many messages can be queued while the loop is busy.
const defaultInboxSize = 256

// loop is the member's event loop, which runs in the goroutine of Member.Run. It alternates between a step of the
// reconciler and delivering messages, see messages.go. So the state that these share needs no locks.
//
// Until it has stopped, the loop waits neither for etcd nor for a goroutine that posts: requests run in goroutines,
// which post their results.
type loop struct {
	// Any goroutine may use these, and call post and postAfter.
	log        *zap.Logger
	inbox      chan message
	stopped    chan struct{}  // closed when the loop no longer reads the inbox
	goroutines sync.WaitGroup // those that Member.Run waits for

	// Only the loop may use these, and call the other methods.
	timer    *time.Timer
	wakeAt   time.Time     // when the timer fires, zero if it is not set
	lastStep time.Duration // how long the latest step took
	fatal    error         // the first unrecoverable error
}

func newLoop(log *zap.Logger, inboxSize int) *loop {
	return &loop{
		log:     log,
		inbox:   make(chan message, inboxSize),
		stopped: make(chan struct{}),
		timer:   time.NewTimer(time.Hour),
	}
}

// post sends a message to the loop. It does nothing once the loop has stopped.
//
// It blocks while the inbox is full. So the loop itself must not call it, and neither must a goroutine that holds a
// lock for which the loop may be waiting.
func (l *loop) post(m message) {
	select {
	case l.inbox <- m:
	case <-l.stopped:
	}
}

// postAfter calls post after a delay.
func (l *loop) postAfter(delay time.Duration, m message) { time.AfterFunc(delay, func() { l.post(m) }) }

// wakeBy makes the loop take a step at the given time, or earlier.
func (l *loop) wakeBy(at time.Time) {
	if l.wakeAt.IsZero() || at.Before(l.wakeAt) {
		l.wakeAt = at
		l.timer.Reset(time.Until(at))
	}
}

// hasCome reports whether a time has come, and then clears it. Until then it schedules a step. Zero never comes.
func (l *loop) hasCome(at *time.Time, now time.Time) bool {
	switch {
	case at.IsZero():
		return false
	case now.Before(*at):
		l.wakeBy(*at)
		return false
	}

	*at = time.Time{}
	return true
}

// fail makes Member.Run return err, unless the member is already leaving.
func (l *loop) fail(err error) {
	if l.fatal == nil {
		l.fatal = err
	}
}

// wait blocks until the next step is due, and delivers the messages that arrive. It returns false if done is closed
// first.
func (l *loop) wait(done <-chan struct{}, to *reconciler) bool {
	select {
	case <-done:
		return false
	case <-l.timer.C:
		l.wakeAt = time.Time{}
		return true
	case m := <-l.inbox:
		m.deliver(to)
	}

	// A step visits all partitions. If a thousand handlers return together and each message caused a step, the cost
	// would be quadratic. So collect messages for a few times as long as a step takes.
	limit := time.NewTimer(min(4*l.lastStep, time.Second/2))
	defer limit.Stop()

	for {
		select {
		case m := <-l.inbox:
			m.deliver(to)
		case <-limit.C:
			return true
		}
	}
}

// stop ends the delivery of messages, so that post no longer blocks. The loop's goroutine must call it before it waits
// for any other goroutine, or for anything that does: that goroutine may be waiting for room in the inbox.
func (l *loop) stop() { close(l.stopped) }

// follow calls f in the background, and makes Member.Run return its error. It retries f while etcd denies permission,
// because an operator may be changing a role. The returned channel is closed after the last call of f.
func (l *loop) follow(ctx context.Context, f func(context.Context) error) <-chan struct{} {
	done := make(chan struct{})

	l.goroutines.Go(func() {
		defer close(done)

		pauses := retry.NewBackoff(minRetryPause, maxRetryPause)
		for {
			err := f(ctx)
			if !errors.Is(err, tenure.ErrPermissionDenied) {
				l.post(followEndedMsg{err: err})
				return
			}

			l.log.Warn("permission denied (will retry)", zap.Error(err))
			if pauses.Wait(ctx) != nil {
				return
			}
		}
	})

	return done
}

// task paces one kind of housekeeping request to etcd. Claims, checkpoints and lease renewals are not tasks.
//
// If a database that all handlers use goes down, thousands of partitions fail together. With a request for each, the
// members would overload etcd and lose their leases. So a task has at most one request in flight, which carries all
// pending changes. The next request follows after a backoff, which doubles while there is more to do, and is reset
// after an idle period. A member sends at most ten requests per task in the first ten seconds, and then one every three
// to five seconds.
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

// resetBackoff ends the pause before the next request, and makes the following one as short as the first.
func (t *task) resetBackoff() {
	t.notBefore = time.Time{}
	t.backoff = retry.NewBackoff(minTaskPause, maxTaskPause)
}

// isDue reports whether a request may be sent now. If not, it schedules a step for when it may.
func (l *loop) isDue(t *task, now time.Time) bool {
	// The response will wake the loop.
	if t.inFlight {
		return false
	}

	if now.Before(t.notBefore) {
		l.wakeBy(t.notBefore)
		return false
	}

	return true
}

// runTask calls request in the background, so request must not touch the loop's state. It must return a result even
// with an error: both are delivered to the loop. name identifies the task in logs.
func (l *loop) runTask(ctx context.Context, t *task, name string, request func(context.Context) (taskResult, error)) {
	if t.backoff == nil || time.Since(t.notBefore) > maxTaskPause {
		t.resetBackoff()
	}

	t.inFlight = true
	l.goroutines.Go(func() {
		result, err := request(ctx)
		l.post(taskDoneMsg{ctx: ctx, task: t, name: name, result: result, err: err})
	})
}

// endTask starts the pause before a task's next request.
func (l *loop) endTask(done taskDoneMsg) {
	done.task.inFlight = false
	done.task.notBefore = time.Now().Add(done.task.backoff.Next())

	if done.err != nil && done.ctx.Err() == nil {
		l.log.Warn("housekeeping failed (will retry)", zap.String("task", done.name), zap.Error(done.err))
	}
}

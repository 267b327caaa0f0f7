package guard

import (
	"errors"
	"fmt"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// reapTimeout is how long the guard may take to kill and reap a process group. After that it is considered stuck and
// killed.
const reapTimeout = 10 * time.Second

// Process is a worker: a process that leads a process group.
type Process struct {
	link      *link
	id        int                  // names the worker in messages
	remaining func() time.Duration // see [Guard.Start]
	notice    *notice

	started chan struct{} // closed after pid is set
	pid     int

	done    chan struct{} // closed after status and failure are set
	status  int           // the wait status
	failure error
}

// Drain cancels the worker's start if it is still queued. A running worker gets no signal, but is killed immediately if
// the supervisor dies, as after [Process.Terminate].
func (p *Process) Drain() { p.link.order(message{Type: orderDrain, Worker: p.id}) }

// Terminate sends SIGTERM to the worker. When it exits, the guard sends SIGTERM to the rest of its process group, which
// may then run until the deadline. Without Terminate, it is killed after a second.
func (p *Process) Terminate() { p.link.order(message{Type: orderTerminate, Worker: p.id}) }

// Kill kills what remains of the worker's process group. If the guard has not reaped the worker within reapTimeout,
// Kill also kills the guard, and with it all workers.
func (p *Process) Kill() {
	select {
	case <-p.done:
		return
	default:
	}

	p.link.order(message{Type: orderKill, Worker: p.id})

	// A working guard reports the end within killTimeout, even if the processes do not exit. If it is stuck, our caller
	// would wait forever.
	time.AfterFunc(reapTimeout, func() {
		select {
		case <-p.done:
		default:
			_ = p.link.peer.Kill()
		}
	})
}

// Started returns a channel that is closed when the worker has started. It stays open if the start fails.
func (p *Process) Started() <-chan struct{} { return p.started }

// Done returns a channel that is closed when all processes of the worker's process group have exited, or the guard has
// abandoned them.
func (p *Process) Done() <-chan struct{} { return p.done }

// Err returns the worker's exit reason, or why it never started. It is nil for exit status 0. Call it after
// [Process.Done] is closed.
func (p *Process) Err() error { return p.failure }

// ExitCode returns the worker's exit status as a shell reports it: 128 plus the signal's number if a signal killed it.
// It is 0 if the worker did not start or its status is unknown. Call it after [Process.Done] is closed.
func (p *Process) ExitCode() int {
	status := syscall.WaitStatus(p.status) //nolint:gosec // It was a status.
	if status.Signaled() {
		return 128 + int(status.Signal())
	}

	return status.ExitStatus()
}

// Signaled returns a channel that is closed when the guard process gets a signal that stops a service, such as SIGTERM.
// If the guard got it before the worker exited, that happens before [Process.Done] is closed. It can also happen later.
func (p *Process) Signaled() <-chan struct{} { return p.notice.arrived }

// Signal returns the guard's signal. Call it after [Process.Signaled] is closed.
func (p *Process) Signal() syscall.Signal { return p.notice.signal }

// Pid returns the worker's PID, or 0 before it has started. The PID may be reused after the worker exits.
func (p *Process) Pid() int {
	select {
	case <-p.started:
		return p.pid
	default:
		return 0
	}
}

// apply updates the process from one of the guard's reports.
func (p *Process) apply(m message) {
	switch m.Type { //nolint:exhaustive // The others are not about a worker, or are orders.
	case reportStarted:
		p.pid = m.Number
		close(p.started)
	case reportEnded:
		p.status = m.Number
		status := syscall.WaitStatus(m.Number) //nolint:gosec // It was a status.

		switch {
		case m.Text != "":
			p.failure = errors.New(m.Text)
		case status.Signal() == unix.SIGKILL && p.remaining() <= 0:
			p.failure = errors.New("killed when the lease could no longer be trusted")
		case status.Signaled():
			p.failure = fmt.Errorf("ended by signal %d (%s)", int(status.Signal()), status.Signal())
		case status != 0:
			p.failure = fmt.Errorf("exit status %d", status.ExitStatus())
		}

		close(p.done)
	}
}

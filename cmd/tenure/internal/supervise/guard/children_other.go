//go:build !linux

package guard

import (
	"errors"
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// clock is the clock behind [Now]. It keeps running while the machine sleeps.
const clock = unix.CLOCK_MONOTONIC_RAW

// Attributes returns the attributes of a worker process: it leads a new session, and thus a new process group. A new
// session has no controlling terminal.
func Attributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setsid: true} }

// The no-op functions have no equivalent on macOS. See children_linux.go for what they do on Linux.

func setProcessName(string) {}

func setThreadName() {}

func becomeSubreaper() {}

// continueOnMessages does nothing: the supervisor sends SIGCONT after each message. Nothing resumes a stopped guard
// when the supervisor dies.
func continueOnMessages(*net.UnixConn) {}

func sleepUntil(at time.Duration) { time.Sleep(at - Now()) }

// hasExited reports whether a child has exited. It does not reap the child, so that its PID cannot be reused.
func hasExited(pid int) bool {
	queue, err := unix.Kqueue()
	if err != nil {
		return false
	}
	defer unix.Close(queue) //nolint:errcheck // It was only read.

	var watch unix.Kevent_t
	unix.SetKevent(&watch, pid, unix.EVFILT_PROC, unix.EV_ADD|unix.EV_ONESHOT)
	watch.Fflags = unix.NOTE_EXIT
	var now unix.Timespec
	n, err := unix.Kevent(queue, []unix.Kevent_t{watch}, make([]unix.Kevent_t, 1), &now)

	// The kernel does not find a process that has exited.
	return n > 0 || errors.Is(err, unix.ESRCH)
}

// occupiedGroups returns a function that reports whether a process group contains processes other than its leader. The
// leader must have exited. PID 1 reaps orphans.
func occupiedGroups(func(pid, group int) bool) (occupied func(group int) bool) {
	return func(group int) bool { return unix.Kill(-group, 0) == nil }
}

// killStarting cannot look for a child between fork and exec, so it assumes that there is one.
func killStarting() (found bool) { return true }

func killWithGuard(int) (release func(), err error) { return func() {}, nil }

func reapGroup(int) {}

func isBusy(int) bool { return false }

// IgnoresSIGTERM reports whether a process is known to ignore that signal. Only Linux tells.
func IgnoresSIGTERM(int) bool { return false }

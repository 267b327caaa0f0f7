package guard

import (
	"net"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// The supervisor takes a worker without a PID for one that never started. If such a worker has failed during a drain,
// its part uses no attempt.
func TestReport_EndDoesNotOvertakeStart(t *testing.T) {
	t.Parallel()

	const (
		workers     = 200
		pid         = 1 << 30 // no process has it
		exitStatus3 = unix.WaitStatus(3 << 8)
	)

	ours, theirs := linkEnds(t)
	receiver := New("", nil, nil, nil)
	processes := make([]*Process, workers)
	for id := range processes {
		processes[id] = &Process{id: id, started: make(chan struct{}), done: make(chan struct{})}
		receiver.workers[id] = processes[id]
	}

	received := make(chan struct{})
	go func() {
		defer close(received)

		receive(ours, receiver.handleReport)
	}()

	// Each worker has already exited when the guard learns its PID.
	g := &guard{link: newLink(theirs, nil), starter: &starter{}, workers: make(map[int]*worker)}
	g.flushSignals = func() {}
	for id := range processes {
		w := &worker{id: id, phase: phaseStarting}
		g.handleStart(startResult{worker: w, pid: pid})
		g.end(w, exitStatus3, "")
		g.reporting.Wait()
	}

	require.NoError(t, theirs.CloseWrite())
	await(t, received, "received")

	for id, p := range processes {
		require.EqualError(t, p.Err(), "exit status 3")
		require.Equal(t, pid, p.Pid(), "worker %d has run, but looks as if it never started", id)
	}
}

// A guard that was stopped, or had no CPU, must not report a killed worker as stuck if it has exited meanwhile.
//
// The guard is in this process, and reaps any of its children. So no other test may run concurrently.
func TestReport_HasExitStatusAfterGuardWasStalled(t *testing.T) {
	sleep, err := exec.LookPath("sleep")
	require.NoError(t, err)
	pid, err := syscall.ForkExec(sleep, []string{"sleep", "600"}, &syscall.ProcAttr{Sys: Attributes()})
	require.NoError(t, err)

	ours, theirs := linkEnds(t)
	w := &worker{id: 1, phase: phaseRunning, pid: pid, release: func() {}}
	g := &guard{link: newLink(theirs, nil), starter: &starter{}, workers: map[int]*worker{w.id: w}}
	g.flushSignals = func() {}

	// The guard kills the worker, which exits.
	g.kill(w)
	require.Eventually(t, func() bool { return hasExited(pid) }, testTimeout, time.Millisecond)

	// When the guard runs again, killTimeout has passed. It notices that before the SIGCHLD.
	g.setDeadline(w, Now())
	g.killExpired()

	reports := reportsOf(t, g, ours)
	require.Len(t, reports, 1)
	require.Empty(t, reports[0].Text)
	require.Equal(t, int(unix.SIGKILL), reports[0].Number)
}

// reportsOf closes a guard's end of the link, and returns what it has reported.
func reportsOf(t *testing.T, g *guard, ours *net.UnixConn) (reports []message) {
	t.Helper()

	g.reporting.Wait()
	require.NoError(t, g.link.conn.CloseWrite())
	receive(ours, func(m message) { reports = append(reports, m) })

	return reports
}

// linkEnds returns the supervisor's and the guard's end of a link.
func linkEnds(t *testing.T) (ours, theirs *net.UnixConn) {
	t.Helper()

	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	require.NoError(t, err)

	ours, err = unixConn(ends[0])
	require.NoError(t, err)
	t.Cleanup(func() { _ = ours.Close() })

	theirs, err = unixConn(ends[1])
	require.NoError(t, err)
	t.Cleanup(func() { _ = theirs.Close() })

	return ours, theirs
}

package guard

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/identity"
)

// withChild is a script that writes the guard's process id and starts a child. Both ignore SIGTERM.
const withChild = `trap '' TERM; echo $PPID >&3; sleep 1000 & echo ready >&3; while :; do wait; done`

// superviseWithGuard starts a supervisor whose script first writes the guard's process id. It returns that id.
func superviseWithGuard(t *testing.T, script string) (signal func(unix.Signal), p *program, guard int) {
	t.Helper()
	cmd, p, _ := supervise(t, 2*soon, "", "echo ready >&3\n"+script)
	guard = p.readPid()
	// On a busy machine, the worker may be faster than the guard, which then ties the worker's life to its own.
	require.Eventually(t, func() bool {
		signalling := 0 // descriptors: that of the link, and both ends of the worker's pipe
		open, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fdinfo/*", guard))
		for _, info := range open {
			var position, flags int
			text, _ := os.ReadFile(info)
			if _, _ = fmt.Sscanf(string(text), "pos:%d\nflags:%o", &position, &flags); flags&unix.O_ASYNC != 0 {
				signalling++
			}
		}
		return signalling >= 3
	}, testTimeout, time.Millisecond)
	return func(s unix.Signal) { require.NoError(t, cmd.Process.Signal(s)) }, p, guard
}

// The kernel kills workers and their children when the guard dies while the supervisor is stopped. This also works for
// a worker that has lost its parent-death signal, for example by changing its user.
func TestGuard_KernelKillsWorkersWhenGuardDies(t *testing.T) {
	requireKilled := func(t *testing.T, script string) {
		signal, p, guard := superviseWithGuard(t, script)
		p.awaitLine("ready")
		signal(unix.SIGSTOP)
		require.NoError(t, unix.Kill(guard, unix.SIGKILL))
		p.awaitEnd()
	}

	t.Run("with a parent-death signal", func(t *testing.T) { requireKilled(t, withChild) })
	t.Run("without one", func(t *testing.T) {
		testkit.SkipUnlessRuns(t, "setpriv", "--pdeathsig", "clear", "true")
		requireKilled(t, `exec setpriv --pdeathsig clear sh -c "`+strings.ReplaceAll(withChild, "$", `\$`)+`"`)
	})
}

// The kernel resumes a stopped guard when its supervisor dies, and the guard kills the workers at the deadline.
func TestGuard_ResumesWhenSupervisorDies(t *testing.T) {
	t.Parallel()
	signal, p, guard := superviseWithGuard(t, withChild)
	p.awaitLine("ready")
	require.NoError(t, unix.Kill(guard, unix.SIGSTOP))
	signal(unix.SIGKILL)
	p.awaitEnd()
}

// A program that hangs while it is loaded does not delay the deadlines of other workers. The test blocks the load with
// a file lease, which blocks open like a disk that does not respond.
func TestDeadline_NotDelayedByBlockedExec(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.

	path, slow := filepath.Join(t.TempDir(), "program"), filepath.Join(t.TempDir(), "slow")
	require.NoError(t, os.Symlink("/bin/sh", path))
	g := newGuard(path, "sh", "-c", `eval "$SCRIPT"`)
	t.Cleanup(g.Close)
	deadline := Now() + 2*soon
	p := g.run(t, "trap '' TERM; sleep 1000 & echo ready >&3; wait", deadline)
	p.awaitLine("ready")

	//nolint:gosec // The file must be executable.
	require.NoError(t, os.WriteFile(slow, []byte("#!/bin/sh\necho started >&3\n"), 0o700))
	file, err := os.Open(slow)
	require.NoError(t, err)
	defer file.Close() //nolint:errcheck // It was only read.
	_, err = unix.FcntlInt(file.Fd(), unix.F_SETLEASE, unix.F_WRLCK)
	require.NoError(t, err)
	require.NoError(t, os.Remove(path))
	require.NoError(t, os.Symlink(slow, path))
	hanging := g.run(t, "", Now()+3*soon)
	require.GreaterOrEqual(t, p.awaitEnd(), deadline)
	hanging.awaitEnd()
	hanging.Kill()
	await(t, hanging.Done(), "done")

	require.NoError(t, os.Remove(path))
	require.NoError(t, os.Symlink("/bin/sh", path))
	require.EqualError(t, g.run(t, "exit 3", Now()+long).result(), "exit status 3", "the guard still starts workers")
}

// leaveZombie is a script that writes the process id of a daemon. The daemon is outside the process group, and has a
// child in it that it does not reap.
const leaveZombie = `sh -c 'sleep 1000 3>&- & exec setsid sh -c "echo \$\$ >&3; exec sleep 1000 3>&-"' & `

// awaitDaemon waits until leaveZombie has started its daemon. Before, the parent is a shell that would reap its child.
func (p *program) awaitDaemon() {
	p.t.Helper()
	daemon := p.readPid()
	p.t.Cleanup(func() { _ = unix.Kill(daemon, unix.SIGKILL) })
	require.Eventually(p.t, func() bool {
		name, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", daemon))
		return err == nil && string(name) == "sleep\n"
	}, testTimeout, time.Millisecond)
}

// The guard abandons a killed worker that does not exit, and the other workers keep running.
func TestGuard_AbandonsUnreapableWorker(t *testing.T) {
	testkit.SkipUnlessRuns(t, "setsid", "true")
	t.Parallel()
	g := shell(t)
	other := g.run(t, "read line <&4; exit 4", Now()+long)
	p := g.run(t, leaveZombie+"wait", Now()+long)
	p.awaitDaemon()
	p.Kill()
	await(t, p.Done(), "done")
	require.ErrorContains(t, p.Err(), "some of its processes still exist")
	_, err := io.WriteString(other.input, "go on\n")
	require.NoError(t, err)
	require.EqualError(t, other.result(), "exit status 4")
}

// If a killed worker does not exit, a dead supervisor counts as alive until its lease has expired.
func TestGuard_HoldsLockWhileKilledWorkerRemains(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	cmd, p, deadline := supervise(t, killTimeout+2*soon, "", "echo ready >&3; "+leaveZombie+"read line <&4")
	p.awaitDaemon()
	_, err := io.WriteString(p.input, "exit\n")
	require.NoError(t, err)
	p.awaitEnd()
	require.NoError(t, cmd.Process.Kill())
	require.Eventually(t, func() bool { return identity.IsDead(p.lock) }, testTimeout, time.Millisecond)
	require.GreaterOrEqual(t, Now(), deadline)
}

// A worker whose PID the guard does not know yet cannot be killed, and must not be reported as ended.
//
// The guard is in this process, and reaps any of its children. So no other test may run concurrently.
func TestReport_NoEndBeforeStartingWorkerIsKilled(t *testing.T) {
	ours, theirs := linkEnds(t)
	w := &worker{id: 1, phase: phaseStarting}
	g := &guard{link: newLink(theirs, nil), starter: &starter{busy: true}, workers: map[int]*worker{w.id: w}}
	g.flushSignals = func() {}

	// The order to kill finds no child between fork and exec. Then the guard has no CPU until killTimeout has passed.
	g.kill(w)
	g.setDeadline(w, Now())
	g.killExpired()

	// It keeps waiting for the starter.
	require.Empty(t, reportsOf(t, g, ours))
}

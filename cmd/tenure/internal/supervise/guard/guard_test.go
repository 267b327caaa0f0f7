package guard

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/identity"
)

const (
	// testTimeout is how long a test waits for events, even on a busy machine.
	testTimeout = 30 * time.Second

	// Tests wait for a deadline of soon to pass. A deadline of long never passes.
	soon = 700 * time.Millisecond
	long = time.Hour
)

// TestMain also runs the guard's process, and a supervisor that tests can stop and kill.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 {
		switch os.Args[1] {
		case "guard":
			os.Exit(Main(os.Args[2:], os.Stderr))
		case "supervisor":
			supervisor(os.Args[2:])
		}
	}
	// The race detector makes each process sleep for a second at exit by default.
	if err := os.Setenv("GORACE", "atexit_sleep_ms=0"); err != nil {
		panic(err)
	}

	testkit.RaiseParallelism()
	goleak.VerifyTestMain(m)
}

// program is a shell script that a guard runs. It writes to descriptor 3, which reaches EOF when the script and its
// children have exited, and reads from descriptor 4.
type program struct {
	*Process

	t        *testing.T
	deadline *atomic.Int64
	output   *bufio.Reader
	input    *os.File
	lock     string // the name of its supervisor's lock, if that is another process
}

func newGuard(path string, args ...string) *Guard {
	return New(os.Args[0], append([]string{"test", "guard", path}, args...), os.Environ(), nil)
}

// shell returns a guard whose workers run the script in their environment variable SCRIPT.
func shell(t *testing.T) *Guard {
	t.Helper()
	g := newGuard("/bin/sh", "sh", "-c", `eval "$SCRIPT"`)
	t.Cleanup(g.Close)
	return g
}

func pipes(t *testing.T) (output, three, four, input *os.File) {
	t.Helper()
	output, three, err := os.Pipe()
	require.NoError(t, err)
	four, input, err = os.Pipe()
	require.NoError(t, err)
	t.Cleanup(func() { _ = output.Close(); _ = input.Close() })
	require.NoError(t, output.SetReadDeadline(time.Now().Add(testTimeout)))
	return output, three, four, input
}

// start runs a script under a new guard.
func start(t *testing.T, script string, deadline time.Duration) *program {
	t.Helper()
	return shell(t).run(t, script, deadline)
}

func (g *Guard) run(t *testing.T, script string, deadline time.Duration) *program {
	t.Helper()
	output, three, four, input := pipes(t)
	p := &program{t: t, deadline: &atomic.Int64{}, output: bufio.NewReader(output), input: input}
	p.deadline.Store(int64(deadline))
	var err error
	p.Process, err = g.Start([]string{"SCRIPT=" + script}, [...]*os.File{os.Stderr, os.Stderr, three, four},
		func() time.Duration { return time.Duration(p.deadline.Load()) - Now() })
	require.NoError(t, errors.Join(err, three.Close(), four.Close()))
	t.Cleanup(func() { p.Kill(); await(t, p.Done(), "done") })
	return p
}

func (p *program) setDeadline(deadline time.Duration) { p.deadline.Store(int64(deadline)) }

func await(t *testing.T, happened <-chan struct{}, what string) {
	t.Helper()
	select {
	case <-happened:
	case <-time.After(testTimeout):
		t.Fatalf("not %s after %v", what, testTimeout)
	}
}

// awaitLine requires that the next line is want.
func (p *program) awaitLine(want string) {
	p.t.Helper()
	line, err := p.output.ReadString('\n')
	require.NoError(p.t, err)
	require.Equal(p.t, want, strings.TrimSpace(line))
}

// readPid reads a line with a process id.
func (p *program) readPid() int {
	p.t.Helper()
	line, err := p.output.ReadString('\n')
	require.NoError(p.t, err)
	pid, err := strconv.Atoi(strings.TrimSpace(line))
	require.NoError(p.t, err)
	return pid
}

// awaitEnd waits until the script and its children have exited, and returns the time. It fails if they write more
// lines.
func (p *program) awaitEnd() time.Duration {
	p.t.Helper()
	rest, err := io.ReadAll(p.output)
	require.NoError(p.t, err)
	require.Empty(p.t, string(rest))
	return Now()
}

// result waits until the script and its children have exited, and returns the exit reason.
func (p *program) result() error {
	p.t.Helper()
	await(p.t, p.Done(), "done")
	return p.Err()
}

func TestErr_ReportsExitStatus(t *testing.T) {
	require.NoError(t, start(t, "exit 0", Now()+long).result())
	for _, code := range []int{1, 7, 126, 127, 255} {
		err := start(t, fmt.Sprintf("exit %d", code), Now()+long).result()
		require.EqualError(t, err, fmt.Sprintf("exit status %d", code))
	}
	for _, signal := range []syscall.Signal{unix.SIGKILL, unix.SIGTERM, unix.SIGUSR1, unix.SIGABRT} {
		err := start(t, fmt.Sprintf("kill -%d $$", signal), Now()+long).result()
		require.ErrorContains(t, err, fmt.Sprintf("ended by signal %d (", signal))
	}
}

func TestStart_ReportsFailure(t *testing.T) {
	g := newGuard("/nowhere", "nowhere")
	defer g.Close()
	require.ErrorContains(t, g.run(t, "", Now()+long).result(), "start /nowhere: no such file")
	p := start(t, "echo started >&3", Now())
	require.ErrorContains(t, p.result(), "stopped before it was started")
	p.awaitEnd()
}

func TestStart_Descriptors(t *testing.T) {
	p := start(t, `read nothing || echo empty >&3
		for i in 5 6; do [ ! -e /dev/fd/$i ] || echo "descriptor $i is open" >&3; done
		read line <&4; echo "$line" >&3`, Now()+long)
	p.awaitLine("empty")
	_, err := p.input.WriteString("hello\n")
	require.NoError(t, err)
	p.awaitLine("hello")
	p.awaitEnd()
	require.NoError(t, p.result())
}

func TestStart_CreatesProcessGroups(t *testing.T) {
	p := start(t, "echo $$ >&3; read line <&4", Now()+long)
	pid := p.readPid()
	await(t, p.Started(), "started") // The program's line may arrive before the guard's report.
	require.Equal(t, pid, p.Pid())
	for _, leader := range []int{pid, p.link.peer.Pid} {
		group, err := unix.Getpgid(leader)
		require.NoError(t, err)
		require.Equal(t, leader, group)
	}
}

func TestDeadline_KillsProcessGroup(t *testing.T) {
	deadline := Now() + soon
	p := start(t, "trap '' TERM; sleep 1000 & echo ready >&3; wait", deadline)
	p.awaitLine("ready")
	at := p.awaitEnd()
	require.GreaterOrEqual(t, at, deadline)
	t.Logf("%v after the deadline", at-deadline)
	require.EqualError(t, p.result(), "killed when the lease could no longer be trusted")
}

func TestDeadline_CanBeChanged(t *testing.T) {
	t.Parallel()
	p := start(t, "sleep 1000 & wait", Now()+long)
	deadline := Now() + soon
	p.setDeadline(deadline)
	require.GreaterOrEqual(t, p.awaitEnd(), deadline)
	p = start(t, "sleep 1000 & wait", Now()+soon)
	deadline = Now() + 2*soon
	p.setDeadline(deadline)
	require.GreaterOrEqual(t, p.awaitEnd(), deadline)
	p = start(t, "sleep 1000 & wait", Now()+long)
	p.setDeadline(Now())
	p.awaitEnd()
}

func TestTerminate_SignalsChildrenAfterWorker(t *testing.T) {
	p := start(t, `sh -c 'trap "echo child; exit" TERM; echo born; while :; do sleep 1 >&- 3>&- & wait $!; done' >&3 &
		trap 'trap "" TERM; echo asked >&3; exit 3' TERM; echo ready >&3; while :; do wait; done`, Now()+long)
	p.awaitLines("born", "ready")
	p.Terminate()
	p.awaitLine("asked")
	p.Terminate()
	p.awaitLine("child")
	p.awaitEnd()
	require.EqualError(t, p.result(), "exit status 3")
}

// awaitLines requires that the next two lines are these, in any order.
func (p *program) awaitLines(one, other string) {
	p.t.Helper()
	first, err := p.output.ReadString('\n')
	require.NoError(p.t, err)
	second, err := p.output.ReadString('\n')
	require.NoError(p.t, err)
	require.ElementsMatch(p.t, []string{one, other}, []string{strings.TrimSpace(first), strings.TrimSpace(second)})
}

func TestKill_ProcessGroup(t *testing.T) {
	t.Parallel()
	p := start(t, "trap '' TERM; sleep 1000 & exit 5", Now()+long)
	p.awaitEnd()
	require.EqualError(t, p.result(), "exit status 5")
	p = start(t, "trap '' TERM; echo ready >&3; while :; do sleep 1000; done", Now()+long)
	p.awaitLine("ready")
	p.Kill()
	p.awaitEnd()
	require.ErrorContains(t, p.result(), "ended by signal 9")
}

func TestGuard_DeathKillsWorkers(t *testing.T) {
	g := shell(t)
	p, q := g.run(t, "trap '' TERM; sleep 1000 & echo ready >&3; wait", Now()+long), g.run(t, "sleep 1000", Now()+long)
	p.awaitLine("ready")
	await(t, p.Started(), "started")
	await(t, q.Started(), "started") // The supervisor ends the children of workers whose process ids it knows.
	require.NoError(t, p.link.peer.Kill())
	p.awaitEnd()
	q.awaitEnd()
	require.ErrorContains(t, p.result(), "tenure-guard ended: signal: killed")
	require.ErrorContains(t, q.result(), "tenure-guard ended: signal: killed")
	p = g.run(t, "exit 3", Now()+long)
	require.EqualError(t, p.result(), "exit status 3", "under a new guard")
}

func TestKill_WhileGuardIsStopped(t *testing.T) {
	p := start(t, "trap '' TERM; sleep 1000 & echo ready >&3; wait", Now()+long)
	p.awaitLine("ready")
	await(t, p.Started(), "started")
	require.NoError(t, p.link.peer.Signal(unix.SIGSTOP))
	p.Kill() // This resumes the guard.
	p.awaitEnd()
	require.ErrorContains(t, p.result(), "ended by signal 9")
}

// The guard reaps orphans while their worker is still running. Until then kill finds the process.
func TestGuard_ReapsOrphans(t *testing.T) {
	p := start(t, `(sh -c 'echo $$ >&3' &); read line <&4`, Now()+long)
	pid := p.readPid()
	require.Eventually(t, func() bool { return errors.Is(unix.Kill(pid, 0), unix.ESRCH) }, testTimeout, time.Millisecond)
}

func TestGuard_IgnoresSignals(t *testing.T) {
	p := start(t, "echo ready >&3; read line <&4; exit 4", Now()+long)
	p.awaitLine("ready")
	for _, signal := range []syscall.Signal{unix.SIGHUP, unix.SIGINT, unix.SIGTERM, unix.SIGQUIT, unix.SIGUSR1} {
		require.NoError(t, p.link.peer.Signal(signal))
	}
	_, err := p.input.WriteString("go on\n")
	require.NoError(t, err)
	require.EqualError(t, p.result(), "exit status 4")
}

func TestGuard_RequiresSupervisor(t *testing.T) {
	out, err := testkit.Command(os.Args[0], "guard").CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(out), "cannot be used by hand")
}

// supervisor is the main function of a supervisor process. args are the time until the deadline, whether to terminate
// the script ("terminate"), and the script. It runs until the test kills it.
func supervisor(args []string) {
	length, err := time.ParseDuration(args[0])
	if err != nil {
		panic(err)
	}
	g, three := newGuard("/bin/sh", "sh", "-c", `eval "$SCRIPT"`), os.NewFile(3, "three")
	lock, _ := identity.AcquireLock() // nil on some systems
	g.lock = lock.File()
	// It makes sure that the guard runs before the deadline is computed.
	first, err := g.Start(nil, [...]*os.File{os.Stderr, os.Stderr, os.Stderr, os.Stderr},
		func() time.Duration { return long })
	if err != nil {
		panic(err)
	}
	<-first.Done()
	deadline := Now() + length
	if _, err := fmt.Fprintln(three, int64(deadline), lock.Name()); err != nil {
		panic(err)
	}
	four := os.NewFile(4, "four")
	p, err := g.Start([]string{"SCRIPT=" + args[2]}, [...]*os.File{os.Stderr, os.Stderr, three, four},
		func() time.Duration { return deadline - Now() })
	if err := errors.Join(err, three.Close(), four.Close(), os.Stdout.Close()); err != nil {
		panic(err)
	}
	if _, err := bufio.NewReader(os.Stdin).ReadString('\n'); err != nil {
		panic(err)
	}
	if args[1] == "terminate" {
		p.Terminate()
	}
	select {}
}

// supervise starts a supervisor process and waits until its script writes "ready". It returns the script's deadline.
func supervise(t *testing.T, length time.Duration, order, script string) (*exec.Cmd, *program, time.Duration) {
	t.Helper()
	output, three, four, input := pipes(t)
	cmd := testkit.Command(os.Args[0], "supervisor", length.String(), order, script)
	cmd.ExtraFiles = []*os.File{three, four}
	cmd.Stderr = os.Stderr
	stdin, err := cmd.StdinPipe()
	require.NoError(t, err)
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	require.NoError(t, three.Close())
	require.NoError(t, four.Close())

	// If a test stopped the supervisor before it has closed its copy of descriptor 3, the script would never seem to end.
	// It closes its standard output after that.
	_, err = io.ReadAll(stdout)
	require.NoError(t, err)

	p := &program{t: t, output: bufio.NewReader(output), input: input}
	line, err := p.output.ReadString('\n')
	require.NoError(t, err)
	text, lock, _ := strings.Cut(strings.TrimSpace(line), " ")
	deadline, err := strconv.ParseInt(text, 10, 64)
	require.NoError(t, err)
	p.lock = lock
	t.Cleanup(func() { identity.ForgetLock(lock) })
	p.awaitLine("ready")
	_, err = stdin.Write([]byte("\n"))
	require.NoError(t, err)
	return cmd, p, time.Duration(deadline)
}

// stubborn is a script that ignores SIGTERM, except that it writes a line.
const stubborn = `trap 'echo asked >&3' TERM; sleep 1000 & echo ready >&3; while :; do wait; done`

func TestDeadline_EnforcedWhileSupervisorIsStopped(t *testing.T) {
	t.Parallel()
	cmd, p, deadline := supervise(t, 2*soon, "", stubborn)
	require.NoError(t, cmd.Process.Signal(unix.SIGSTOP))
	require.GreaterOrEqual(t, p.awaitEnd(), deadline)
}

func TestDeadline_EnforcedAfterSupervisorIsKilled(t *testing.T) {
	t.Parallel()
	cmd, p, deadline := supervise(t, 2*soon, "", stubborn)
	require.NoError(t, cmd.Process.Kill())
	p.awaitLine("asked")
	require.GreaterOrEqual(t, p.awaitEnd(), deadline)
}

func TestGuard_SupervisorKilledAfterTerminate(t *testing.T) {
	cmd, p, _ := supervise(t, long, "terminate", stubborn)
	p.awaitLine("asked")
	require.NoError(t, cmd.Process.Kill())
	p.awaitEnd()
}

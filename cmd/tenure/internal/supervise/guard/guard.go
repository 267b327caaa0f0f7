package guard

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/tenure-go/tenure/internal/background"
)

// deadlineInterval is how often the supervisor sends the deadlines to the guard.
const deadlineInterval = 200 * time.Millisecond

// Guard starts workers through the guard process, which kills each one at its deadline. [Guard.Start] launches that
// process on first use, and again if it has died.
type Guard struct {
	// How to start the guard process. See [New].
	path string
	args []string
	env  []string
	lock *os.File

	running sync.WaitGroup // the goroutines that Close waits for

	mu      sync.Mutex
	link    *link            // to the guard process; nil while there is none
	workers map[int]*Process // by ID, until the guard process reports their end or dies
	lastID  int
	notice  *notice // of the guard process's next signal
}

// New returns a guard whose process runs the executable at path, which must call [Main]. args start with the
// executable's name, and end with the path of the workers' program followed by that program's argv. env is the
// environment of the guard process and of all workers.
//
// If lock is not nil, the guard process keeps it open until the last worker has exited. See identity.Lock.
func New(path string, args, env []string, lock *os.File) *Guard {
	return &Guard{path: path, args: args, env: env, lock: lock, workers: make(map[int]*Process), notice: newNotice()}
}

// Start starts a worker. env is added to the guard's environment. files become the worker's descriptors 1 to 4, and the
// caller can close them once Start returns. remaining returns how long the worker may still run, and is polled until
// the worker exits.
//
// Start fails only if the guard process cannot be started. [Process.Err] reports a failure to start the worker.
func (g *Guard) Start(env []string, files [workerFiles]*os.File, remaining func() time.Duration) (*Process, error) {
	g.mu.Lock()
	defer g.mu.Unlock()

	if g.link == nil {
		if err := g.startProcess(); err != nil {
			return nil, err
		}
	}

	g.lastID++
	p := &Process{
		link:      g.link,
		id:        g.lastID,
		remaining: remaining,
		notice:    g.notice,
		started:   make(chan struct{}),
		done:      make(chan struct{}),
	}

	// g.mu is held until the order is sent. Otherwise sendDeadlines could tell the guard about this worker first, and
	// the order would then set an older deadline.
	g.workers[p.id] = p
	g.link.order(message{Type: orderStart, Worker: p.id, Deadline: deadlineIn(remaining), Env: env, files: files[:]})

	return p, nil
}

// Close stops all workers and waits for the guard process to exit. Workers get SIGTERM, and SIGKILL at their deadlines.
// Those that already got SIGTERM are killed immediately.
func (g *Guard) Close() {
	g.mu.Lock()
	if g.link != nil {
		// To the guard this looks as if we had died, but it can still report. If it fails, the guard is already gone.
		_ = g.link.conn.CloseWrite()
	}

	g.mu.Unlock()
	g.running.Wait()
}

// startProcess starts the guard process. g.mu must be held.
func (g *Guard) startProcess() error {
	ours, theirs, err := socketPair()
	if err != nil {
		return err
	}
	defer theirs.Close() //nolint:errcheck // The guard has a copy.

	inherited := []*os.File{theirs}
	if g.lock != nil {
		// If this process is killed, its workers run until the guard has stopped them. Were the lock released before
		// that, a successor would start a second worker for their partitions. Workers do not inherit the lock, because
		// they get another descriptor 4.
		inherited = append(inherited, g.lock)
	}

	process := &exec.Cmd{
		Path:       g.path,
		Args:       g.args,
		Env:        g.env,
		Stderr:     os.Stderr,
		ExtraFiles: inherited,

		// In a process group of its own, the guard does not get a terminal's Ctrl-C or Ctrl-Z.
		SysProcAttr: &syscall.SysProcAttr{Setpgid: true},
	}

	if err := process.Start(); err != nil {
		return errors.Join(fmt.Errorf("start tenure-guard: %w", err), ours.Close())
	}

	l := newLink(ours, process.Process)
	g.link = l
	g.running.Go(func() { g.receiveReports(process, l) })
	return nil
}

// socketPair returns the two ends of a link.
func socketPair() (ours *net.UnixConn, theirs *os.File, err error) {
	// If another goroutine forked before both ends are close-on-exec, its child would keep them open, and neither side
	// would notice when the other dies. macOS cannot set the flag atomically.
	syscall.ForkLock.RLock()
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	if err == nil {
		unix.CloseOnExec(ends[0])
		unix.CloseOnExec(ends[1])
	}

	syscall.ForkLock.RUnlock()
	if err != nil {
		return nil, nil, fmt.Errorf("make a pair of sockets: %w", err)
	}

	theirs = os.NewFile(uintptr(ends[1]), "link")
	if ours, err = unixConn(ends[0]); err != nil {
		return nil, nil, errors.Join(err, theirs.Close())
	}

	return ours, theirs, nil
}

// Now returns the time since boot, which is the same for all processes on the machine.
func Now() time.Duration {
	var now unix.Timespec
	if err := unix.ClockGettime(clock, &now); err != nil {
		panic("guard: the clock cannot be read: " + err.Error())
	}

	return time.Duration(now.Nano())
}

// deadlineIn converts remaining to a deadline. It reads the clock first, so that a delay between the two calls makes
// the deadline earlier, never later.
func deadlineIn(remaining func() time.Duration) time.Duration {
	now := Now()
	return now + remaining()
}

// receiveReports handles reports until the guard process exits, and then kills any remaining workers.
func (g *Guard) receiveReports(process *exec.Cmd, l *link) {
	stopDeadlines := background.Start(context.Background(), func(ctx context.Context) { g.sendDeadlines(ctx, l) })
	receive(l.conn, g.handleReport)
	stopDeadlines()

	// The guard has died, or has closed its side of the link and takes no more orders. Make sure that it is gone.
	// ProcessState tells how it ended.
	_ = process.Process.Kill()
	_ = process.Wait()
	_ = l.conn.Close()

	// The next Start launches a new guard process.
	g.mu.Lock()
	unguarded := g.workers
	g.workers = make(map[int]*Process)
	g.link = nil
	g.mu.Unlock()

	// Each worker gets a goroutine, because one that is blocked on a disk would delay the others in reapGroup.
	ended := message{Type: reportEnded, Text: fmt.Sprintf("tenure-guard ended: %s", process.ProcessState)}
	for _, p := range unguarded {
		g.running.Go(func() {
			if pid := p.Pid(); pid != 0 {
				// On Linux the kernel has already killed the process group, unless it lacked permission.
				_ = unix.Kill(-pid, unix.SIGKILL)

				// If the supervisor is PID 1 of a container, it inherits the workers.
				reapGroup(pid)
			}

			p.apply(ended)
		})
	}
}

// handleReport passes a report on to the worker that it is about.
func (g *Guard) handleReport(m message) {
	if m.Type == reportSignaled {
		g.noteSignal(unix.Signal(m.Number))
		return
	}

	g.mu.Lock()
	p := g.workers[m.Worker]
	if m.Type == reportEnded {
		delete(g.workers, m.Worker)
	}

	g.mu.Unlock()

	// A report can come after the worker's end, if the guard has abandoned a worker that exits later after all.
	if p != nil {
		p.apply(m)
	}
}

// noteSignal tells all workers that have been started so far of a signal to the guard process.
func (g *Guard) noteSignal(signal unix.Signal) {
	g.mu.Lock()
	defer g.mu.Unlock()

	g.notice.signal = signal
	close(g.notice.arrived)
	g.notice = newNotice()
}

// sendDeadlines periodically sends the deadlines to the guard until ctx is canceled.
func (g *Guard) sendDeadlines(ctx context.Context, l *link) {
	for background.Pause(ctx, deadlineInterval) {
		deadlines := make(map[int]time.Duration)
		g.mu.Lock()
		for id, p := range g.workers {
			deadlines[id] = deadlineIn(p.remaining)
		}

		g.mu.Unlock()

		if len(deadlines) > 0 {
			l.order(message{Type: orderDeadlines, Deadlines: deadlines})
		}
	}
}

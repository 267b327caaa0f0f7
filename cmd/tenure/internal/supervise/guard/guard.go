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

	"github.com/tenure-go/tenure/cmd/tenure/internal/background"
)

// deadlineInterval is how often the supervisor sends the deadlines to the guard.
const deadlineInterval = 200 * time.Millisecond

// Guard starts workers through the guard process, which kills each one at its deadline. [Guard.Start] launches that
// process on first use, and again if it has died.
type Guard struct {
	path string
	args []string
	env  []string
	lock *os.File

	running sync.WaitGroup

	mu      sync.Mutex
	link    *link // to the guard process; nil while there is none
	workers map[int]*Process
	lastID  int
}

// New returns a guard whose process runs the executable at path, which must call [Main]. args start with the
// executable's name, and end with the path of the workers' program followed by that program's argv. env is the
// environment of the guard process and of all workers.
//
// If lock is not nil, the guard process keeps it open until the last worker has exited. See identity.Lock.
func New(path string, args, env []string, lock *os.File) *Guard {
	return &Guard{path: path, args: args, env: env, lock: lock, workers: make(map[int]*Process)}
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
		link: g.link, id: g.lastID, remaining: remaining,
		started: make(chan struct{}), done: make(chan struct{}),
	}

	g.workers[p.id] = p
	g.link.order(message{Type: orderStart, Worker: p.id, Deadline: deadlineIn(remaining), Env: env, files: files[:]})
	return p, nil
}

// Close stops all workers and waits for the guard process to exit. Workers get SIGTERM, and SIGKILL at their deadlines.
// Those that already got SIGTERM are killed immediately.
func (g *Guard) Close() {
	g.mu.Lock()
	if g.link != nil {
		// The guard may have closed the socket.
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
		// Workers do not inherit it, because they get another descriptor 4.
		inherited = append(inherited, g.lock)
	}

	process := &exec.Cmd{
		Path: g.path, Args: g.args, Env: g.env, Stderr: os.Stderr, ExtraFiles: inherited,
		SysProcAttr: &syscall.SysProcAttr{Setpgid: true}, // Ctrl-C in a terminal does not reach the guard.
	}

	if err := process.Start(); err != nil {
		return errors.Join(fmt.Errorf("start tenure-guard: %w", err), ours.Close())
	}

	l := newLink(ours, process.Process)
	g.link = l
	g.running.Go(func() { g.receiveReports(process, l) })
	return nil
}

func socketPair() (ours *net.UnixConn, theirs *os.File, err error) {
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
	stop := background.Start(context.Background(), func(ctx context.Context) { g.sendDeadlines(ctx, l) })
	receive(l.conn, func(m message) {
		g.mu.Lock()
		p := g.workers[m.Worker]
		if m.Type == reportEnded {
			delete(g.workers, m.Worker)
		}

		g.mu.Unlock()
		if p != nil { // nil if the guard had given up on the worker
			p.apply(m)
		}
	})

	stop()

	// It has exited, or has closed its side of the link by mistake.
	_ = process.Process.Kill()

	// ProcessState has the result.
	_ = process.Wait()

	// There is no peer.
	_ = l.conn.Close()
	g.mu.Lock()
	left := g.workers
	g.link, g.workers = nil, make(map[int]*Process)
	g.mu.Unlock()
	for _, p := range left {
		g.running.Go(func() { // in parallel, because a process that waits for a disk delays reapGroup
			if pid := p.Pid(); pid != 0 {
				// On Linux the kernel has already done so, unless it lacked permission.
				_ = unix.Kill(-pid, unix.SIGKILL)

				// If the supervisor is PID 1 of a container, it inherits the workers.
				reapGroup(pid)
			}

			p.apply(message{Type: reportEnded, Text: fmt.Sprintf("tenure-guard ended: %s", process.ProcessState)})
		})
	}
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

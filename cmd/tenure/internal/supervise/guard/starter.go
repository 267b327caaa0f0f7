package guard

import (
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
)

const (
	// workerFiles is the number of descriptors that a worker gets, not counting standard input.
	workerFiles = 4

	// gcInterval is the time between garbage collections, which also return memory to the system.
	gcInterval = 10 * time.Second

	// minStartPause and maxStartPause bound the polling interval while a worker starts up.
	minStartPause = 200 * time.Microsecond
	maxStartPause = 20 * time.Millisecond

	// startTimeLimit is the time after which a worker counts as started up even if it has never blocked.
	startTimeLimit = 3 * time.Second

	// Each consecutive worker that starts up within quickStartup raises the limit on concurrent startups by one, up to
	// quickFactor times the base limit. Otherwise the CPUs would idle between polls.
	quickStartup = 25 * time.Millisecond
	quickFactor  = 4
)

// All workers share one guard. If each had its own, starting a thousand would keep the supervisor from renewing its
// lease. A cgroup would also contain the processes that leave a worker's process group, but needs permissions that
// "tenure run" does not otherwise require.

// starter starts workers sequentially on a thread that lives as long as the guard, because the kernel kills a worker
// when the thread that started it exits. The thread blocks until the worker's program is loaded, which can take a long
// time on a slow disk. Go's garbage collector would have to wait for it, stalling all other goroutines, so the guard
// disables the collector, and this thread collects garbage between starts.
type starter struct {
	program []string // the path and the arguments
	starts  chan *worker
	done    chan startResult
	busy    bool // a worker is being started; used by guard.run only
}

// startResult is the outcome of [starter.start].
type startResult struct {
	worker  *worker
	pid     int
	release func()
	err     error
}

// newStarter returns a starter whose workers run program.
func newStarter(program []string) *starter {
	s := &starter{program: program, starts: make(chan *worker), done: make(chan startResult)}
	baseLimit := runtime.GOMAXPROCS(0)

	// While the thread is blocked, it keeps one of the scheduler's Ps. If that were the only one, no goroutine could
	// enforce the deadlines.
	runtime.GOMAXPROCS(4)

	// An inherited GOMEMLIMIT would start the collector even though it is disabled.
	debug.SetGCPercent(-1)
	debug.SetMemoryLimit(1 << 62)

	// The goroutine lasts as long as the guard process.
	go s.run(baseLimit)

	return s
}

// run starts workers, limiting concurrent startups to baseLimit unless they are quick. Loading a program takes
// milliseconds of CPU time if it is written in C, and often a second in Python or JavaScript. If all workers loaded
// concurrently, the supervisor could not renew its lease in time. A startup ends when the worker and all its
// descendants first block.
func (s *starter) run(baseLimit int) {
	runtime.LockOSThread()
	setThreadName()

	gc := time.NewTicker(gcInterval)
	limit := baseLimit
	var starting []startup // oldest first

	for {
		for len(starting) >= limit {
			i := awaitStartup(starting)
			if Now()-starting[i].began < quickStartup {
				limit = min(limit+1, quickFactor*baseLimit)
			} else {
				limit = baseLimit
			}

			starting = slices.Delete(starting, i, i+1)
		}

		select {
		case <-gc.C:
			debug.FreeOSMemory()
		case w := <-s.starts:
			pid, release, err := s.start(w)
			if err == nil {
				starting = append(starting, startup{pid: pid, began: Now()})
			}

			s.done <- startResult{worker: w, pid: pid, release: release, err: err}
		}
	}
}

// startup is the time from a worker's start until it first blocks.
type startup struct {
	pid   int
	began time.Duration
}

func (s startup) isOver() bool { return Now()-s.began >= startTimeLimit || !isBusy(s.pid) }

// awaitStartup waits until one of the workers has started up, and returns its index.
func awaitStartup(starting []startup) int {
	pause := minStartPause
	for {
		if i := slices.IndexFunc(starting, startup.isOver); i >= 0 {
			return i
		}

		// Go's timers would take at least a millisecond.
		sleepUntil(Now() + pause)
		pause = min(pause+pause/4, maxStartPause)
	}
}

// start starts a worker and closes the guard's copies of its descriptors, so that readers see EOF when the worker
// closes its own. release must be called after the worker exits.
func (s *starter) start(w *worker) (pid int, release func(), err error) {
	defer w.closeFiles()

	devNull, err := os.Open(os.DevNull)
	if err != nil {
		return 0, nil, err //nolint:wrapcheck // It names the file.
	}
	defer devNull.Close() //nolint:errcheck // Nothing was written.

	pid, err = syscall.ForkExec(s.program[0], s.program[1:], &syscall.ProcAttr{ //nolint:gosec // The user's program.
		Env:   slices.Concat(os.Environ(), w.env),
		Sys:   Attributes(),
		Files: append([]uintptr{devNull.Fd()}, lists.Map(w.files, (*os.File).Fd)...),
	})
	if err != nil {
		return 0, nil, fmt.Errorf("start %s: %w", s.program[0], err)
	}

	release, err = killWithGuard(pid)
	if err != nil {
		// The worker's processes could outlive the guard, so it must not run. We have not reaped it, so the PID is
		// still its own.
		_ = unix.Kill(-pid, unix.SIGKILL)
		_, _ = unix.Wait4(pid, nil, 0, nil)
		return 0, nil, err
	}

	return pid, release, nil
}

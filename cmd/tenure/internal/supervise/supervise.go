package supervise

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/supervise/guard"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/redact"
)

// Options configures a [Supervisor]. All fields except CheckPath, CheckArgs, Secrets, Finishes, Interruptible and Lock
// are required.
type Options struct {
	// GuardPath is the guard's executable, and GuardArgs are its leading arguments, starting with its name. Given those,
	// the executable must pass the remaining arguments to guard.Main.
	GuardPath string
	GuardArgs []string

	// Path is the worker's program, and Args are its arguments, starting with its name.
	Path string
	Args []string

	// CheckPath and CheckArgs are the same for the program that [Supervisor.Check] runs.
	CheckPath string
	CheckArgs []string

	// Group and OwnerID identify the member. Workers get them in their environment.
	Group   tenure.Group
	OwnerID string

	// Environment is the environment of all workers and of the check. Each worker also gets the variables that describe
	// its partition.
	Environment []string

	// Secrets are additional variables that workers do not inherit. Secrets found here or in Environment are redacted
	// from worker output before it is stored or shown.
	Secrets []string

	// StopTimeout is the time between SIGTERM and SIGKILL for a worker whose partition was lost. It must be well below
	// the time that a balancer.Handler has to return after a loss.
	StopTimeout time.Duration

	// Finishes treats the partitions as the parts of a job. A drain then waits for the worker without signaling it, and
	// exit status 0 means that its part is done. Otherwise a worker that exits without being stopped has failed.
	Finishes bool

	// Interruptible means that a job's workers can stop midway. A drain sends them SIGTERM, and they report completion on
	// descriptor 3 instead of through their exit status.
	Interruptible bool

	// Lock stays open until the last worker has exited, even if this process dies first. See identity.Lock.
	Lock *os.File

	Output *Output
	Log    *zap.Logger
}

// FilesFor returns the limit on open files that a process needs to run this many workers. The same limit is enough for
// its guard.
func FilesFor(workers int) int {
	return 64 + 6*workers // one end of descriptors 1 to 4, and some of the others until the worker has them
}

// maxQueued limits the workers queued in the guard. The guard holds four descriptors for each, which every process that
// it starts must close. Workers beyond the limit wait without descriptors.
const maxQueued = 16

// Supervisor runs workers.
type Supervisor struct {
	options Options
	guard   *guard.Guard
	secrets *redact.Environment
	queued  chan struct{} // a semaphore for the workers queued in the guard
	workers sync.Map      // the *worker of each partition ID, for Activity

	checkGuard *guard.Guard // a guard runs only one program
	checking   sync.Mutex   // held during Check
}

// New returns a supervisor. Call [Supervisor.Close] after all calls of [Supervisor.Handle] and [Supervisor.Check] have
// returned or been canceled.
func New(options Options) *Supervisor {
	// The supervisor may itself be a worker. Its own workers must not inherit the variables of its partition.
	inherited := slices.DeleteFunc(slices.Clone(options.Environment), func(variable string) bool {
		return strings.HasPrefix(variable, variablePrefix)
	})

	guardArgs := slices.Concat(options.GuardArgs, []string{options.Path}, options.Args)
	checkGuardArgs := slices.Concat(options.GuardArgs, []string{options.CheckPath}, options.CheckArgs)

	return &Supervisor{
		options: options,
		guard:   guard.New(options.GuardPath, guardArgs, inherited, options.Lock),
		secrets: redact.NewEnvironment(slices.Concat(inherited, options.Secrets)),
		queued:  make(chan struct{}, maxQueued),

		checkGuard: guard.New(options.GuardPath, checkGuardArgs, inherited, nil),
	}
}

// Close stops all workers and the guard processes.
func (s *Supervisor) Close() {
	s.guard.Close()

	s.checking.Lock()
	defer s.checking.Unlock()

	s.checkGuard.Close()
}

// Handle runs a worker for a partition. ctx lasts as long as the ownership. When Handle returns, all processes of the
// worker's process group have exited, or the guard has abandoned them.
//
// It returns nil if the worker has finished its part of a job, and [ErrStopped] if the worker stopped, or
// never started, because the partition is draining, or if its output could not be written. If ctx is canceled, it
// returns the cause regardless of the exit status. Any other error describes the worker's failure.
func (s *Supervisor) Handle(ctx context.Context, p Partition) error {
	if err := s.awaitTurn(ctx, p); err != nil {
		return err
	}

	w := s.newWorker(p)
	defer w.close()

	if err := s.start(w); err != nil {
		<-s.queued
		return fmt.Errorf("start the worker: %w", err)
	}

	// If the member has stopped waiting for this call, the partition's next one may have replaced the entry.
	s.workers.Store(p.ID(), w)
	defer s.workers.CompareAndDelete(p.ID(), w)

	w.startRelay(ctx)

	// The worker keeps its slot for as long as it is queued in the guard.
	w.running.Go(func() {
		w.awaitStart()
		<-s.queued
		w.endUnusedResponses()
	})

	if w.uninterruptible {
		w.running.Go(w.watchSignals)
	}

	drained := w.awaitExit(ctx)
	w.awaitCheckpoints()
	return w.conclude(ctx, drained)
}

// Activity implements [driver.Config].Activity. It keeps the member from blaming a worker for a slow reader.
func (s *Supervisor) Activity(partition string) driver.Activity {
	found, _ := s.workers.Load(partition)
	if w, ok := found.(*worker); ok {
		return w.activity()
	}

	return driver.Activity{}
}

// awaitTurn acquires a slot in s.queued, unless the partition drains or is lost first.
func (s *Supervisor) awaitTurn(ctx context.Context, p Partition) error {
	// If a slot is free and the partition is already draining, select could pick either.
	if !isDraining(p) {
		select {
		case s.queued <- struct{}{}:
			return nil
		case <-ctx.Done():
		case <-p.Draining():
		}
	}

	if ctx.Err() != nil {
		return context.Cause(ctx)
	}

	return ErrStopped
}

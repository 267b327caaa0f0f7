package supervise

import (
	"context"
	"os"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/cmd/tenure/internal/supervise/guard"
	"github.com/tenure-go/tenure/internal/memberctx"
	"github.com/tenure-go/tenure/internal/redact"
)

// Options configures a [Supervisor]. All fields except Secrets, Finishes, Interruptible and Lock are required.
type Options struct {
	// GuardPath is the executable of the guard's process, and GuardArgs are its first arguments, starting with its name.
	// With them it must call guard.Main with the rest.
	GuardPath string
	GuardArgs []string

	// Path is the worker's program, and Args are its arguments, starting with its name.
	Path string
	Args []string

	// Environment is the environment of all workers. Each worker also gets the variables that describe its partition.
	Environment []string

	// Secrets are further variables, which workers do not get. What workers have written is stored and shown without the
	// secrets in them and in Environment.
	Secrets []string

	// StopTimeout is the time between SIGTERM and SIGKILL for a worker whose partition was lost. It must be well below the
	// time that a balancer.Handler has to return then.
	StopTimeout time.Duration

	// Finishes says that the partitions are the parts of a job. A drain then waits for the worker without signaling it,
	// and exit status 0 means that its part is done. Otherwise a worker that exits without being stopped has failed.
	Finishes bool

	// Interruptible says that the workers of a job can stop midway. A drain sends them SIGTERM, and their exit status does
	// not tell whether the part is done: they report that on descriptor 3.
	Interruptible bool

	// Lock stays open until the last worker has ended, even if this process has died before. See package liveness.
	Lock *os.File

	Output *Output
	Log    *zap.Logger
}

// FilesFor returns how many files a process must be able to open to run this number of workers. The same limit is
// enough for its guard.
func FilesFor(workers int) int {
	return 64 + 6*workers // one end of descriptors 1 to 4, and some of the others until the worker has them
}

// maxOrdered is how many workers may wait in the guard. It has four descriptors for each, which every process that it
// starts has to close. The others wait without any.
const maxOrdered = 16

// Supervisor runs workers.
type Supervisor struct {
	options Options
	guard   *guard.Guard
	secrets *redact.Environment
	ordered chan struct{} // has an element for each worker that waits in the guard
}

// New returns a supervisor. Call [Supervisor.Close] after all calls of [Supervisor.Handle] have returned, or their
// contexts have ended.
func New(options Options) *Supervisor {
	// The supervisor may itself be a worker. Its own workers must not inherit the variables of its partition.
	inherited := slices.DeleteFunc(slices.Clone(options.Environment), func(variable string) bool {
		return strings.HasPrefix(variable, variablePrefix)
	})
	return &Supervisor{
		options: options,
		guard: guard.New(options.GuardPath, slices.Concat(options.GuardArgs, []string{options.Path}, options.Args),
			inherited, options.Lock),
		secrets: redact.NewEnvironment(slices.Concat(inherited, options.Secrets)),
		ordered: make(chan struct{}, maxOrdered),
	}
}

// Close ends all workers and the guard's process.
func (s *Supervisor) Close() { s.guard.Close() }

// Handle runs a worker for a partition. ctx lasts as long as the ownership. When Handle returns, all processes of the
// worker's process group have exited, or the guard has given up on them.
//
// It returns nil if the worker has done its part of a job, and [memberctx.ErrStopped] if the worker has stopped, or has not
// started, because the partition is draining. If ctx is canceled, it returns the cause, however the worker has exited.
// Otherwise the error says how the worker failed.
func (s *Supervisor) Handle(ctx context.Context, p Partition) error {
	if err := s.awaitTurn(ctx, p); err != nil {
		return err
	}
	w, err := s.start(p, s.options.Log.WithLazy(zap.String("partition", p.Ownership().PartitionID)))
	if err != nil {
		<-s.ordered
		return err
	}
	defer w.close()
	w.startRelay()
	w.running.Go(func() {
		w.awaitStart()
		<-s.ordered
		w.endUnusedAnswers()
	})
	drained := w.awaitExit(ctx)
	w.awaitCheckpoints()
	return w.conclude(ctx, drained)
}

// awaitTurn adds an element to s.ordered, unless the partition drains or is lost first.
func (s *Supervisor) awaitTurn(ctx context.Context, p Partition) error {
	if !isDraining(p) {
		select {
		case s.ordered <- struct{}{}:
			return nil
		case <-ctx.Done():
		case <-p.Draining():
		}
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return memberctx.ErrStopped
}

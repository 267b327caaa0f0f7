package supervise

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/pipes"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/cmd/tenure/internal/supervise/guard"
	"github.com/tenure-go/tenure/internal/redact"
)

const (
	// unusedInterval is how often to check whether the worker is only waiting for answers.
	unusedInterval = 500 * time.Millisecond

	// A worker that exits up to stopLag before its partition starts to drain still counts as drained. systemd sends
	// SIGTERM to all processes of a service simultaneously, so the worker may exit first.
	stopLag = 300 * time.Millisecond

	exitBySIGTERM = 128 + int(syscall.SIGTERM)
)

var (
	errExited = errors.New("the worker exited with status 0 without being stopped " +
		"(use --on-exit finish for workers that exit when their work is done)")
	errUnreported = errors.New(`the worker exited with status 0 without being stopped, and has not written ` +
		`{"done":true} to descriptor 3, as --interruptible requires`)
)

// worker is a worker process and the partition that it handles.
type worker struct {
	partition   Partition
	from        tenure.Position
	stopTimeout time.Duration
	finishes    bool
	waitedFor   bool // a drain does not signal the worker, and exit status 0 means done
	log         *zap.Logger
	process     *guard.Process

	checkpoints workerPipe // descriptor 3
	answers     workerPipe // descriptor 4
	relay       *relay
	stderrTail  *lastLines
	secrets     *redact.Environment

	saved   chan struct{} // closed when descriptor 3 has reached EOF and no checkpoint is in flight
	running sync.WaitGroup
}

// start starts a worker. If it returns an error, it has closed the worker.
func (s *Supervisor) start(p Partition, log *zap.Logger) (w *worker, err error) {
	w = &worker{
		partition: p, from: p.Position(), stopTimeout: s.options.StopTimeout, log: log,
		finishes: s.options.Finishes, waitedFor: s.options.Finishes && !s.options.Interruptible,
		relay: newRelay(log, s.secrets), saved: make(chan struct{}), stderrTail: newLastLines(), secrets: s.secrets,
	}

	w.relay.acceptsDone = s.options.Interruptible
	w.relay.acceptsFailure = s.options.Finishes

	// The worker reads its files now, and they may change before it fails.
	s.secrets.Reread()
	defer func() {
		if err != nil {
			w.close()
			err = fmt.Errorf("start the worker: %w", err)
		}
	}()

	if w.checkpoints, err = newWorkerPipe(false); err != nil {
		return w, err
	}

	if w.answers, err = newWorkerPipe(true); err != nil {
		return w, err
	}

	stdout, stderr, started, err := s.options.Output.open(p.ID(), w.stderrTail)
	if err != nil {
		return w, err
	}

	w.process, err = s.guard.Start(s.environment(p, w.from, w.checkpoints, w.answers),
		[...]*os.File{stdout, stderr, w.checkpoints.theirs, w.answers.theirs}, p.LeaseRemaining)
	started()

	// The guard has copies, and nothing was written.
	_ = w.checkpoints.theirs.Close()
	_ = w.answers.theirs.Close()
	return w, err
}

// variablePrefix is the prefix of all environment variables that describe a worker's partition.
const variablePrefix = "TENURE_WORKER_"

// beforeFirst is the sequence number of a checkpoint before the first event. It is not passed to workers, which start
// as if there were no checkpoint. Many would otherwise look for an event with this number.
const beforeFirst = -1

// environment returns the variables that describe a worker's partition. docs/worker-protocol.md lists them.
func (s *Supervisor) environment(p Partition, start tenure.Position, checkpoints, answers workerPipe) []string {
	var variables []string
	add := func(name, value string) { variables = append(variables, variablePrefix+name+"="+value) }
	add("GROUP", s.options.Group.String())
	add("PARTITION", p.ID())
	add("OWNER_ID", s.options.OwnerID)
	add("FENCE", strconv.FormatInt(p.FencingToken(), 10))
	if start.SequenceNumber() != beforeFirst {
		add("SEQUENCE_NUMBER", strconv.FormatInt(start.SequenceNumber(), 10))
	}

	if start.Offset() != "" {
		add("OFFSET", start.Offset())
	}

	if checkpoints.path != "" {
		add("CHECKPOINTS", checkpoints.path)
		add("ANSWERS", answers.path)
	}

	return variables
}

func (w *worker) startRelay() {
	w.running.Go(func() { w.relay.readLines(&reports{from: w.checkpoints.ours, exited: w.process.Done()}) })
	w.running.Go(func() {
		defer close(w.saved)

		w.relay.saveCheckpoints(w.partition)
	})

	w.running.Go(func() { w.relay.writeAnswers(w.answers.ours, w.process.Done()) })
}

// awaitStart waits until the worker has started or can no longer start.
func (w *worker) awaitStart() {
	select {
	case <-w.process.Started():
		w.log.Debug("worker started", zap.Stringer("position", w.from), zap.Int("pid", w.process.Pid()))
	case <-w.process.Done():
	}
}

// endUnusedAnswers closes descriptor 4 when the worker can expect no more answers. Otherwise a worker that reads them
// until EOF would never exit.
func (w *worker) endUnusedAnswers() {
	for before := 0; ; {
		// Checks are aligned across workers, because waking the process costs more than a check.
		now := guard.Now()
		select {
		case <-time.After((now + unusedInterval).Round(unusedInterval) - now):
		case <-w.process.Done():
			return
		}

		next := w.relay.nextLine()
		if next > 0 && !w.onlyAwaitsAnswers() {
			next = 0
		}

		// One check is not enough, because the worker keeps running during it.
		if next > 0 && next == before {
			w.relay.end(&w.relay.answered)
			return
		}

		before = next
	}
}

// onlyAwaitsAnswers reports whether the worker has closed descriptor 3 but not 4, or should exit but is blocked reading
// descriptor 4. For example, Node does not exit while a Readable is attached to it, nor Python while a thread reads it.
func (w *worker) onlyAwaitsAnswers() bool {
	if pipes.IsClosed(w.checkpoints.ours) {
		return !pipes.IsClosed(w.answers.ours)
	}

	if !w.finishes && !isDraining(w.partition) {
		return false
	}

	pipe, err := w.answers.ours.Stat()
	return err == nil && onlyReads(w.process.Pid(), pipe)
}

// awaitExit waits until the worker's process group has exited, and reports whether the partition was draining. It
// signals the worker when ctx is canceled, and on a drain unless w.waitedFor is set.
func (w *worker) awaitExit(ctx context.Context) (drained bool) {
	done := w.process.Done()
	draining := w.partition.Draining()
	select {
	case <-done:
	case <-ctx.Done():
	case <-draining:
		drained = ctx.Err() == nil
	}

	if drained {
		w.drain(ctx)
	}

	// SIGTERM has not been sent yet.
	if ctx.Err() != nil && (!drained || w.waitedFor) {
		w.process.Terminate()
		select {
		case <-done:
		case <-time.After(w.stopTimeout):
		}
	}

	w.process.Kill() // the processes that are left
	<-done
	return drained
}

// drain waits until the worker's process group has exited or ctx is canceled. On SIGTERM, launchers often exit before
// their programs do, so the rest of the process group gets as much time as the worker.
func (w *worker) drain(ctx context.Context) {
	if w.waitedFor {
		w.process.Drain()
		w.log.Info("waiting for the worker to finish its part")
	} else {
		w.process.Terminate()
	}

	select {
	case <-w.process.Done():
	case <-ctx.Done():
	}
}

// awaitCheckpoints returns when everything that the worker wrote to descriptor 3 has been read and no checkpoint is
// being written. The newest checkpoint may still be queued.
func (w *worker) awaitCheckpoints() {
	// A process that has left the worker's group may have it open.
	_ = w.checkpoints.ours.SetReadDeadline(time.Now())
	<-w.saved
}

// conclude stores the queued checkpoint, or passes it to the partition's release, and returns the result of
// [Supervisor.Handle].
func (w *worker) conclude(ctx context.Context, drained bool) error {
	ended := w.process.Err()
	last := w.relay.newest

	// It counts whatever the exit status is, and even during a drain.
	announced := w.relay.failure != nil
	done := w.relay.done || (w.waitedFor && ended == nil && !announced)
	if !done && !drained && !announced {
		select {
		case <-w.partition.Draining():
			drained = true
		case <-ctx.Done():
		case <-time.After(stopLag):
		}
	}

	// A service manager may send SIGTERM to the workers too. Such a worker has not used up an attempt.
	wasStopped := !w.waitedFor || w.process.Pid() == 0 || w.process.ExitCode() == exitBySIGTERM

	var result error
	switch {
	case ctx.Err() != nil:
		w.log.Warn("worker stopped", zap.NamedError("status", ended), zap.Error(context.Cause(ctx)))
		if last != nil {
			w.log.Warn("worker's last checkpoint discarded, the partition is lost", zap.Stringer("position", last))
		}

		return context.Cause(ctx)
	case done:
		w.log.Info("worker finished")
	case drained && wasStopped && !announced:
		w.log.Debug("worker drained", zap.NamedError("status", ended))
		result = ErrStopped
	default:
		if last != nil {
			if err := w.partition.Checkpoint(*last); err != nil {
				w.log.Warn("worker's last checkpoint not stored", zap.Error(err))
			}
		}

		return w.failure(ended)
	}

	if last != nil {
		if err := w.partition.Mark(*last); err != nil {
			w.log.Warn("worker's last checkpoint not stored", zap.Error(err))
		}
	}

	return result
}

// failure returns the error for a worker that exited unasked and without finishing its part.
func (w *worker) failure(ended error) error {
	switch announced := w.relay.failure; {
	case announced != nil:
		w.secrets.Reread()
		what := "the worker failed"
		if announced.text != "" {
			what += ": " + screen.Printable(w.relay.shown(announced.text))
		}

		return announced.mark(errors.New(w.stderrTail.explain(what, w.secrets)))
	case ended != nil:
		w.secrets.Reread()
		return errors.New(w.stderrTail.explain("the worker failed: "+ended.Error(), w.secrets))
	case w.finishes:
		return errUnreported
	}

	return errExited
}

// close closes the pipes and waits for the relay. The worker has exited or was not started.
func (w *worker) close() {
	w.answers.close() // ends writeAnswers, because no process reads the remaining answers
	w.running.Wait()
	w.checkpoints.close()
}

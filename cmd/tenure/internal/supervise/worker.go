package supervise

import (
	"context"
	"errors"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/pipes"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/cmd/tenure/internal/supervise/guard"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/redact"
)

const (
	// unusedInterval is how often to check whether the worker has closed descriptor 3.
	unusedInterval = 500 * time.Millisecond

	// A worker that exits up to drainDelay before its partition starts to drain still counts as drained.
	drainDelay = 300 * time.Millisecond

	exitBySIGTERM = 128 + int(syscall.SIGTERM)
)

var (
	errExited = errors.New("the worker exited with status 0 without being stopped " +
		"(use --on-exit finish and a new --group for workers that exit when their work is done)")
	errUnreported = errors.New(`the worker exited with status 0 without being stopped, and has not written ` +
		`{"done":true} to descriptor 3, as --interruptible requires`)
	errSignaled = errors.New("the worker exited with status 0, but may have stopped midway, because tenure-guard got a " +
		"signal too (signal only tenure run; under systemd, set KillMode=mixed)")
)

// worker is a worker process and the partition that it handles.
type worker struct {
	partition Partition
	from      tenure.Position // where the worker starts
	created   time.Time
	log       *zap.Logger
	secrets   *redact.Environment

	// From Options.
	stopTimeout     time.Duration
	finishes        bool // it handles a part of a job
	uninterruptible bool // and a drain does not signal it, and exit status 0 means done

	// Set by Supervisor.start.
	process     *guard.Process
	stdout      *stdoutCopier // descriptor 1
	checkpoints workerPipe    // descriptor 3
	responses   workerPipe    // descriptor 4

	relay      *relay
	stderrTail *lastLines

	// progressed is the time of the worker's start or last checkpoint, on the clock of [worker.ownTime].
	progressed atomic.Int64

	// Only for an uninterruptible worker. See [worker.watchSignals].
	watched  chan struct{} // closed after isImmune is set
	isImmune bool

	saved   chan struct{}  // closed when descriptor 3 has reached EOF and no checkpoint is in flight
	running sync.WaitGroup // the goroutines that close waits for
}

// newWorker returns a worker that has not been started. The caller must close it.
func (s *Supervisor) newWorker(p Partition) *worker {
	log := s.options.Log.WithLazy(zap.String("partition", p.ID()))

	relay := newRelay(log, s.secrets)
	relay.acceptsDone = s.options.Interruptible
	relay.acceptsFailure = s.options.Finishes

	return &worker{
		partition:       p,
		from:            p.Position(),
		created:         time.Now(),
		log:             log,
		secrets:         s.secrets,
		stopTimeout:     s.options.StopTimeout,
		finishes:        s.options.Finishes,
		uninterruptible: s.options.Finishes && !s.options.Interruptible,
		relay:           relay,
		stderrTail:      newLastLines(),
		watched:         make(chan struct{}),
		saved:           make(chan struct{}),
	}
}

// start creates a worker's pipes, and orders the guard to start it.
func (s *Supervisor) start(w *worker) (err error) {
	// The worker is about to read its secrets from their files. If one is rotated before the worker fails and prints
	// the old value, we could no longer learn what to redact.
	s.secrets.Reread()

	if w.checkpoints, err = newWorkerPipe(false); err != nil {
		return err
	}

	if w.responses, err = newWorkerPipe(true); err != nil {
		return err
	}

	output, err := s.options.Output.open(w.partition.ID(), w.stderrTail, w.log)
	if err != nil {
		return err
	}

	w.stdout = output.copier

	environment := s.environment(w.partition, w.from, w.checkpoints, w.responses)
	files := [...]*os.File{output.stdout, output.stderr, w.checkpoints.theirs, w.responses.theirs}
	w.process, err = s.guard.Start(environment, files, w.partition.LeaseRemaining)

	// The guard has copies now. If we kept ours, we would never see the worker close its ends of the pipes.
	output.closeFiles()
	_ = w.checkpoints.theirs.Close()
	_ = w.responses.theirs.Close()

	return err
}

// variablePrefix is the prefix of all environment variables that describe a worker's partition.
const variablePrefix = "TENURE_WORKER_"

// beforeFirst is the sequence number of a checkpoint before the first event. It is not passed to workers, which start
// as if there were no checkpoint. Many would otherwise look for an event with this number.
const beforeFirst = -1

// environment returns the variables that describe a worker's partition. docs/worker-protocol.md lists them.
func (s *Supervisor) environment(p Partition, start tenure.Position, checkpoints, responses workerPipe) []string {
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
		add("RESPONSES", responses.path)
	}

	return variables
}

// startRelay starts the goroutines that read descriptor 3, store its checkpoints and write descriptor 4.
func (w *worker) startRelay(ctx context.Context) {
	w.running.Go(func() { w.relay.readLines(&reports{from: w.checkpoints.ours, process: w.process}) })

	w.running.Go(func() {
		defer close(w.saved)

		w.relay.saveCheckpoints(func(at tenure.Position) error { return w.checkpoint(ctx, at) })
	})

	w.running.Go(func() { w.relay.writeResponses(w.responses.ours, w.process.Done()) })
}

// checkpoint stores a position once the lines that the worker has written before it are printed. Otherwise they would
// be lost if this process ended, because the next worker starts after them.
func (w *worker) checkpoint(ctx context.Context, at tenure.Position) error {
	if err := w.stdout.await(ctx, w.stdout.barrier()); err != nil {
		return err
	}

	if err := w.partition.Checkpoint(at); err != nil {
		return err
	}

	w.noteProgress()
	return nil
}

// ownTime reads a clock that stands still while the worker's output waits to be printed, and reports whether it does.
func (w *worker) ownTime() (now time.Duration, isWaiting bool) {
	waited, isWaiting := w.stdout.waits()
	return time.Since(w.created) - waited, isWaiting
}

func (w *worker) noteProgress() {
	now, _ := w.ownTime()
	w.progressed.Store(int64(now))
}

// activity describes the worker for the stall limit, and for the report of a slow call.
func (w *worker) activity() driver.Activity {
	progressed := time.Duration(w.progressed.Load())
	now, isWaiting := w.ownTime()
	since := time.Now().Add(progressed - now)

	if isWaiting {
		return driver.Activity{
			Since:   since,
			Purpose: "wait for the reader of standard output",
			Remedy:  slowReaderRemedy,
		}
	}

	return driver.Activity{
		Since: since,
		Remedy: "a worker that reads descriptor 4 until EOF must close descriptor 3 first; if it is busy, " +
			"write checkpoints more often, or raise --drain-timeout",
	}
}

// awaitStart waits until the worker has started or can no longer start.
func (w *worker) awaitStart() {
	select {
	case <-w.process.Started():
		w.log.Debug("worker started", positionField(w.from), zap.Int("pid", w.process.Pid()))
	case <-w.process.Done():
	}
}

// endUnusedResponses closes descriptor 4 when the worker has closed descriptor 3 and has all its responses. Otherwise a
// worker that reads them until EOF would never exit.
//
// A worker that keeps descriptor 3 open gets no EOF. Guessing from /proc that it only waits for one would work only on
// Linux, and only for the event loops that we know.
func (w *worker) endUnusedResponses() {
	// The relay's next line if the previous check found the worker waiting for EOF, and otherwise 0.
	previous := 0

	for {
		// Checks are aligned across workers, because waking the process costs more than a check.
		now := guard.Now()
		select {
		case <-time.After((now + unusedInterval).Round(unusedInterval) - now):
		case <-w.process.Done():
			return
		}

		// If a launcher has closed both descriptors, its program may still open them through /proc.
		next := 0
		if pipes.IsClosed(w.checkpoints.ours) && !pipes.IsClosed(w.responses.ours) {
			next = w.relay.nextLine()
		}

		// One check is not enough. Such a program may open descriptor 3 for each line, and wait for the response to one
		// that the relay has yet to read. So two checks must agree, with no line in between.
		if next > 0 && next == previous {
			w.relay.advance(relayResponded)
			return
		}

		previous = next
	}
}

// awaitExit waits until the worker's process group has exited, and reports whether the partition was draining. It
// signals the worker when ctx is canceled, and on a drain unless w.uninterruptible is set.
func (w *worker) awaitExit(ctx context.Context) (drained bool) {
	done := w.process.Done()

	select {
	case <-done:
	case <-ctx.Done():
	case <-w.partition.Draining():
		// If the partition is lost, both channels may be ready. That is not a drain.
		drained = ctx.Err() == nil
	}

	if drained {
		w.drain(ctx)
	}

	// The partition is lost, or the drain has timed out. A worker that has not had SIGTERM yet gets it now, with a short
	// time to react.
	hadSIGTERM := drained && !w.uninterruptible
	if ctx.Err() != nil && !hadSIGTERM {
		w.process.Terminate()
		select {
		case <-done:
		case <-time.After(w.stopTimeout):
		}
	}

	// The partition's next worker may start as soon as Handle returns, so no process of this one may be left.
	w.process.Kill()
	<-done

	return drained
}

// drain waits until the worker's process group has exited or ctx is canceled. On SIGTERM, launchers often exit before
// their programs do, so the rest of the process group gets as much time as the worker.
func (w *worker) drain(ctx context.Context) {
	if w.uninterruptible {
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
	// If a daemon has left the worker's process group and keeps descriptor 3 open, EOF never comes. The deadline wakes
	// the reader, which then reads what is left in the pipe. See [reports].
	_ = w.checkpoints.ours.SetReadDeadline(time.Now())
	<-w.saved
}

// conclude waits for the worker's output, stores the queued checkpoint or passes it to the partition's release, and
// returns the result of [Supervisor.Handle].
func (w *worker) conclude(ctx context.Context, drained bool) error {
	exitErr := w.process.Err()
	last := w.relay.newest

	// A failure that the worker has announced counts whatever the exit status is, and even during a drain.
	announced := w.relay.failure != nil

	doneByStatus := w.uninterruptible && exitErr == nil && !announced
	if doneByStatus {
		w.awaitLateSignal(ctx)
		doneByStatus = !w.wasSignaled()
	}

	done := w.relay.done || doneByStatus

	// systemd sends SIGTERM to all processes of a service simultaneously. If the worker exits before our own signal has
	// started the drain, we would count a failure. So wait a moment for the drain.
	unexplained := !done && !drained && !announced
	if unexplained {
		select {
		case <-w.partition.Draining():
			drained = true
		case <-ctx.Done():
		case <-time.After(drainDelay):
		}
	}

	stoppedByDrain := drained && !announced && w.wasInterrupted()

	// The last checkpoint, and a part that is done, stand for all that the worker has written.
	w.stdout.finish()
	printErr := w.stdout.await(ctx, everything)

	switch {
	case ctx.Err() != nil:
		w.log.Warn("worker stopped", zap.NamedError("status", exitErr), zap.Error(context.Cause(ctx)))
		if last != nil {
			w.log.Warn("worker's last checkpoint discarded, the partition is lost", positionField(*last))
		}

		return context.Cause(ctx)
	case printErr != nil:
		// The failed write stops the command. It is not the worker's failure, so it must not use up an attempt.
		w.log.Warn("worker's result discarded", zap.NamedError("status", exitErr), zap.Error(printErr))

		return ErrStopped
	case done:
		w.log.Debug("worker finished")
		w.saveLast(w.partition.Mark)

		return nil
	case stoppedByDrain:
		w.log.Debug("worker drained", zap.NamedError("status", exitErr))
		w.saveLast(w.partition.Mark)

		return ErrStopped
	default:
		// If the worker is restarted, it must find its last checkpoint stored.
		w.saveLast(w.partition.Checkpoint)

		return w.failure(exitErr)
	}
}

// wasInterrupted reports whether a drain explains why the worker has exited without finishing.
func (w *worker) wasInterrupted() bool {
	// The drain sends it SIGTERM, so any exit status will do.
	if !w.uninterruptible {
		return true
	}

	// We have sent no signal, so a failure is the worker's own and uses up an attempt. That is not so if it never started,
	// as when the drain has canceled its start, or if a service manager has signaled the workers too.
	return w.process.Pid() == 0 || w.process.ExitCode() == exitBySIGTERM || w.wasSignaled()
}

// saveLast passes the checkpoint that is still queued, if there is one, to save.
func (w *worker) saveLast(save func(tenure.Position) error) {
	if w.relay.newest == nil {
		return
	}

	if err := save(*w.relay.newest); err != nil {
		w.log.Warn("worker's last checkpoint not stored", zap.Error(err))
	}
}

// failure returns the error for a worker that exited unasked and without finishing its part.
func (w *worker) failure(exitErr error) error {
	switch announced := w.relay.failure; {
	case announced != nil:
		w.secrets.Reread()
		what := "the worker failed"
		if announced.text != "" {
			what += ": " + screen.Printable(w.relay.shown(announced.text))
		}

		return announced.classify(errors.New(w.stderrTail.explain(what, w.secrets)))
	case exitErr != nil:
		w.secrets.Reread()
		return errors.New(w.stderrTail.explain("the worker failed: "+exitErr.Error(), w.secrets))
	case w.uninterruptible:
		return tenure.Transient(errSignaled)
	case w.finishes:
		return errUnreported
	}

	return errExited
}

// close closes the pipes and waits for the relay. The worker has exited or was not started.
func (w *worker) close() {
	// If the worker has left its responses unread, writeResponses may be blocked on the full pipe. Closing it ends that.
	w.responses.close()
	w.running.Wait()
	w.checkpoints.close()
}

// positionField returns a log field in the syntax of --to, so that an operator can set a checkpoint that was not
// stored.
func positionField(at tenure.Position) zap.Field {
	return zap.String("position", inspect.FormatPosition(at))
}

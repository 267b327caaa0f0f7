package supervise

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/limits"
	"github.com/tenure-go/tenure/internal/redact"
)

const (
	// maxLine is the maximum size of a line on descriptor 3, including its newline. The store accepts much larger
	// checkpoints.
	maxLine = 32 << 10

	// maxRuns bounds the memory for unread answers. Consecutive equal outcomes share a run, so a million durable
	// checkpoints need only one.
	maxRuns = 1024

	// answersPerWrite is the maximum number of answers in one write to descriptor 4.
	answersPerWrite = 256
)

var (
	errUnexpectedDone    = errors.New("done is only for workers of tenure run --on-exit finish --interruptible")
	errUnexpectedFailure = errors.New("failed is only for workers of tenure run --on-exit finish")
)

// outcome is the state of a line from descriptor 3. All but queued and writing are final, and appear by name on
// descriptor 4.
type outcome string

const (
	queued   outcome = ""         // the checkpoint is not being written yet
	writing  outcome = "writing"  // this checkpoint or a later one is being written
	durable  outcome = "durable"  // this checkpoint or a later one of the same worker is stored
	rejected outcome = "rejected" // the checkpoint is not stored and never will be
	unknown  outcome = "unknown"  // the checkpoint may be stored, now or later
	accepted outcome = "accepted" // the line only reports how the worker ends, which is stored when it has exited
	invalid  outcome = "invalid"  // the line is not a checkpoint
)

// outcomeOf maps the result of a checkpoint write to an outcome and a single-line reason.
func outcomeOf(err error) (outcome, string) {
	result := unknown
	switch {
	case err == nil:
		return durable, ""
	case errors.Is(err, tenure.ErrOutcomeUnknown): // takes precedence over the errors below
	case errors.Is(err, tenure.ErrInvalidArgument):
		result = invalid
	case errors.Is(err, tenure.ErrOwnershipLost), errors.Is(err, tenure.ErrCheckpointConflict),
		errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		result = rejected
	}

	return result, strings.ReplaceAll(err.Error(), "\n", "; ")
}

// lineBatch is a number of consecutive lines with the same outcome.
type lineBatch struct {
	outcome outcome
	reason  string
	lines   int
}

func (r *lineBatch) isFinal() bool { return r.outcome != queued && r.outcome != writing }

// relay stores the checkpoints that a worker writes to descriptor 3, and answers them on descriptor 4. readLines,
// saveCheckpoints and writeAnswers each run in a goroutine, so a worker that does not read its answers delays nothing.
type relay struct {
	log     *zap.Logger
	secrets *redact.Environment

	acceptsDone    bool // the worker reports completion, see Options.Interruptible
	acceptsFailure bool // the worker handles a part of a job

	mu        sync.Mutex
	changed   *sync.Cond
	runs      []lineBatch      // the lines without an answer, in order
	firstLine int              // the number of the first of these lines, counted from 1
	newest    *tenure.Position // the last queued checkpoint; storing it also answers the earlier ones
	done      bool             // the worker has reported completion
	failure   *failure         // the latest failure that the worker has announced
	ended     bool             // descriptor 3 has reached EOF
	answered  bool             // the worker has closed descriptor 3, and all its lines are answered
}

func newRelay(log *zap.Logger, secrets *redact.Environment) *relay {
	r := &relay{log: log, secrets: secrets, firstLine: 1}
	r.changed = sync.NewCond(&r.mu)
	return r
}

// readLines reads checkpoints from descriptor 3 until EOF.
func (r *relay) readLines(from io.Reader) {
	reader := bufio.NewReader(from)
	for {
		line, err := limits.ReadLine(reader, maxLine)
		if err != nil && !errors.Is(err, limits.ErrLineTooLong) {
			if errors.Is(err, os.ErrDeadlineExceeded) {
				r.log.Warn("closed descriptor 3, which a process outside the worker's process group had open")
			}

			if len(line) > 0 {
				r.log.Warn("ignored worker's last line on descriptor 3, which has no newline",
					zap.String("line", r.shown(string(line))))
				r.noteInvalid(line)
			}

			r.end(&r.ended)
			return
		}

		var parsed report
		if err == nil {
			parsed, err = parseReport(bytes.TrimSuffix(line, []byte("\n")))
		}

		if parsed.done && !r.acceptsDone {
			err = errUnexpectedDone
		}

		if parsed.failure != nil && !r.acceptsFailure {
			err = errUnexpectedFailure
		}

		if err != nil {
			r.log.Warn("worker wrote an invalid checkpoint to descriptor 3",
				zap.String("line", r.shown(string(line))), zap.String("error", r.shown(err.Error())))
			r.noteInvalid(line)
		}

		r.addLine(parsed, err)
	}
}

// noteInvalid counts a line that is rejected or ignored as an ordinary failure, if it is about one. Otherwise a stray
// quote, a long stack trace or a missing newline would make a worker that exits with status 0 count as done.
func (r *relay) noteInvalid(line []byte) {
	if !r.acceptsFailure || !mentionsFailure(line) {
		return
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	r.done = false
	r.failure = &failure{text: "it has reported a failure in an invalid line"}
}

// shown redacts and truncates a worker's text for logging. The worker may have written its own log to descriptor 3.
func (r *relay) shown(text string) string {
	const enough = 2000 // more than limits.Truncate keeps
	return limits.Truncate(r.secrets.Hide(text[:min(len(text), enough)]))
}

// addLine adds a report, or an invalid line with its error. At maxRuns runs, it drops the oldest answers, first waiting
// for their outcome if necessary. That happens only if a worker mixes checkpoints with other lines.
func (r *relay) addLine(line report, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for len(r.runs) >= maxRuns {
		if !r.runs[0].isFinal() {
			r.changed.Wait()
			continue
		}

		r.firstLine += r.runs[0].lines
		r.runs = r.runs[1:]
	}

	next := lineBatch{lines: 1}
	switch {
	case err != nil:
		next.outcome, next.reason = invalid, err.Error()
	case line.at.IsZero():
		next.outcome = accepted
	default:
		r.newest = &line.at
	}

	// The last statement about the worker's end counts.
	if err == nil && (line.done || line.failure != nil) {
		r.done = line.done
		r.failure = line.failure
	}

	r.appendRun(next)
	r.changed.Broadcast()
}

// appendRun adds a run, or extends the last one if it has the same outcome.
func (r *relay) appendRun(next lineBatch) {
	if n := len(r.runs); n > 0 && r.runs[n-1].outcome == next.outcome && r.runs[n-1].reason == next.reason {
		r.runs[n-1].lines += next.lines
		return
	}

	r.runs = append(r.runs, next)
}

// end sets ended or answered.
func (r *relay) end(what *bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	*what = true
	r.changed.Broadcast()
}

// saveCheckpoints keeps storing the newest checkpoint until descriptor 3 reaches EOF. A checkpoint that is still queued
// then stays in r.newest, to be stored together with the partition's release.
func (r *relay) saveCheckpoints(p Partition) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for {
		for r.newest == nil && !r.ended {
			r.changed.Wait()
		}

		if r.ended {
			return
		}

		next := r.newest
		r.newest = nil
		r.setOutcome(queued, writing, "")
		r.mu.Unlock()
		result, reason := outcomeOf(p.Checkpoint(*next))
		if result != durable {
			r.log.Warn("worker's checkpoint not stored", zap.Stringer("position", next),
				zap.String("outcome", string(result)), zap.String("reason", reason))
		}

		r.mu.Lock()
		r.setOutcome(writing, result, reason)
	}
}

// setOutcome changes the outcome of all lines that have the outcome from. r.mu must be held.
func (r *relay) setOutcome(from, to outcome, reason string) {
	all := r.runs
	r.runs = r.runs[:0]
	for _, lines := range all {
		if lines.outcome == from {
			lines.outcome = to
			lines.reason = reason
		}

		r.appendRun(lines)
	}

	r.changed.Broadcast()
}

// nextLine returns the number of the next line if all earlier ones have been answered, and otherwise 0.
func (r *relay) nextLine() int {
	r.mu.Lock()
	defer r.mu.Unlock()

	if len(r.runs) > 0 {
		return 0
	}

	return r.firstLine
}

// writeAnswers writes answers, and closes to once there will be no more: when answered is set, descriptor 3 has reached
// EOF, or all of the worker's processes have exited.
func (r *relay) writeAnswers(to io.WriteCloser, exited <-chan struct{}) {
	defer to.Close() //nolint:errcheck // The worker need not read its answers.

	for text := r.nextAnswers(); len(text) > 0; {
		n, err := to.Write(text)
		if text = text[n:]; len(text) == 0 {
			text = r.nextAnswers()
			continue
		}

		if !errors.Is(err, syscall.EPIPE) {
			return
		}

		// A launcher's child may open the descriptor later.
		select {
		case <-time.After(reopenInterval):
		case <-exited:
			return
		}
	}
}

// nextAnswers waits for final outcomes and returns up to answersPerWrite answers. It returns nil when there will be no
// more.
func (r *relay) nextAnswers() (text []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for !r.ended && !r.answered && (len(r.runs) == 0 || !r.runs[0].isFinal()) {
		r.changed.Wait()
	}

	for left := answersPerWrite; left > 0 && !r.ended && len(r.runs) > 0 && r.runs[0].isFinal(); left-- {
		next := &r.runs[0]
		text = fmt.Appendf(text, "%s %d", next.outcome, r.firstLine)
		if next.reason != "" {
			text = append(append(text, ' '), next.reason...)
		}

		text = append(text, '\n')
		r.firstLine++
		if next.lines--; next.lines == 0 {
			r.runs = r.runs[1:]
		}
	}

	return text
}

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
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/redact"
)

const (
	// maxLine is the maximum size of a line on descriptor 3, including its newline. The store accepts much larger
	// checkpoints.
	maxLine = 32 << 10

	// maxBatches bounds the memory for unread responses. Consecutive equal outcomes share a batch, so a million
	// durable checkpoints need only one.
	maxBatches = 1024

	// responsesPerWrite is the maximum number of responses in one write to descriptor 4.
	responsesPerWrite = 256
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
	case errors.Is(err, tenure.ErrOutcomeUnknown):
		// If a write is canceled after it was sent, its error also matches a case below. But etcd may still apply it,
		// so the worker must not hear "rejected".
	case errors.Is(err, tenure.ErrInvalidArgument):
		result = invalid
	case errors.Is(err, tenure.ErrOwnershipLost), errors.Is(err, tenure.ErrCheckpointConflict),
		errors.Is(err, errNotPrinted), errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		result = rejected
	}

	// The error can name another owner, and some languages also end a line at other characters than a newline.
	return result, screen.Printable(strings.ReplaceAll(err.Error(), "\n", "; "))
}

// lineBatch is a number of consecutive lines with the same outcome.
type lineBatch struct {
	outcome outcome
	reason  string
	lines   int
}

func (b *lineBatch) isFinal() bool { return b.outcome != queued && b.outcome != writing }

// relayState tells which of a relay's descriptors are still in use. It only moves forward, see [relay.advance].
type relayState int

const (
	relayOpen relayState = iota

	// relayResponded means that the worker waits for EOF on descriptor 4, which is closed as soon as no response is ready.
	// Descriptor 3 is still read.
	relayResponded

	// relayEnded means that descriptor 3 has reached EOF, because the worker's processes have exited.
	relayEnded
)

// relay stores the checkpoints that a worker writes to descriptor 3, and responds to them on descriptor 4. readLines,
// saveCheckpoints and writeResponses each run in a goroutine, so a worker that does not read its responses delays
// nothing.
type relay struct {
	log     *zap.Logger
	secrets *redact.Environment

	acceptsDone    bool // the worker reports completion, see Options.Interruptible
	acceptsFailure bool // the worker handles a part of a job

	mu      sync.Mutex
	changed *sync.Cond
	state   relayState

	// The lines whose responses are yet to be written.
	batches   []lineBatch // in order
	firstLine int         // the number of the first of these lines, counted from 1

	// What the worker has reported. Once saveCheckpoints has returned, these no longer change and need no lock.
	newest  *tenure.Position // the last queued checkpoint; storing it also responds to the earlier ones
	done    bool             // the worker has reported completion
	failure *failure         // the latest failure that the worker has announced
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
			r.endLines(line, err)
			return
		}

		var parsed report
		if err == nil {
			parsed, err = r.parse(line)
		}

		if err != nil {
			r.log.Warn("worker wrote an invalid checkpoint to descriptor 3",
				zap.String("line", r.shown(string(line))), zap.String("error", r.shown(err.Error())))
			r.noteInvalid(line)
		}

		r.addLine(parsed, err)
	}
}

// parse parses a line, and rejects what this kind of worker may not report.
func (r *relay) parse(line []byte) (report, error) {
	parsed, err := parseReport(bytes.TrimSuffix(line, []byte("\n")))
	switch {
	case err != nil:
		return report{}, err
	case parsed.done && !r.acceptsDone:
		return report{}, errUnexpectedDone
	case parsed.failure != nil && !r.acceptsFailure:
		return report{}, errUnexpectedFailure
	}

	return parsed, nil
}

// endLines handles the error that has ended descriptor 3. rest is what came after the last newline.
func (r *relay) endLines(rest []byte, err error) {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		r.log.Warn("closed descriptor 3, which a process outside the worker's process group had open")
	}

	// The worker may have been killed in the middle of the line.
	if len(rest) > 0 {
		r.log.Warn("ignored worker's last line on descriptor 3, which has no newline",
			zap.String("line", r.shown(string(rest))))
		r.noteInvalid(rest)
	}

	r.advance(relayEnded)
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

// addLine adds a report, or an invalid line with its error.
func (r *relay) addLine(line report, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	// If a worker never reads its responses and their outcomes keep changing, for example because it mixes checkpoints
	// with other lines, the batches would pile up. So drop the oldest, first waiting for its outcome if necessary.
	for len(r.batches) >= maxBatches {
		if !r.batches[0].isFinal() {
			r.changed.Wait()
			continue
		}

		r.firstLine += r.batches[0].lines
		r.batches = r.batches[1:]
	}

	next := lineBatch{outcome: queued, lines: 1}
	switch {
	case err != nil:
		next.outcome = invalid
		next.reason = err.Error()
	case line.at.IsZero():
		next.outcome = accepted
	default:
		r.newest = &line.at
	}

	// The last statement about the worker's end counts.
	statesEnd := line.done || line.failure != nil
	if err == nil && statesEnd {
		r.done = line.done
		r.failure = line.failure
	}

	r.appendBatch(next)
	r.changed.Broadcast()
}

// appendBatch adds a batch, or extends the last one if it has the same outcome. r.mu must be held.
func (r *relay) appendBatch(next lineBatch) {
	if len(r.batches) > 0 {
		last := &r.batches[len(r.batches)-1]
		if last.outcome == next.outcome && last.reason == next.reason {
			last.lines += next.lines
			return
		}
	}

	r.batches = append(r.batches, next)
}

// advance moves the relay to a state, unless it is already past it.
func (r *relay) advance(to relayState) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.state = max(r.state, to)
	r.changed.Broadcast()
}

// saveCheckpoints keeps storing the newest checkpoint until descriptor 3 reaches EOF. A checkpoint that is still queued
// then stays in r.newest, to be stored together with the partition's release.
func (r *relay) saveCheckpoints(save func(tenure.Position) error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for {
		for r.newest == nil && r.state != relayEnded {
			r.changed.Wait()
		}

		if r.state == relayEnded {
			return
		}

		// The newest checkpoint supersedes all that are queued, so one write decides all their lines.
		next := r.newest
		r.newest = nil
		r.setOutcome(queued, writing, "")

		// Lines that arrive during the write stay queued for the next one.
		r.mu.Unlock()
		result, reason := outcomeOf(save(*next))
		if result != durable {
			r.log.Warn("worker's checkpoint not stored", positionField(*next),
				zap.String("outcome", string(result)), zap.String("reason", reason))
		}

		r.mu.Lock()
		r.setOutcome(writing, result, reason)
	}
}

// setOutcome changes the outcome of all lines that have the outcome from. r.mu must be held.
func (r *relay) setOutcome(from, to outcome, reason string) {
	// Rebuild the slice in place, which merges neighbors that now have the same outcome.
	all := r.batches
	r.batches = r.batches[:0]
	for _, batch := range all {
		if batch.outcome == from {
			batch.outcome = to
			batch.reason = reason
		}

		r.appendBatch(batch)
	}

	r.changed.Broadcast()
}

// nextLine returns the number of the next line if all earlier ones have been answered, and otherwise 0.
func (r *relay) nextLine() int {
	r.mu.Lock()
	defer r.mu.Unlock()

	if len(r.batches) > 0 {
		return 0
	}

	return r.firstLine
}

// writeResponses writes responses, and closes to once there will be no more: when the relay is no longer open, or all
// of the worker's processes have exited.
func (r *relay) writeResponses(to io.WriteCloser, exited <-chan struct{}) {
	defer to.Close() //nolint:errcheck // The worker need not read its responses.

	text := r.nextResponses()
	for len(text) > 0 {
		n, err := to.Write(text)
		text = text[n:]
		if len(text) == 0 {
			text = r.nextResponses()
			continue
		}

		if !errors.Is(err, syscall.EPIPE) {
			return
		}

		// No process has descriptor 4 open. If a launcher has closed it, its program may still open it through /proc,
		// and would then wait for these responses. So keep them, and try again.
		select {
		case <-time.After(reopenInterval):
		case <-exited:
			return
		}
	}
}

// nextResponses waits for final outcomes and returns up to responsesPerWrite responses. It returns nil when there will
// be no more.
func (r *relay) nextResponses() (text []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for r.state == relayOpen && !r.hasResponse() {
		r.changed.Wait()
	}

	if r.state == relayEnded {
		return nil
	}

	for range responsesPerWrite {
		if !r.hasResponse() {
			break
		}

		next := &r.batches[0]
		text = fmt.Appendf(text, "%s %d", next.outcome, r.firstLine)
		if next.reason != "" {
			text = fmt.Appendf(text, " %s", next.reason)
		}

		text = append(text, '\n')

		r.firstLine++
		next.lines--
		if next.lines == 0 {
			r.batches = r.batches[1:]
		}
	}

	return text
}

// hasResponse reports whether the oldest unanswered line has its final outcome. r.mu must be held.
func (r *relay) hasResponse() bool { return len(r.batches) > 0 && r.batches[0].isFinal() }

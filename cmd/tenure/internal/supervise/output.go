package supervise

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"github.com/charmbracelet/x/ansi"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/cmd/tenure/internal/filesync"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/redact"
	"github.com/tenure-go/tenure/internal/timelimit"
)

// lastLines keeps the tail of a worker's standard error, which often explains a failure.
type lastLines struct {
	read chan struct{} // closed at EOF

	mu    sync.Mutex
	lines []string
	key   keyState
}

func newLastLines() *lastLines { return &lastLines{read: make(chan struct{})} }

const (
	// lastWidth is the width at which these lines are truncated.
	lastWidth = 150

	// A worker's error includes its last three lines. The actual error message may be further up, above a stack trace.
	lastShown    = 3
	lastSearched = 30
)

// errorLine matches an error message, such as "ValueError: no such order", "panic: no such order" or "Exception in
// thread "main" java.io.IOException: no such order". It skips stack frames, which are indented.
var errorLine = regexp.MustCompile(`^(?:\S.*)?(?i:error|exception|panic|fatal)`)

// These find the lines of a private key in PEM, whatever a program has put around each: quotation marks, or the prefix
// of its log. All of its data but the last line is wrapped at about 64 characters.
var (
	keyHeader   = regexp.MustCompile(`-----BEGIN [A-Z ]*PRIVATE KEY-----|Proc-Type: 4,ENCRYPTED`)
	fullKeyLine = regexp.MustCompile(`[A-Za-z0-9+/]{40}|^\s*[A-Za-z0-9+/=]+$`)
)

// keyState is where a worker's output is in relation to a private key.
type keyState int

const (
	outsideKey keyState = iota
	afterKeyHeader
	afterCipher // of an encrypted key, which a blank line follows
	withinKey
)

// isOfKey reports whether the next line is part of a private key's data. The caller holds l.mu.
func (l *lastLines) isOfKey(line string) bool {
	hasFooter := strings.Contains(line, "-----END ")
	before := l.key
	l.key = outsideKey

	switch {
	case keyHeader.MatchString(line):
		if !hasFooter {
			l.key = afterKeyHeader
		}

		return false
	case before == afterKeyHeader && strings.Contains(line, "DEK-Info: "):
		l.key = afterCipher
		return false
	case before != outsideKey && !hasFooter && fullKeyLine.MatchString(line):
		l.key = withinKey
		return true
	case before == afterCipher:
		l.key = afterKeyHeader
		return false
	default:
		// The last line may be shorter.
		return before == withinKey && !hasFooter
	}
}

func (l *lastLines) add(line []byte) {
	// Keep more than is shown, because explain has to recognize a secret that reaches beyond lastWidth.
	line = line[:min(len(line), 10*lastWidth)]

	text := strings.TrimRight(ansi.Strip(string(line)), " \t\r\n")
	if text == "" {
		return
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	// A private key can have more lines than are kept. Without its header, explain would not recognize the rest.
	if l.isOfKey(text) {
		return
	}

	l.lines = append(l.lines, text)
	if len(l.lines) > lastSearched {
		l.lines = slices.Delete(l.lines, 0, 1)
	}
}

// explain returns the worker's exit reason followed by its error message and, if it wrote more than one line, its last
// lines. Secrets are redacted. The worker must have exited.
func (l *lastLines) explain(ended string, secrets *redact.Environment) string {
	// The last lines may still be in the pipe. EOF never comes if a daemon of the worker keeps standard error open.
	select {
	case <-l.read:
	case <-time.After(closeTimeout):
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	if len(l.lines) == 0 {
		return ended
	}

	// Redact before truncating, because a secret can span lines.
	lines := strings.Split(secrets.Hide(strings.Join(l.lines, "\n")), "\n")

	// The cause is the last line that looks like an error message, or else the last line.
	cause := lines[len(lines)-1]
	for _, line := range lines {
		if errorLine.MatchString(line) {
			cause = line
		}
	}

	shown := lines[max(0, len(lines)-lastShown):]
	if len(lines) == 1 {
		shown = nil
	}

	all := []string{ended + ": " + displayLine(cause)}
	for _, line := range shown {
		all = append(all, displayLine(line))
	}

	return strings.Join(all, "\n")
}

func displayLine(line string) string {
	return screen.Cut(screen.Printable(strings.TrimSpace(line)), lastWidth)
}

const (
	// maxLineSize is the size above which a line is split. Each piece becomes a separate line, except in a [NewRawOutput]
	// when no other worker writes in between.
	maxLineSize = 1 << 20

	// stderrTimeout is how long a line of standard error may wait to be printed. After that, lines are dropped, because a
	// full pipe must not block the worker.
	stderrTimeout = time.Second

	// closeTimeout bounds Close, and the end of Flush. It is reached only if the output's reader is stuck, or if a process
	// that has left its worker's process group still holds the output open.
	closeTimeout = time.Second
)

// Output prints the standard output and standard error of workers line by line, so that lines from different workers do
// not interleave.
type Output struct {
	stdout *sink
	stderr *sink
	file   *filesync.Writer // what stdout writes to

	// formatFor returns the function that formats a partition's lines. A line may end with a newline.
	formatFor func(partition string) func(line []byte) []byte

	// workers counts the calls of open, which gives each worker a number for the sinks.
	workers atomic.Int64

	// unprinted counts the workers that are running, or whose standard output is not printed yet.
	unprinted sync.WaitGroup

	copying sync.WaitGroup
	closing context.Context //nolint:containedctx // Close cancels it to stop the copying.
	cancel  context.CancelFunc
}

// NewPrefixedOutput returns an output that prefixes each line with its partition ID. With color, the prefixes are
// colored by partition. When a write to stdout or stderr fails, the output calls failed with the error and drops all
// further lines for that writer.
func NewPrefixedOutput(
	stdout, stderr io.Writer, partitions []string, color bool, failed func(error),
) *Output {
	o := NewJSONOutput(stdout, stderr, failed)
	o.formatFor = func(partition string) func([]byte) []byte {
		begin := []byte(prefix(partition, partitions, color))
		return func(line []byte) []byte {
			return slices.Concat(begin, bytes.TrimSuffix(line, []byte("\n")), []byte("\n"))
		}
	}

	return o
}

// NewJSONOutput returns an output that prints each line as a JSON object, for log collectors. If the line is a JSON
// object, a field "partition" is added unless it has one. Any other line becomes the field "msg" of a new object. See
// [NewPrefixedOutput] for failed.
func NewJSONOutput(stdout, stderr io.Writer, failed func(error)) *Output {
	closing, cancel := context.WithCancel(context.Background())
	o := &Output{
		stdout:    &sink{failed: failed},
		stderr:    &sink{w: stderr, failed: failed},
		formatFor: jsonFor,
		closing:   closing,
		cancel:    cancel,
	}

	o.file = filesync.NewWriter(stdout, o.stdout.fail)
	o.stdout.w = o.file
	return o
}

// NewRawOutput returns an output that prints each line unchanged. See [NewPrefixedOutput] for failed.
func NewRawOutput(stdout, stderr io.Writer, failed func(error)) *Output {
	o := NewJSONOutput(stdout, stderr, failed)
	o.formatFor = func(string) func([]byte) []byte { return bytes.Clone }
	return o
}

// workerOutput is a worker's descriptors 1 and 2.
type workerOutput struct {
	stdout, stderr *os.File
	copier         *stdoutCopier
}

// closeFiles closes our copies of the descriptors. Call it once the guard has its own, or has failed to start.
func (w workerOutput) closeFiles() {
	// We have written nothing.
	_ = w.stdout.Close()
	_ = w.stderr.Close()
}

// open returns a worker's descriptors 1 and 2. tail receives the last lines of standard error.
func (o *Output) open(partition string, tail *lastLines, log *zap.Logger) (workerOutput, error) {
	format := o.formatFor(partition)
	worker := o.workers.Add(1)

	// Standard error is a log. If its reader hangs, the pipe would fill up and block the worker, so lines are dropped.
	// The sink reports a write that fails.
	printing := timelimit.NewCalls(stderrTimeout, func(dropped int) {
		_ = o.stderr.write(worker, format(fmt.Appendf(nil,
			"tenure: %d lines are missing, because nobody read standard error\n", dropped)))
	})

	stderr, stderrWriter, err := os.Pipe()
	if err != nil {
		return workerOutput{}, fmt.Errorf("make a pipe: %w", err)
	}

	o.startCopying(stderr, func() {
		defer close(tail.read)

		copyLines(stderr, func(line []byte) {
			tail.add(line)
			text := format(line)
			printing.Do(func() { _ = o.stderr.write(worker, text) })
		})
	})

	// Standard output may be the worker's product, so it is never dropped: a slow reader slows the worker down.
	stdout, stdoutWriter, err := os.Pipe()
	if err != nil {
		return workerOutput{}, errors.Join(fmt.Errorf("make a pipe: %w", err), stderrWriter.Close())
	}

	copier := &stdoutCopier{
		from:     stdout,
		write:    func(line []byte) error { return o.stdout.write(worker, format(line)) },
		sync:     o.file.Sync,
		log:      log,
		advanced: make(chan struct{}, 1),
		end:      everything,
	}

	o.unprinted.Add(1)
	o.startCopying(stdout, func() { copier.run(o.unprinted.Done) })

	return workerOutput{stdout: stdoutWriter, stderr: stderrWriter, copier: copier}, nil
}

// prefix returns a partition's ID, padded to the longest ID and followed by a bar.
func prefix(partition string, all []string, color bool) string {
	// ANSI's red, green, yellow, blue, magenta and cyan.
	const (
		firstColor = 31
		colors     = 6
	)

	width := 0
	for _, other := range all {
		width = max(width, utf8.RuneCountInString(other))
	}

	prefix := fmt.Sprintf("%-*s | ", width, screen.Printable(partition))
	if color {
		prefix = fmt.Sprintf("\x1b[%dm%s\x1b[0m", firstColor+max(slices.Index(all, partition), 0)%colors, prefix)
	}

	return prefix
}

// startCopying runs a function that reads a pipe. It closes the pipe when that returns, or when the output is closed.
func (o *Output) startCopying(pipe *os.File, copyAll func()) {
	closePipe := func() { _ = pipe.Close() } // It was only read.

	o.copying.Go(func() {
		defer closePipe()
		defer context.AfterFunc(o.closing, closePipe)()

		copyAll()
	})
}

// copyLines calls write for each line, and for each part of a line that is longer than maxLineSize.
func copyLines(from io.Reader, write func(line []byte)) {
	reader := bufio.NewReader(from)
	var line []byte

	for {
		part, err := reader.ReadSlice('\n')
		line = append(line, part...)

		lineContinues := errors.Is(err, bufio.ErrBufferFull)
		if lineContinues && len(line)+reader.Size() <= maxLineSize {
			continue
		}

		if len(line) > 0 {
			write(line)
		}

		if err != nil && !lineContinues {
			return
		}

		// Reuse the buffer, unless a long line has grown it. Thousands of workers could each keep a megabyte.
		line = line[:0]
		if cap(line) > 2*reader.Size() {
			line = nil
		}
	}
}

// jsonFor returns a function that formats a worker's line as a JSON object with a partition field.
func jsonFor(partition string) func(line []byte) []byte {
	name, _ := json.Marshal(partition) //nolint:errchkjson // Every string can be encoded.

	// JSON itself leaves C1 and bidirectional controls as they are. Writing to a buffer does not fail.
	opening := bytes.NewBufferString(`{"partition":`)
	_, _ = screen.Escaping(opening).Write(name)

	return func(line []byte) []byte { return jsonLine(opening.Bytes(), line) }
}

// jsonLine formats a line as a JSON object. opening is the start of such an object, up to the partition's name.
func jsonLine(opening, line []byte) []byte {
	line = bytes.TrimSpace(line)

	var object map[string]json.RawMessage
	isObject := bytes.HasPrefix(line, []byte("{")) && json.Unmarshal(line, &object) == nil
	_, hasPartition := object["partition"]

	switch {
	case !isObject:
		text, _ := json.Marshal(string(line)) //nolint:errchkjson // Every string can be encoded.
		return slices.Concat(opening, []byte(`,"msg":`), text, []byte("}\n"))
	case hasPartition:
		return slices.Concat(line, []byte("\n"))
	case len(object) == 0:
		return slices.Concat(opening, []byte("}\n"))
	default:
		return slices.Concat(opening, []byte(","), line[1:], []byte("\n"))
	}
}

// errUnread means that [Output.Flush] has stopped waiting for the reader of standard output.
var errUnread = errors.New("standard output was not read in time")

// Flush waits until the standard output of all workers is printed, and returns an error if any of it is not. They
// must have exited. [Supervisor.Handle] has waited for most, but not for those that stalled or lost their partitions.
func (o *Output) Flush(ctx context.Context) error {
	printed := whenDone(&o.unprinted)
	select {
	case <-printed:
	case <-ctx.Done():
	}

	// If the drain timeout has just killed a worker, even a fast reader may not have its last lines yet.
	select {
	case <-printed:
		return o.stdout.failure()
	case <-time.After(closeTimeout):
		return errUnread
	}
}

// Close waits up to a second for what [Output.Flush] does not cover: standard error, and the output of daemons. Later
// output is lost.
func (o *Output) Close() {
	select {
	case <-whenDone(&o.copying):
	case <-time.After(closeTimeout):
	}

	o.cancel()
}

// whenDone returns a channel that is closed when a group is done.
func whenDone(group *sync.WaitGroup) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)

		group.Wait()
	}()

	return done
}

// sink is a writer that all workers share.
type sink struct {
	broken atomic.Pointer[error] // the first write or sync that has failed

	mu      sync.Mutex // held during a write, which can block forever
	w       io.Writer
	failed  func(error)
	midLine int64 // the worker whose last line is unterminated, or 0
}

// failure returns the error of the write that has failed, or nil.
func (s *sink) failure() error {
	if err := s.broken.Load(); err != nil {
		return *err
	}

	return nil
}

// write writes a worker's line, unless an earlier write has failed: then it returns that error. It first terminates
// another worker's incomplete line.
func (s *sink) write(worker int64, line []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if err := s.failure(); err != nil {
		return err
	}

	if s.midLine != 0 && s.midLine != worker {
		line = slices.Concat([]byte("\n"), line)
	}

	s.midLine = worker
	if bytes.HasSuffix(line, []byte("\n")) {
		s.midLine = 0
	}

	if _, err := s.w.Write(line); err != nil {
		s.fail(err)
	}

	return s.failure()
}

// fail records the first failure of a write or a sync.
func (s *sink) fail(err error) {
	if s.broken.CompareAndSwap(nil, &err) {
		s.failed(err)
	}
}

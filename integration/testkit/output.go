package testkit

import (
	"bytes"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// Output collects what a program prints. It can be read while the program writes to it. The zero value is empty.
type Output struct {
	mu   sync.Mutex
	text bytes.Buffer

	hasEnded atomic.Bool
}

// Write implements [io.Writer].
func (o *Output) Write(text []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()

	return o.text.Write(text)
}

// ReadFrom implements [io.ReaderFrom]. If o is the Stdout or Stderr of a command, package exec calls it with the pipe.
func (o *Output) ReadFrom(pipe io.Reader) (int64, error) {
	defer o.hasEnded.Store(true)

	// The wrapper hides this method, which Copy would call again.
	return io.Copy(struct{ io.Writer }{o}, pipe)
}

// String returns the output so far.
func (o *Output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()

	return o.text.String()
}

// HasEnded reports whether a command and all of its children have closed the output, usually by exiting.
func (o *Output) HasEnded() bool { return o.hasEnded.Load() }

// Await waits until the output contains a text at least the given number of times. It fails the test as soon as the
// output ends without that, or after the timeout.
func (o *Output) Await(tb testing.TB, text string, times int, timeout time.Duration) {
	tb.Helper()

	poll := time.Tick(10 * time.Millisecond)
	deadline := time.After(timeout)
	for {
		// In the other order, the command could print the text and exit between these two lines.
		hasEnded := o.HasEnded()
		found := strings.Count(o.String(), text)

		switch {
		case found >= times:
			return
		case hasEnded:
			tb.Fatalf("the command has exited, and printed %q %d times, want %d:\n%s", text, found, times, o)
		}

		select {
		case <-poll:
		case <-deadline:
			tb.Fatalf("after %v, the command has printed %q %d times, want %d:\n%s", timeout, text, found, times, o)
		}
	}
}

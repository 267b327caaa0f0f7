package supervise

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/tenure-go/tenure/cmd/tenure/internal/pipes"
)

const (
	// logWaitAfter is how long a wait for standard output lasts before it is logged.
	logWaitAfter = 2 * time.Second

	// slowReaderRemedy is the advice in the log for such a wait.
	slowReaderRemedy = "read the standard output of tenure run faster, or redirect it to a file"

	// everything is a count of bytes that no worker reaches.
	everything = math.MaxInt64
)

// errNotPrinted means that lines of a worker are missing from standard output, at least for now.
var errNotPrinted = errors.New("the worker's standard output is not printed")

// stdoutCopier prints a worker's standard output, and lets its checkpoints wait for that.
//
// Descriptors 1 and 3 are separate pipes, so a checkpoint can overtake the lines that it covers. But by the time that
// we read it, each of their bytes is either in the first pipe, or has been read from it. The sum of both counts is
// therefore a barrier: once the copier has handled that many bytes, the lines are printed. The barrier does not move,
// so a worker that keeps writing cannot delay its checkpoint forever.
//
// There is a barrier for each checkpoint that is stored. One for each line on descriptor 3 would need a queue.
type stdoutCopier struct {
	from  *os.File                        // our end of the worker's descriptor 1
	write func(line []byte) error         // prints a line
	sync  func(ctx context.Context) error // waits until the printed lines are on disk, if they go to a file
	log   *zap.Logger

	advanced chan struct{} // wakes await

	// mu is held while the pipe is read, which never blocks. Otherwise a barrier could miss the bytes on their way.
	mu      sync.Mutex
	read    int64 // bytes taken from the pipe
	handled int64 // bytes whose complete lines have been passed to write; everything once it has passed end
	end     int64 // bytes written before the worker's processes exited; everything until then
	err     error // why a line was dropped

	writingSince time.Time     // when the current write began; zero if there is none
	waited       time.Duration // in all earlier writes
}

// run prints lines until EOF, or until the pipe is closed. It calls ended when it has passed the worker's own output.
func (c *stdoutCopier) run(ended func()) {
	blocked := time.AfterFunc(everything, func() { c.logWait("worker's line waits for standard output") })
	defer blocked.Stop()

	write := func(line []byte) {
		blocked.Reset(logWaitAfter)
		defer blocked.Stop()

		c.print(line)
	}

	// This stops at c.end, and prints an unterminated line there.
	copyLines(c, write)

	c.mu.Lock()
	c.advance(everything)
	_ = c.from.SetReadDeadline(time.Time{}) // It fails only if the pipe is closed.
	c.mu.Unlock()
	ended()

	// A daemon that has left the worker's process group may keep writing. Nothing waits for that.
	copyLines(c.from, write)
}

// Read reads the worker's own output for [copyLines].
func (c *stdoutCopier) Read(p []byte) (n int, _ error) {
	conn, err := c.from.SyscallConn()
	if err != nil {
		return 0, err //nolint:wrapcheck // It is an io.Reader.
	}

	// If this fails, then finish has woken us, or the output is closed. Both mean EOF.
	_ = conn.Read(func(fd uintptr) (isDone bool) {
		c.mu.Lock()
		defer c.mu.Unlock()

		// copyLines asks for more only when it has written all complete lines.
		c.advance(c.read)
		if c.read >= c.end {
			return true
		}

		n, err = unix.Read(int(fd), p)
		n = max(n, 0)
		c.read += int64(n)

		return !errors.Is(err, unix.EAGAIN)
	})

	if n == 0 {
		return 0, io.EOF
	}

	return n, nil
}

// advance sets c.handled. c.mu must be held.
func (c *stdoutCopier) advance(to int64) {
	c.handled = to

	select {
	case c.advanced <- struct{}{}:
	default:
	}
}

// print writes a line, and records how long that takes and whether it fails.
func (c *stdoutCopier) print(line []byte) {
	c.mu.Lock()
	c.writingSince = time.Now()
	c.mu.Unlock()

	err := c.write(line)

	c.mu.Lock()
	defer c.mu.Unlock()

	c.waited += time.Since(c.writingSince)
	c.writingSince = time.Time{}

	// After one failure, all later writes fail too, so this never clears an error.
	c.err = err
}

// waits returns the total time that the worker's lines have waited for standard output, and whether one waits now.
func (c *stdoutCopier) waits() (total time.Duration, isWaiting bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if c.writingSince.IsZero() {
		return c.waited, false
	}

	return c.waited + time.Since(c.writingSince), true
}

// barrier returns how many bytes the worker has written so far.
func (c *stdoutCopier) barrier() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()

	return c.read + int64(pipes.Unread(c.from))
}

// finish ends the worker's output at what it has written so far. Call it when its processes have exited. We cannot wait
// for EOF instead, because a daemon may keep the pipe open.
func (c *stdoutCopier) finish() {
	end := c.barrier()

	c.mu.Lock()
	defer c.mu.Unlock()

	c.end = end

	// If the pipe is empty, Read may be waiting for more. Otherwise it will reach the end by itself.
	if c.read >= c.end && c.handled != everything {
		_ = c.from.SetReadDeadline(time.Now()) // It fails only if the pipe is closed.
	}
}

// await waits until the complete lines before a barrier are printed and synced. The barrier [everything] stands for all
// output up to [stdoutCopier.finish], including an unterminated line. If ctx is canceled first, a line of this worker
// was dropped, or the sync fails, it returns [errNotPrinted]. Calls must not overlap.
func (c *stdoutCopier) await(ctx context.Context, barrier int64) error {
	slow := time.AfterFunc(logWaitAfter, func() { c.logWait("worker's checkpoint or exit waits for standard output") })
	defer slow.Stop()

	for {
		c.mu.Lock()
		handled := c.handled
		err := c.err
		c.mu.Unlock()

		switch {
		case err != nil:
			return fmt.Errorf("%w: %w", errNotPrinted, err)
		case handled >= barrier:
			if err := c.sync(ctx); err != nil {
				return fmt.Errorf("%w: %w", errNotPrinted, err)
			}

			return nil
		}

		select {
		case <-c.advanced:
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", errNotPrinted, context.Cause(ctx))
		}
	}
}

func (c *stdoutCopier) logWait(message string) {
	c.log.Warn(message, zap.String("remedy", slowReaderRemedy))
}

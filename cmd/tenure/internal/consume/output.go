package consume

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"syscall"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/tenure-go/tenure/cmd/tenure/internal/filesync"
	"github.com/tenure-go/tenure/cmd/tenure/internal/pipes"
	"github.com/tenure-go/tenure/internal/background"
)

const (
	readInterval   = time.Millisecond       // between polls of the pipe's unread bytes
	closedInterval = 100 * time.Millisecond // between checks for a closed pipe

	// The write size doubles if a write is read within fastRead, and halves if that takes longer than slowRead. It starts
	// at a single line and is capped at the pipe's capacity, so that writes do not block.
	fastRead    = 5 * time.Millisecond
	slowRead    = 20 * time.Millisecond
	firstSize   = 1
	usualPipe   = 64 << 10
	largestPipe = 1 << 20 // Linux's default limit
)

var errOutput = errors.New("standard output failed")

// output is standard output, shared by all partitions.
//
// Unread events in a pipe are in limbo: the reader may close the pipe without reading them, and this process cannot
// take them back when their partition moves. So output writes only as much as the reader consumes in a few
// milliseconds, and waits for the pipe to empty before it writes more. For a slow reader, that is a single line.
// Meanwhile, partitions encode their next events.
type output struct {
	w         *filesync.Writer
	pipe      syscall.Conn // nil if w is not a pipe
	onFailure func()       // called once, when the output fails
	log       *zap.Logger

	failed  atomic.Pointer[error]
	written atomic.Int64 // bytes

	lock    chan struct{} // a cancelable mutex for write and the fields below
	size    int           // how many bytes to write at a time
	maxSize int           // the pipe's capacity
	last    struct {      // the previous write
		began time.Time
		size  int
	}

	events   atomic.Int64 // printed
	rejected atomic.Int64 // checkpoints that etcd rejected
}

func newOutput(w io.Writer, log *zap.Logger, onFailure func()) *output {
	o := &output{
		pipe:      pipeOf(w),
		onFailure: onFailure,
		log:       log,
		lock:      make(chan struct{}, 1),
		size:      firstSize,
		maxSize:   usualPipe,
	}

	o.w = filesync.NewWriter(w, func(err error) { _ = o.fail(err) })

	if o.pipe != nil {
		pipes.Control(o.pipe, func(fd int) {
			if size, err := unix.FcntlInt(uintptr(fd), setPipeSize, largestPipe); err == nil {
				o.maxSize = size
			}
		})
	}

	return o
}

// printEvents prints a number of events and waits until the pipe's reader has read them. If ctx is canceled first, it
// returns the cause.
func (o *output) printEvents(ctx context.Context, events int, get func(i int) *event) error {
	const enough = 256 << 10 // bytes to encode at a time

	var (
		lines bytes.Buffer // encoded, but not yet written
		next  int          // the first event that is not encoded
		end   int64        // the output's offset after our latest write
	)

	encoder := newEncoder(&lines)
	for next < events || lines.Len() > 0 {
		for ; next < events && lines.Len() < enough; next++ {
			get(next).encode(encoder)
		}

		n, total, err := o.write(ctx, lines.Bytes())
		if err != nil {
			return err
		}

		if n == 0 {
			// ctx is canceled.
			break
		}

		lines.Next(n)
		end = total
	}

	isRead, err := o.awaitRead(ctx, end)
	switch {
	case err != nil:
		return err
	case !isRead:
		o.log.Warn("reader of standard output is too slow, events will be printed again", zap.Int("events", events))
		return context.Cause(ctx)
	case lines.Len() > 0:
		return context.Cause(ctx)
	}

	o.events.Add(int64(events))
	return nil
}

// write waits until the pipe is empty and then writes a prefix of lines: as many as the reader consumes in a few
// milliseconds, but at least one. It returns the bytes written by this call and in total. If ctx is canceled first,
// write writes nothing. After a failure, every call returns the same error.
func (o *output) write(ctx context.Context, lines []byte) (n int, total int64, err error) {
	select {
	case o.lock <- struct{}{}:
		defer func() { <-o.lock }()
	case <-ctx.Done():
		return 0, 0, o.failure()
	}

	wasUnread := o.unread() > 0

	if isRead, err := o.awaitRead(ctx, o.written.Load()); err != nil || !isRead {
		return 0, 0, err
	}

	// If the process was paused while it waited, its lease may have expired, and another member may be printing these
	// lines. The Err method of a handler's context reads the clock, so it knows that before any timer has fired.
	if ctx.Err() != nil {
		// Callers check ctx when nothing is written.
		return 0, 0, nil
	}

	o.adaptSize(wasUnread)

	// Cut at the end of the line that contains the last byte that fits.
	if len(lines) > o.size {
		lines = lines[:o.size+bytes.IndexByte(lines[o.size-1:], '\n')]
	}

	o.last.began = time.Now()
	o.last.size = len(lines)

	n, err = o.w.Write(lines)
	total = o.written.Add(int64(n))
	if err != nil {
		return 0, 0, o.fail(err)
	}

	return n, total, nil
}

// adaptSize adapts the write size to how long the reader took for the previous write. wasUnread means that some of it
// was still in the pipe when the next write was ready.
func (o *output) adaptSize(wasUnread bool) {
	switch took := time.Since(o.last.began); {
	case took < fastRead && o.last.size >= o.size:
		o.size = min(2*o.size, o.maxSize)
	case took > slowRead && wasUnread:
		// Without wasUnread, we may only have had nothing to print, and the reader may have been fast.
		o.size = max(min(o.size, o.last.size)/2, 1)
	}
}

// awaitRead waits until the pipe's reader has read the output up to byte offset end. It returns false if ctx is
// canceled first. It fails if the reader has closed the pipe, because the reader may not have handled what it read.
func (o *output) awaitRead(ctx context.Context, end int64) (isRead bool, err error) {
	// A fast reader takes microseconds, so the first polls are more frequent.
	//
	// Go's timers take about a millisecond. Blocking the thread instead would shorten an event's delay a little, but slow
	// a backlog down.
	poll := readInterval / 16

	for {
		isRead, err = o.isRead(end)
		if isRead || err != nil {
			return isRead, err
		}

		if !background.Pause(ctx, poll) {
			return false, nil
		}

		poll = min(poll+poll/4, readInterval)
	}
}

// isRead reports whether the pipe's reader has read the output up to byte offset end. If the output is not a pipe, or
// the system does not report unread bytes, everything counts as read.
func (o *output) isRead(end int64) (bool, error) {
	// A closed pipe is never read, so the caller would wait forever.
	if err := o.check(); err != nil {
		return false, err
	}

	// Load written before asking the pipe. In the other order, if another partition wrote in between, its bytes would
	// count as written but not as unread, and we could take our own for read. In this order, we can only underestimate.
	written := o.written.Load()

	return written-int64(o.unread()) >= end, nil
}

// check returns the output's error, if any. A pipe that its reader has closed counts as an error.
func (o *output) check() error {
	if o.pipe != nil && pipes.IsClosed(o.pipe) {
		return o.fail(syscall.EPIPE)
	}

	return o.failure()
}

// fail records the first failure, and returns it.
func (o *output) fail(err error) error {
	err = fmt.Errorf("%w: %w", errOutput, err)
	if o.failed.CompareAndSwap(nil, &err) {
		o.onFailure()
	}

	return o.failure()
}

// failure returns the error that made the output fail, or nil. It does not wait for a blocked write.
func (o *output) failure() error {
	if err := o.failed.Load(); err != nil {
		return *err
	}

	return nil
}

// watchPipe fails the output soon after the reader closes the pipe, even if there is nothing to write. It runs until
// stop is called.
func (o *output) watchPipe() (stop func()) {
	return background.Start(context.Background(), func(ctx context.Context) {
		for o.check() == nil && background.Pause(ctx, closedInterval) { //nolint:revive // Writers get the error.
		}
	})
}

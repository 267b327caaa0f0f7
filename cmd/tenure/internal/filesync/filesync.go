// Package filesync syncs standard output if it is a regular file. Otherwise a checkpoint could cover lines that are
// only in the page cache, and a crash of the machine would lose them.
package filesync

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"sync/atomic"
	"syscall"
)

type file interface {
	Stat() (fs.FileInfo, error)
	Sync() error
}

// Writer is a writer whose callers share their syncs. It is safe for concurrent use if the underlying writer is.
type Writer struct {
	to       io.Writer
	file     file // nil unless to is a regular file
	onFailed func(error)

	written atomic.Int64 // bytes
	synced  atomic.Int64

	lock chan struct{} // a cancelable mutex, held during a sync
	err  error         // of the sync that has failed; guarded by lock
}

// NewWriter returns a writer that writes to w. It calls onFailed once, if a sync fails.
func NewWriter(w io.Writer, onFailed func(error)) *Writer {
	writer := &Writer{to: w, onFailed: onFailed, lock: make(chan struct{}, 1)}

	if f, ok := w.(file); ok {
		if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
			writer.file = f
		}
	}

	return writer
}

func (w *Writer) Write(p []byte) (int, error) {
	n, err := w.to.Write(p)
	w.written.Add(int64(n))

	return n, err //nolint:wrapcheck // It is an io.Writer.
}

// Sync waits until all writes that have returned are on disk. If ctx is canceled first, it returns the cause.
func (w *Writer) Sync(ctx context.Context) error {
	needed := w.written.Load()

	for w.file != nil && w.synced.Load() < needed {
		select {
		case w.lock <- struct{}{}:
		case <-ctx.Done():
			return context.Cause(ctx)
		}

		// While we waited, another caller's sync may have covered our lines, or failed. A second attempt would prove
		// nothing, because Linux drops the pages that it could not write, and reports that only once.
		if err := w.err; err != nil {
			<-w.lock
			return err
		}

		if w.synced.Load() >= needed {
			<-w.lock
			break
		}

		// A sync cannot be interrupted, and a hung disk must not keep the caller from stopping.
		done := make(chan struct{})
		go func() {
			defer close(done)
			defer func() { <-w.lock }()

			w.syncFile()
		}()

		select {
		case <-done:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}

	return nil
}

// syncFile syncs the file, and records the result. w.lock must be held.
func (w *Writer) syncFile() {
	covered := w.written.Load()

	// Some file systems cannot sync at all.
	err := w.file.Sync()
	if err == nil || errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		w.synced.Store(covered)
		return
	}

	w.err = err
	w.onFailed(err)
}

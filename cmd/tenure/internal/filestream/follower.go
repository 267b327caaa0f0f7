package filestream

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/cmd/tenure/internal/background"
)

const (
	pollInterval  = 50 * time.Millisecond  // between polls of a file
	pollPause     = 100 * time.Microsecond // added per open file, so that thousands need little CPU time
	retryInterval = time.Second            // between attempts to open a file

	// saveTime is how long a file may be missing or incomplete while a program saves it.
	saveTime = time.Second
)

// Follower reads the lines of one partition as they are written. It is not safe for concurrent use.
type Follower struct {
	folder *Folder
	name   string
	at     Place // the next line to return

	last *part // the part read last; nil if there were no more complete lines

	// The open file. After a deletion or a rename, the partition's name no longer refers to it.
	file *os.File // nil while it is closed
	info fs.FileInfo
	size int64 // its size when there were no more complete lines, or -1

	changed time.Time // when the file was first found missing or replaced; zero while it is not
}

// Follow returns a follower that starts at a place in a partition. It waits for the partition's file to exist.
func (f *Folder) Follow(ctx context.Context, name string, from Place) (*Follower, error) {
	follower := &Follower{folder: f, name: name, at: from}
	for follower.file == nil {
		if err := follower.find(ctx); err != nil {
			return nil, err
		}

		if follower.file == nil && !background.Pause(ctx, retryInterval) {
			return nil, ctx.Err()
		}
	}

	return follower, nil
}

// Place returns the place of the next line.
func (f *Follower) Place() Place { return f.at }

// Next waits for lines and returns them. They are valid until the next call. If ctx is canceled first, Next returns its
// error.
func (f *Follower) Next(ctx context.Context) ([]Line, error) {
	for ctx.Err() == nil {
		if err := f.find(ctx); err != nil {
			return nil, err
		}

		lines, err := f.read()

		// The caller may be slow to handle the lines. If three quarters of the allowed files are open, other followers could
		// run out of descriptors meanwhile. So close ours; the next call reopens it.
		open := f.folder.open.Load()
		if 4*open > 3*f.folder.maxOpen {
			f.close()
		}

		if lines != nil || err != nil {
			return lines, err
		}

		pause := pollInterval + time.Duration(open)*pollPause
		if f.file == nil {
			pause = retryInterval
		}

		background.Pause(ctx, pause)
	}

	return nil, ctx.Err()
}

// read returns the next complete lines of the open file, or nil if there are none.
func (f *Follower) read() ([]Line, error) {
	if f.file == nil {
		return nil, nil
	}

	info, err := f.file.Stat()
	if err != nil || info.Size() == f.size {
		return nil, err //nolint:wrapcheck // It names the file.
	}

	if f.last == nil {
		f.last = &part{}
	}

	lines, err := f.last.next(f.file, f.at)
	switch {
	case errors.Is(err, errReplaced):
		// The open file was truncated or rewritten. find decides where to continue.
		f.close()
		return nil, nil
	case lines != nil:
		f.at = lines[len(lines)-1].After()
		f.changed = time.Time{}
	case err == nil:
		f.size = info.Size()

		// Free the buffer, because there may be thousands of idle followers.
		f.last = nil
	}

	return lines, err
}

// find opens the partition's file unless it is already open. If the name now refers to a different file that starts
// with the content already read, the follower switches to it. Otherwise it first reads the old file to its end.
func (f *Follower) find(ctx context.Context) error {
	if f.file != nil {
		info, err := os.Stat(filepath.Join(f.folder.dir, f.name))
		if err == nil && os.SameFile(info, f.info) {
			f.changed = time.Time{}
			return nil
		}
	}

	file, at, err := f.folder.openAt(ctx, f.name, f.at)
	isReplaced := errors.Is(err, errReplaced)
	isUnavailable := errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.EMFILE)

	switch {
	case err == nil:
		f.close()
		f.file = file
		f.at = at
		f.size = -1
		f.changed = time.Time{}
		f.folder.reading.Store(f.name, true)
		f.info, err = file.Stat()
		return err //nolint:wrapcheck // It names the file.
	case !isReplaced && !isUnavailable:
		return err //nolint:wrapcheck // It names the file.
	case f.changed.IsZero():
		// An editor that saves a longer copy may delete or truncate the file first. If we took that for a new file, we would
		// print all its lines again. So wait for saveTime, and keep reading the old file if it is still open.
		f.changed = time.Now()
	case time.Since(f.changed) < saveTime:
		// Keep waiting.
	case isReplaced:
		f.folder.log.Warn("file replaced, reading it from its first line; the rest of the old one is left to a log shipper",
			zap.String("partition", f.name), zap.Int64("read_up_to", f.at.Offset))
		f.close()
		f.at = Place{}
		return f.find(ctx)
	default:
		// The file is gone, or cannot be opened now. If we still have it open, we have read it to its end: each read that
		// returns lines resets changed.
		f.close()
	}

	return nil
}

// Close closes the follower's file.
func (f *Follower) Close() {
	f.close()
	f.folder.counted.Delete(f.name)
}

func (f *Follower) close() {
	if f.file != nil {
		f.folder.close(f.file)
		f.file = nil
		f.folder.reading.Delete(f.name)
	}
}

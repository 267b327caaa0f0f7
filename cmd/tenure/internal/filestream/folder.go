package filestream

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"unicode/utf8"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/cmd/tenure/internal/pipes"
)

// Folder is a stream whose partitions are the files of a directory. It is safe for concurrent use.
type Folder struct {
	dir string
	log *zap.Logger

	logged  sync.Map // names of ignored files that have been logged
	reading sync.Map // names of the files that followers have open
	counted sync.Map // by name, the [Place] up to which Lag has counted lines

	open    atomic.Int64 // files that are open or being opened
	maxOpen int64        // half of the process's limit
}

// Open opens the directory at path. It fails if path is not a readable directory.
func Open(path string, log *zap.Logger) (*Folder, error) {
	info, err := os.Stat(path)
	switch {
	case err != nil:
		return nil, err //nolint:wrapcheck // It names the path.
	case !info.IsDir():
		return nil, fmt.Errorf("%s is not a directory", path)
	}

	f := &Folder{dir: path, log: log, maxOpen: int64(min(pipes.MaxFiles(), 1<<20)) / 2}
	_, _, err = f.Partitions()
	return f, err
}

// Partitions returns the sorted names of the files that are partitions. info identifies the directory itself, since its
// path resolves to a different one when a file system is mounted or unmounted.
func (f *Folder) Partitions() (names []string, info fs.FileInfo, err error) {
	dir, err := os.Open(f.dir)
	if err != nil {
		return nil, nil, err //nolint:wrapcheck // It names the path.
	}

	// Nothing was written, so an error does not matter.
	defer func() { _ = dir.Close() }()

	info, statErr := dir.Stat()
	entries, err := dir.ReadDir(-1)
	if err = errors.Join(statErr, err); err != nil {
		return nil, nil, err
	}

	for _, entry := range entries {
		name := entry.Name()
		switch {
		case isIgnored(name) || !f.isFile(entry):
			// This is no partition.
		case utf8.ValidString(name):
			names = append(names, name)
		default:
			if _, logged := f.logged.LoadOrStore(name, true); !logged {
				f.log.Warn("file ignored, its name is not valid UTF-8", zap.String("file", fmt.Sprintf("%q", name)))
			}
		}
	}

	slices.Sort(names)
	return names, info, nil
}

// Reading returns the sorted names of the files that followers have open. They may have been deleted.
func (f *Folder) Reading() (names []string) {
	for key := range f.reading.Range {
		name, _ := key.(string)
		names = append(names, name)
	}

	slices.Sort(names)
	return names
}

// isIgnored reports whether name denotes a hidden file, a compressed file or an editor's backup.
func isIgnored(name string) bool {
	return strings.HasPrefix(name, ".") || strings.HasSuffix(name, "~") ||
		slices.Contains([]string{".gz", ".bz2", ".xz", ".zst"}, filepath.Ext(name))
}

// isFile reports whether an entry is a regular file, or a link to one outside the directory. A file that is linked
// within the directory would be read twice.
func (f *Folder) isFile(entry fs.DirEntry) bool {
	if entry.Type()&fs.ModeSymlink == 0 {
		return entry.Type().IsRegular()
	}

	path := filepath.Join(f.dir, entry.Name())
	target, _ := os.Readlink(path)
	info, err := os.Stat(path)
	isRegular := err == nil && info.Mode().IsRegular()
	isWithinDir := slices.Contains([]string{".", f.dir}, filepath.Dir(target))

	return isRegular && !isWithinDir
}

// openAt opens a partition's file at a place and resolves the place's unknown fields. It returns errReplaced if the
// file no longer starts with the content already read, and a [fs.PathError] if the file is unreadable.
func (f *Folder) openAt(ctx context.Context, name string, at Place) (file *os.File, from Place, err error) {
	path := filepath.Join(f.dir, name)

	// Names also come from etcd. A client that can write there could otherwise make us print ../../etc/passwd.
	if name != filepath.Base(name) || isIgnored(name) {
		return nil, at, &fs.PathError{Op: "open", Path: path, Err: fs.ErrNotExist}
	}

	// Every error below also undoes the count, even if file is still nil.
	defer func() {
		if err != nil {
			f.close(file)
		}
	}()

	if f.open.Add(1) > f.maxOpen {
		return nil, at, &fs.PathError{Op: "open", Path: path, Err: syscall.EMFILE}
	}

	// If the name now refers to a named pipe, opening it without O_NONBLOCK would block until it has a writer.
	file, err = os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) //nolint:gosec // The user named the directory.
	if err != nil {
		return nil, at, err //nolint:wrapcheck // It names the path.
	}

	info, err := file.Stat()
	switch {
	case err != nil:
		return file, at, err //nolint:wrapcheck // It names the path.
	case !info.Mode().IsRegular():
		return file, at, &fs.PathError{Op: "read", Path: path, Err: errors.New("not a regular file")}
	case at.Line != Unknown && at.Offset != Unknown:
		// The place is fully known. Reading no bytes only verifies its hash.
		_, err = (&part{}).read(file, at, 0)
		return file, at, err
	}

	// Find the missing field by reading from the start.
	from, err = seek(ctx, file, Place{}, at)
	switch {
	case err != nil:
	case at.Line != Unknown && from.Line < at.Line:
		err = fmt.Errorf("cannot begin at line %d of %s: it has only %d lines", at.Line, path, from.Line)
	case at.Offset != Unknown && info.Size() < at.Offset:
		err = fmt.Errorf("cannot begin at byte %d of %s: it has only %d bytes", at.Offset, path, info.Size())
	}

	return file, from, err
}

func (f *Folder) close(file *os.File) {
	// Nothing was written, so an error does not matter.
	_ = file.Close()
	f.open.Add(-1)
}

// Lag returns the number of complete lines after a place. Repeated calls count each line only once.
func (f *Folder) Lag(ctx context.Context, name string, from Place) (lines int64, err error) {
	file, at, err := f.openAt(ctx, name, from)
	if errors.Is(err, errReplaced) {
		// A follower will read the new file from its start.
		file, at, err = f.openAt(ctx, name, Place{})
	}

	if err != nil {
		return 0, err
	}

	defer f.close(file)

	// Continue where the previous call stopped counting, unless the file was replaced or that place is before this one.
	counted, _ := f.counted.Load(name)
	end, _ := counted.(Place)
	if _, err := (&part{}).read(file, end, 0); err != nil || end.Line < at.Line {
		end = at
	}

	end, err = seek(ctx, file, end, Latest())
	f.counted.Store(name, end)
	return end.Line - at.Line, err
}

// Read calls each with batches of a partition's complete lines, starting at from. It stops at the file's current size,
// even if the file keeps growing.
func (f *Folder) Read(ctx context.Context, name string, from Place, each func([]Line) error) error {
	file, at, err := f.openAt(ctx, name, from)
	if err != nil {
		return err
	}
	defer f.close(file)

	info, err := file.Stat()
	if err != nil {
		return err //nolint:wrapcheck // It names the path.
	}

	var buffer part
	for at.Offset < info.Size() && ctx.Err() == nil {
		lines, err := buffer.next(file, at)
		if len(lines) == 0 || err != nil {
			return err
		}

		if err := each(lines); err != nil {
			return err
		}

		at = lines[len(lines)-1].After()
	}

	return ctx.Err()
}

// End returns the place after a partition's last complete line.
func (f *Folder) End(ctx context.Context, name string) (Place, error) {
	file, end, err := f.openAt(ctx, name, Latest())
	if err == nil {
		f.close(file)
	}

	return end, err
}

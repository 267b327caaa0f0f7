package transfer

import (
	"errors"
	"io/fs"
	"os"
	"syscall"
)

// CreateLike creates a file that is to replace another, which may be nil. Offsets and errors may be confidential, so it
// gets the group of that file, and its permissions within the umask. If this user may not give it that group, and the
// group matters, it stays private.
func CreateLike(name string, former fs.FileInfo) (*os.File, error) {
	if former == nil {
		return create(name, 0o666)
	}

	file, err := create(name, former.Mode().Perm())
	if err != nil {
		return nil, err
	}

	created, err := file.Stat()
	if err != nil {
		return nil, errors.Join(err, file.Close(), os.Remove(name))
	}

	mode := created.Mode().Perm()
	groupMatters := mode>>3&0o7 != mode&0o7
	if !groupMatters || groupOf(created) == groupOf(former) {
		return file, nil
	}

	// A member of our own group may have opened the empty file already, and could keep reading it. So we start over.
	if err := errors.Join(file.Close(), os.Remove(name)); err != nil {
		return nil, err
	}

	file, err = create(name, mode&0o700)
	if err == nil && file.Chown(-1, groupOf(former)) == nil {
		// If this fails, the file stays private too.
		_ = file.Chmod(mode)
	}

	return file, err
}

func create(name string, mode fs.FileMode) (*os.File, error) {
	//nolint:gosec,wrapcheck // The user picks the name, which the error has.
	return os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
}

// groupOf returns the ID of a file's group.
func groupOf(info fs.FileInfo) int {
	if stat, isKnown := info.Sys().(*syscall.Stat_t); isKnown {
		return int(stat.Gid)
	}

	return -1
}

package transfer

import (
	"io/fs"
	"os"
	"syscall"
)

// CreateLike creates a file that is to replace another, which may be nil. Offsets and errors may be confidential, so it
// gets the permissions and the group of that file. If this user may not give it that group, and the group matters, it
// stays private.
func CreateLike(name string, former fs.FileInfo) (*os.File, error) {
	const flags = os.O_WRONLY | os.O_CREATE | os.O_EXCL

	if former == nil {
		return os.OpenFile(name, flags, 0o666) //nolint:gosec,wrapcheck // The user picks the name, which the error has.
	}

	// Whoever opened the file while it had our own group could keep reading it, so it begins as a private one.
	mode := former.Mode().Perm()
	file, err := os.OpenFile(name, flags, mode&0o700) //nolint:gosec // Likewise.
	if err != nil {
		return nil, err //nolint:wrapcheck // Likewise.
	}

	stat, isKnown := former.Sys().(*syscall.Stat_t)
	hasSameGroup := isKnown && file.Chown(-1, int(stat.Gid)) == nil
	groupMatters := mode>>3&0o7 != mode&0o7

	if hasSameGroup || !groupMatters {
		// Some file systems have no permissions.
		_ = file.Chmod(mode)
	}

	return file, nil
}

package devetcd

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"github.com/gofrs/flock"
)

// folder is the path of the data directory.
type folder string

func (f folder) path(name string) string       { return filepath.Join(string(f), name) }
func (f folder) lock(name string) *flock.Flock { return flock.New(f.path(name)) }
func (f folder) logFile() string               { return f.path("log") }
func (f folder) socket() string                { return f.path("socket") }

// Exists reports whether a server has run in a directory, or is starting there.
func Exists(dir string) bool {
	_, err := os.Stat(folder(dir).path("data"))
	return err == nil
}

// maxSocketPath is the maximum length of a socket's path on macOS. Linux allows 4 bytes more.
const maxSocketPath = 103

// MkdirTemp creates a private temporary directory whose path is short enough for a socket named "socket". It is in
// TMPDIR if that leaves room, and otherwise in /tmp.
func MkdirTemp(prefix string) (string, error) {
	const longestSuffix = "4294967295" // of os.MkdirTemp

	parent := os.TempDir()
	if longest := folder(filepath.Join(parent, prefix+longestSuffix)); len(longest.socket()) > maxSocketPath {
		parent = "/tmp"
	}

	return os.MkdirTemp(parent, prefix) //nolint:wrapcheck // The error names the operation and the path.
}

// writableByOthers masks the group and world write permissions.
const writableByOthers = 0o022

// create creates the directory if needed. It checks that only this user can write to it, and that it has no foreign
// files.
func (f folder) create() error {
	if n := len(f.socket()); n > maxSocketPath {
		return fmt.Errorf("the path of the --dev data directory is %d bytes too long; choose another with --dev-dir: %s",
			n-maxSocketPath, f)
	}

	if err := os.MkdirAll(string(f), 0o700); err != nil {
		return fmt.Errorf("create the --dev data directory: %w", err)
	}

	info, err := os.Stat(string(f))
	if err != nil {
		return fmt.Errorf("check the --dev data directory: %w", err)
	}

	if stat, ok := info.Sys().(*syscall.Stat_t); ok && int(stat.Uid) != os.Geteuid() {
		return fmt.Errorf("the --dev data directory %s belongs to another user, who could replace its etcd; choose "+
			"another with --dev-dir", f)
	}

	if info.Mode().Perm()&writableByOthers != 0 {
		return fmt.Errorf("other users may write to the --dev data directory %s, and could replace its etcd; forbid it "+
			"(chmod go-w), or choose another with --dev-dir", f)
	}

	return f.adopt()
}

// marker is the file that marks the whole directory as belonging to the server.
const marker = ".tenure-dev"

// adopt marks an empty directory, and refuses one with files but no marker: the server replaces files such as "new" and
// "socket", and users are told to delete the whole directory.
func (f folder) adopt() error {
	// List before looking for the marker. In the other order, another process could adopt the directory and start a
	// server in between, and we would take its files for foreign ones. It creates the marker before any other file.
	files, err := os.ReadDir(string(f))
	if err != nil {
		return fmt.Errorf("check the --dev data directory: %w", err)
	}

	if _, err := os.Lstat(f.path(marker)); err == nil {
		return nil
	}

	for _, file := range files {
		// Processes that outlive a removed directory recreate its lock files. Locking modifies no file.
		if name := file.Name(); name != "clients" && name != "server" {
			return fmt.Errorf("the --dev data directory %s has files that --dev did not create, such as %q; choose an "+
				"empty or a new directory with --dev-dir", f, name)
		}
	}

	if err := os.WriteFile(f.path(marker), nil, 0o600); err != nil {
		return fmt.Errorf("mark the --dev data directory: %w", err)
	}

	return nil
}

// isFree reports whether the directory has no server, not even one that is starting or stopping. If the check fails, it
// returns true: the caller then starts a server, which logs the problem.
func (f folder) isFree() bool {
	server := f.lock("server")
	free, err := server.TryLock()
	if err != nil {
		return true
	}

	if !free {
		return false
	}

	return server.Unlock() == nil
}

// Package node finds Node for tests and installs packages from a lock file.
package node

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/gofrs/flock"

	"github.com/tenure-go/tenure/integration/testkit"
)

// minVersion is the minimum major version of Node.
const minVersion = 26

// ErrNone means that Node is missing or too old, or that npm cannot install the packages.
var ErrNone = fmt.Errorf("needs Node %d or later, with npm packages", minVersion)

// Find returns the path of Node.
func Find() (string, error) {
	node, err := exec.LookPath("node")
	if err != nil {
		return "", fmt.Errorf("%w, but not installed: %w", ErrNone, err)
	}
	out, err := testkit.Command(node, "--version").Output()
	version := strings.TrimSpace(string(out))
	major, _, _ := strings.Cut(strings.TrimPrefix(version, "v"), ".")
	if n, convErr := strconv.Atoi(major); err != nil || convErr != nil || n < minVersion {
		return "", fmt.Errorf("%w, but %s is %q", ErrNone, node, version)
	}
	return node, nil
}

// Install installs the packages of a folder's lock file if necessary. A file lock lets several test binaries call it
// concurrently.
func Install(dir string) error {
	lock := flock.New(filepath.Join(dir, ".install.lock"))
	if err := lock.Lock(); err != nil {
		return fmt.Errorf("lock the installation: %w", err)
	}
	defer func() { _ = lock.Close() }()
	if installed(dir) {
		return nil
	}
	npm, err := exec.LookPath("npm")
	if err != nil {
		return fmt.Errorf("%w, but npm is not installed: %w", ErrNone, err)
	}
	cmd := testkit.Command(npm, "ci")
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w, but npm ci failed in %s: %w\n%s", ErrNone, dir, err, out)
	}
	return nil
}

// installed reports whether the installed packages are up to date with the lock file. npm writes a copy of that file
// after each installation.
func installed(dir string) bool {
	lock, err := os.Stat(filepath.Join(dir, "package-lock.json"))
	if err != nil {
		return false
	}
	installed, err := os.Stat(filepath.Join(dir, "node_modules", ".package-lock.json"))
	return err == nil && !installed.ModTime().Before(lock.ModTime())
}

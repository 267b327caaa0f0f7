package testkit

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/gofrs/flock"
	"github.com/stretchr/testify/require"
)

// maxTempDir is the length of the longest TMPDIR that leaves room for a few more names in the 103 bytes of a socket's
// path. That of macOS has 49 bytes.
const maxTempDir = 64

// DevDir returns a temporary directory for --dev-dir. When the test ends, it waits until the directory's etcd has
// exited, and removes the directory. Call it before starting the commands that use it, so that they are stopped first.
//
// [testing.T.TempDir] would not do. Its path contains the test's name, which can make it too long for a socket. And
// with a umask of 002, the user's group may write to it, so --dev refuses it.
func DevDir(tb testing.TB) string {
	tb.Helper()

	parent := os.TempDir()
	if len(parent) > maxTempDir {
		parent = "/tmp"
	}

	dir, err := os.MkdirTemp(parent, "dev") //nolint:usetesting // See above.
	require.NoError(tb, err)

	tb.Cleanup(func() {
		AwaitDevExit(tb, dir)
		require.NoError(tb, os.RemoveAll(dir))
	})

	return dir
}

// AwaitDevExit waits until no etcd of --dev runs in a directory, which need not exist.
func AwaitDevExit(tb testing.TB, dir string) {
	tb.Helper()

	if _, err := os.Stat(dir); err != nil {
		return
	}

	// In a cleanup, the test's context is already canceled.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(tb.Context()), time.Minute)
	defer cancel()

	// etcd locks this file while it runs.
	server := flock.New(filepath.Join(dir, "server"))
	if _, err := server.TryLockContext(ctx, 20*time.Millisecond); err != nil {
		log, _ := os.ReadFile(filepath.Join(dir, "log"))
		require.NoError(tb, err, "the --dev etcd has not exited; its log: %s", log)
	}

	require.NoError(tb, server.Unlock())
}

package identity

import (
	"crypto/rand"
	"io"
	"math"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/tenure-go/tenure/integration/testkit"
)

func mustAcquire(t *testing.T) *Lock {
	t.Helper()
	l, err := AcquireLock()
	require.NoError(t, err)
	t.Cleanup(l.Release)
	return l
}

// process starts a process that inherits a lock, and closes this process's copy.
//
// Its callers must not be parallel. Between fork and exec, the child holds the locks of all other tests too.
func process(t *testing.T) (name string, child *exec.Cmd, input io.Closer) {
	t.Helper()
	l := mustAcquire(t)
	child = testkit.Command("cat")
	child.ExtraFiles = []*os.File{l.File()}
	input, err := child.StdinPipe()
	require.NoError(t, err)
	require.False(t, IsDead(l.Name()))
	require.NoError(t, child.Start())
	t.Cleanup(func() { _ = child.Process.Kill() })
	require.NoError(t, l.File().Close())
	return l.Name(), child, input
}

func TestIsDead_TrueAfterAllLockHoldersExit(t *testing.T) {
	killed, child, _ := process(t)
	ended, ending, input := process(t)
	require.False(t, IsDead(killed), "a child has inherited the lock")
	require.NoError(t, child.Process.Kill())
	require.Error(t, child.Wait())
	require.True(t, IsDead(killed))
	require.False(t, IsDead(ended))
	require.NoError(t, input.Close())
	require.NoError(t, ending.Wait())
	require.True(t, IsDead(ended))
	require.True(t, IsDead(ended), "asking changes nothing")
}

func TestIsDead_FalseForPausedProcess(t *testing.T) {
	name, child, _ := process(t)
	require.NoError(t, child.Process.Signal(syscall.SIGSTOP))
	var state syscall.WaitStatus
	_, err := syscall.Wait4(child.Process.Pid, &state, syscall.WUNTRACED, nil)
	require.NoError(t, err)
	require.True(t, state.Stopped())
	require.False(t, IsDead(name))
}

// Without the file, the process may have run on another machine.
func TestIsDead_FalseWithoutFile(t *testing.T) {
	t.Parallel()
	l := mustAcquire(t)
	for _, name := range []string{"", "elsewhere", "../shm/" + prefix + l.Name()} {
		require.False(t, IsDead(name), name)
	}
	l.Release()
	require.False(t, IsDead(l.Name()))
}

// A cleaner has deleted the file of a live process, and something else has its name now. That is no proof of death, and
// neither the cleanup nor the lock's release touches it.
func TestLock_IgnoresAndPreservesForeignFiles(t *testing.T) {
	t.Parallel()
	dead := func(t *testing.T) string {
		t.Helper()
		l := mustAcquire(t)
		require.NoError(t, l.File().Close())
		require.True(t, IsDead(l.Name()))
		return path(l.Name())
	}
	for name, plant := range map[string]func(t *testing.T, at string) error{
		"a copy":   func(_ *testing.T, at string) error { return os.WriteFile(at, nil, made) },
		"a secret": func(_ *testing.T, at string) error { return os.WriteFile(at, []byte("secret"), foundDead) },
		"a folder": func(_ *testing.T, at string) error { return os.Mkdir(at, 0o700) },
		"a pipe":   func(_ *testing.T, at string) error { return syscall.Mkfifo(at, made) },

		"a hard link to a dead lock":     func(t *testing.T, at string) error { return os.Link(dead(t), at) },
		"a symbolic link to a dead lock": func(t *testing.T, at string) error { return os.Symlink(dead(t), at) },
		"a dead lock that was renamed":   func(t *testing.T, at string) error { return os.Rename(dead(t), at) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			alive := mustAcquire(t)
			at := path(alive.Name())
			require.NoError(t, os.Remove(at))
			require.NoError(t, plant(t, at))
			t.Cleanup(func() { _ = os.Remove(at) })
			old := unix.NsecToTimeval(time.Now().Add(-2 * staleAge).UnixNano())
			if name != "a hard link to a dead lock" { // It shares its times with a real lock, which cleanups may change.
				require.NoError(t, unix.Lutimes(at, []unix.Timeval{old, old}))
			}
			before, err := os.Lstat(at)
			require.NoError(t, err)

			require.False(t, IsDead(alive.Name()))
			deleteIfStale(alive.Name())
			alive.Release()
			after, err := os.Lstat(at)
			require.NoError(t, err)
			require.Equal(t, before.Mode(), after.Mode())
			require.Equal(t, before.ModTime(), after.ModTime())
		})
	}
}

// A copy on another machine can have the device and the inode of the original by chance.
func TestIsDead_FalseForFileOfAnotherMachine(t *testing.T) {
	t.Parallel()
	l := mustAcquire(t)
	require.NoError(t, l.File().Close())
	require.True(t, IsDead(l.Name()))
	elsewhere := nameOf(rand.Text(), []byte("another boot ID"), find(l.Name()))
	require.NoError(t, os.Rename(path(l.Name()), path(elsewhere)))
	t.Cleanup(func() { _ = os.Remove(path(elsewhere)) })
	require.False(t, IsDead(elsewhere))
}

func TestCleanup_IgnoresSimilarNames(t *testing.T) {
	t.Parallel()
	old := time.Now().Add(-2 * staleAge)
	for _, name := range []string{"etcd-password-" + rand.Text(), rand.Text()} {
		require.NoError(t, os.WriteFile(path(name), nil, foundDead))
		t.Cleanup(func() { _ = os.Remove(path(name)) })
		require.NoError(t, os.Chtimes(path(name), old, old))
		deleteIfStale(name)
		require.FileExists(t, path(name))
	}
}

func TestCleanup_DeletesOldFilesOfDeadProcesses(t *testing.T) {
	t.Parallel()
	alive, recent, old := mustAcquire(t), mustAcquire(t), mustAcquire(t)
	before := time.Now().Add(-2 * staleAge)
	for _, l := range []*Lock{alive, old} {
		require.NoError(t, os.Chtimes(path(l.Name()), before, before))
	}
	require.NoError(t, recent.File().Close())
	require.NoError(t, old.File().Close())
	deleteStale(math.MaxInt)
	require.True(t, IsDead(old.Name()), "it may have died just now, and its successor is about to ask")
	require.NoError(t, os.Chtimes(path(old.Name()), before, before))
	deleteStale(math.MaxInt)
	require.FileExists(t, path(alive.Name()))
	require.FileExists(t, path(recent.Name()))
	require.NoFileExists(t, path(old.Name()))
}

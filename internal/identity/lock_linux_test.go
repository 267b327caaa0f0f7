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

// A lock stays held after its creator has closed it, until the last child that inherited it has died.
func TestIsDead_TrueAfterLastHolderIsKilled(t *testing.T) {
	victim := startHolder(t)
	bystander := startHolder(t)
	require.False(t, IsDead(victim.lock), "a child has inherited the lock")

	victim.kill()
	require.True(t, IsDead(victim.lock))
	require.False(t, IsDead(bystander.lock))
}

// A process that exits without releasing its lock is dead too, even if it reports success.
func TestIsDead_TrueAfterLastHolderExits(t *testing.T) {
	holder := startHolder(t)

	holder.exit()
	require.True(t, IsDead(holder.lock))

	// Asking does not use up the proof.
	require.True(t, IsDead(holder.lock))
}

// A paused process responds to nothing, but may resume and act as the owner.
func TestIsDead_FalseForPausedProcess(t *testing.T) {
	holder := startHolder(t)

	holder.pause()
	require.False(t, IsDead(holder.lock))
}

// Without the file, the process may be running on another machine.
func TestIsDead_FalseWithoutFile(t *testing.T) {
	t.Parallel()

	require.False(t, IsDead("elsewhere"))
	require.False(t, IsDead(""))
}

// A name comes from etcd, so it must not lead out of the folder of the locks.
func TestIsDead_FalseForFileInAnotherFolder(t *testing.T) {
	t.Parallel()

	other := rand.Text()
	require.NoError(t, os.Mkdir(path(other), 0o700))
	t.Cleanup(func() { _ = os.RemoveAll(path(other)) })

	// An unlocked file moves there, under a name that is right in all other respects.
	boot, err := os.ReadFile(bootID)
	require.NoError(t, err)
	local := abandonedLock(t).Name()
	nested := nameOf(other+"/"+rand.Text(), boot, find(local))
	require.NoError(t, os.Rename(path(local), path(nested)))

	require.False(t, IsDead(nested))
}

// A process that has released its lock may still be running.
func TestIsDead_FalseAfterRelease(t *testing.T) {
	t.Parallel()

	lock := liveLock(t)
	lock.Release()
	require.False(t, IsDead(lock.Name()))
}

// A copy of another machine's file can have the device and the inode of the original by chance. It is unlocked here,
// although its process may be alive there (G2).
func TestIsDead_FalseForFileOfAnotherMachine(t *testing.T) {
	t.Parallel()

	// An unlocked file gets the name that it would have on a machine with another boot ID.
	local := abandonedLock(t).Name()
	foreign := nameOf(rand.Text(), []byte("another boot ID"), find(local))
	require.NoError(t, os.Rename(path(local), path(foreign)))
	t.Cleanup(func() { _ = os.Remove(path(foreign)) })

	require.False(t, IsDead(foreign))
}

// Only the original file can prove a death. If any unlocked file with a lock's name did, a successor would revoke the
// lease of a live process (G2). Nor may Tenure modify or delete such a file, because it has not created it.
func TestLock_IgnoresAndPreservesForeignFiles(t *testing.T) {
	t.Parallel()

	// The files are old enough for a cleanup.
	for name, plant := range map[string]func(t *testing.T, file string){
		"a copy": func(t *testing.T, file string) {
			require.NoError(t, os.WriteFile(file, nil, made))
			makeOld(t, file)
		},
		"a secret": func(t *testing.T, file string) {
			require.NoError(t, os.WriteFile(file, []byte("secret"), foundDead))
			makeOld(t, file)
		},
		"a folder": func(t *testing.T, file string) {
			require.NoError(t, os.Mkdir(file, 0o700))
			makeOld(t, file)
		},
		"a pipe": func(t *testing.T, file string) {
			require.NoError(t, syscall.Mkfifo(file, made))
			makeOld(t, file)
		},
		"a symbolic link to a dead lock": func(t *testing.T, file string) {
			require.NoError(t, os.Symlink(path(abandonedLock(t).Name()), file))
			makeOld(t, file)
		},
		"a dead lock that was renamed": func(t *testing.T, file string) {
			require.NoError(t, os.Rename(path(abandonedLock(t).Name()), file))
			makeOld(t, file)
		},

		// This one must stay new. It shares its times with a real lock, which any cleanup would change if it were old.
		"a hard link to a dead lock": func(t *testing.T, file string) {
			require.NoError(t, os.Link(path(abandonedLock(t).Name()), file))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			// Another program deletes the file of a live process, and something else gets its name.
			lock := liveLock(t)
			file := path(lock.Name())
			require.NoError(t, os.Remove(file))
			t.Cleanup(func() { _ = os.Remove(file) })
			plant(t, file)
			before, err := os.Lstat(file)
			require.NoError(t, err)

			// The new file is not locked, but that proves nothing.
			require.False(t, IsDead(lock.Name()))

			// Neither a cleanup nor the release of the lock touches it.
			deleteIfStale(lock.Name())
			lock.Release()
			after, err := os.Lstat(file)
			require.NoError(t, err)
			require.Equal(t, before.Mode(), after.Mode())
			require.Equal(t, before.ModTime(), after.ModTime())
		})
	}
}

// Other programs may use the same prefix. Their files stay, even with the age and the permissions of a stale lock.
func TestCleanup_IgnoresSimilarNames(t *testing.T) {
	t.Parallel()

	for _, name := range []string{"etcd-password-" + rand.Text(), rand.Text()} {
		require.NoError(t, os.WriteFile(path(name), nil, foundDead))
		t.Cleanup(func() { _ = os.Remove(path(name)) })
		makeOld(t, path(name))

		deleteIfStale(name)
		require.FileExists(t, path(name))
	}
}

// A file is deleted only once its process has been known to be dead for a day. Its age alone shows only when the
// process started.
func TestCleanup_DeletesOldFilesOfDeadProcesses(t *testing.T) {
	t.Parallel()

	// Two processes started long ago, and one of them is dead. A third one has just started and died.
	oldAndAlive := liveLock(t).Name()
	oldAndDead := abandonedLock(t).Name()
	newAndDead := abandonedLock(t).Name()
	makeOld(t, path(oldAndAlive))
	makeOld(t, path(oldAndDead))

	// The first cleanup keeps the proof: the old process may have died just now, and its successor is about to ask.
	deleteStale(math.MaxInt)
	require.True(t, IsDead(oldAndDead))

	// Days pass for that file, and the next cleanup deletes it and no other.
	makeOld(t, path(oldAndDead))
	deleteStale(math.MaxInt)
	require.NoFileExists(t, path(oldAndDead))
	require.FileExists(t, path(oldAndAlive))
	require.FileExists(t, path(newAndDead))
}

// liveLock returns a lock that this process holds until the test ends.
func liveLock(t *testing.T) *Lock {
	t.Helper()

	lock, err := AcquireLock()
	require.NoError(t, err)
	t.Cleanup(lock.Release)

	return lock
}

// abandonedLock returns a lock whose file was closed but not deleted, as after a crash.
func abandonedLock(t *testing.T) *Lock {
	t.Helper()

	lock := liveLock(t)
	require.NoError(t, lock.File().Close())
	require.True(t, IsDead(lock.Name()))

	return lock
}

// makeOld dates a file back by twice staleAge. It does not follow a symbolic link.
func makeOld(t *testing.T, file string) {
	t.Helper()

	old := unix.NsecToTimeval(time.Now().Add(-2 * staleAge).UnixNano())
	require.NoError(t, unix.Lutimes(file, []unix.Timeval{old, old}))
}

// lockHolder is a child process that is the only holder of a lock.
type lockHolder struct {
	t     *testing.T
	lock  string // its name
	cmd   *exec.Cmd
	input io.Closer
}

// startHolder starts a process that inherits a lock, and closes this process's copy.
//
// Its callers must not be parallel. Between fork and exec, the child holds the locks of all other tests too.
func startHolder(t *testing.T) *lockHolder {
	t.Helper()

	lock := liveLock(t)
	require.False(t, IsDead(lock.Name()))

	cmd := testkit.Command("cat")
	cmd.ExtraFiles = []*os.File{lock.File()}
	input, err := cmd.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Process.Kill() })

	require.NoError(t, lock.File().Close())

	return &lockHolder{t: t, lock: lock.Name(), cmd: cmd, input: input}
}

// kill sends SIGKILL, and waits until the process has died.
func (h *lockHolder) kill() {
	h.t.Helper()

	require.NoError(h.t, h.cmd.Process.Kill())
	require.Error(h.t, h.cmd.Wait())
}

// exit makes the process exit successfully, and waits for that.
func (h *lockHolder) exit() {
	h.t.Helper()

	require.NoError(h.t, h.input.Close())
	require.NoError(h.t, h.cmd.Wait())
}

// pause sends SIGSTOP, and waits until the process has stopped.
func (h *lockHolder) pause() {
	h.t.Helper()

	require.NoError(h.t, h.cmd.Process.Signal(syscall.SIGSTOP))

	var status syscall.WaitStatus
	_, err := syscall.Wait4(h.cmd.Process.Pid, &status, syscall.WUNTRACED, nil)
	require.NoError(h.t, err)
	require.True(h.t, status.Stopped())
}

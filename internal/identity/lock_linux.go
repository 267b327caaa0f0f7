package identity

import (
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	folder = "/dev/shm"
	prefix = "tenure-"

	// bootID holds a random ID that changes at each boot.
	bootID = "/proc/sys/kernel/random/boot_id"
)

// staleAge is how long a dead process's file is kept after it is first found. By then no successor needs it.
const staleAge = 24 * time.Hour

// One in startsForEachCleanup processes checks up to filesForEachCleanup files of other processes. That is five per
// start on average, so a machine that starts a thousand members does not scan all files a thousand times.
const (
	startsForEachCleanup = 20
	filesForEachCleanup  = 100
)

// The permissions of a file show whether its process is already known to be dead.
const (
	made      = 0o600
	foundDead = 0o400
)

func acquire() (*Lock, error) {
	// If the folder were shared between a virtual machine and its host, locks would not be visible across the boundary,
	// and a live process's file could look unlocked. A tmpfs is never shared like that.
	var system unix.Statfs_t
	if unix.Statfs(folder, &system) != nil || system.Type != unix.TMPFS_MAGIC {
		return nil, fmt.Errorf("liveness: %s is not in memory: %w", folder, errors.ErrUnsupported)
	}

	if mathrand.IntN(startsForEachCleanup) == 0 {
		deleteStale(filesForEachCleanup)
	}

	nonce := rand.Text()
	file, err := os.OpenFile(path(nonce), os.O_CREATE|os.O_EXCL|os.O_RDONLY, made)
	if err != nil {
		return nil, fmt.Errorf("liveness: %w", err)
	}

	name, err := lockAndName(file, nonce)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("liveness: %w", err), os.Remove(path(nonce)), file.Close())
	}

	return &Lock{file: file, name: name}, nil
}

// lockAndName locks a new file before renaming it, so that a lock's name never refers to an unlocked file while its
// creator is alive.
func lockAndName(file *os.File, nonce string) (string, error) {
	if err := unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return "", fmt.Errorf("lock a file: %w", err)
	}

	info, err := file.Stat()
	if err != nil {
		return "", fmt.Errorf("identify a file: %w", err)
	}

	boot, err := os.ReadFile(bootID)
	if err != nil {
		return "", fmt.Errorf("identify the machine: %w", err)
	}

	name := nameOf(nonce, boot, info)
	if err := os.Rename(path(nonce), path(name)); err != nil {
		return "", fmt.Errorf("name a file: %w", err)
	}

	return name, nil
}

// nameOf returns a lock's name, which matches only one file: while a process has the file open, no other file on that
// machine has the same device and inode.
func nameOf(nonce string, boot []byte, file os.FileInfo) string {
	stat, _ := file.Sys().(*syscall.Stat_t)
	digest := sha256.Sum256(fmt.Appendf(nil, "%s %s %d %d", nonce, strings.TrimSpace(string(boot)), stat.Dev, stat.Ino))
	return fmt.Sprintf("%s-%x", nonce, digest[:16])
}

func path(name string) string { return folder + "/" + prefix + name }

// find returns the file that [AcquireLock] created for this name and this user. It returns nil if the file is missing
// or is a different one, which it never opens.
func find(name string) os.FileInfo {
	if strings.ContainsRune(name, '/') {
		return nil
	}

	info, err := os.Lstat(path(name))
	if err != nil {
		return nil
	}

	boot, err := os.ReadFile(bootID)
	if err != nil {
		return nil
	}

	// If /dev/shm is copied, or another file is put under a lock's name, that file is unlocked although the process is
	// alive. We would declare the process dead, and revoke its lease. So the name must match this very file.
	//
	// Checking only the file's owner, mode and size would accept a copy.
	nonce, _, _ := strings.Cut(name, "-")
	stat, _ := info.Sys().(*syscall.Stat_t)
	if int(stat.Uid) != os.Geteuid() || nameOf(nonce, boot, info) != name {
		return nil
	}

	return info
}

// open opens a lock's file. It returns nil unless that is the same file that [find] returns.
func open(name string) *os.File {
	found := find(name)
	if found == nil {
		return nil
	}

	// The file may be replaced after find has looked at it. The flags keep us from following a link or blocking on a
	// pipe, and SameFile detects any replacement.
	file, err := os.OpenFile(path(name), os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil
	}

	if opened, err := file.Stat(); err != nil || !os.SameFile(opened, found) {
		// Nothing was written, so Close cannot lose data.
		_ = file.Close()
		return nil
	}

	return file
}

// IsDead reports whether all processes that held the named lock have died. It returns false if one of them is alive, or
// if this process cannot tell.
func IsDead(name string) bool {
	file := open(name)
	if file == nil {
		return false
	}

	defer file.Close() //nolint:errcheck // Nothing was written.

	// If two processes checked at the same time with exclusive locks, one would take the other for the live holder.
	if unix.Flock(int(file.Fd()), unix.LOCK_SH|unix.LOCK_NB) != nil {
		return false
	}

	// If a live process calls Release after we have opened the file, we get the lock too. But Release deletes the file
	// before it unlocks it, so only a file that still exists proves a death.
	return find(name) != nil
}

// ForgetLock deletes the file of a lock that no longer needs to be checked. It leaves any other file with that name
// alone.
func ForgetLock(name string) {
	if find(name) != nil {
		// Another process may have deleted the file in the meantime.
		_ = os.Remove(path(name))
	}
}

// deleteStale checks up to n files, starting at a random one, and deletes those whose processes were found dead long
// ago. A file's mtime is initially its process's start, so it is reset when the process is first found dead: it may
// have just died, and its successor may be about to check.
func deleteStale(n int) {
	files, err := os.Open(folder)
	if err != nil {
		return
	}

	// After an error, the names read so far are enough.
	names, _ := files.Readdirnames(-1)
	_ = files.Close()

	names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, prefix) })
	if len(names) == 0 {
		return
	}

	first := mathrand.IntN(len(names))
	for i := range min(n, len(names)) {
		deleteIfStale(strings.TrimPrefix(names[(first+i)%len(names)], prefix))
	}
}

func deleteIfStale(name string) {
	found := find(name)
	isOld := found != nil && time.Since(found.ModTime()) >= staleAge
	if !isOld || !IsDead(name) {
		return
	}

	if found.Mode().Perm() == foundDead {
		ForgetLock(name)
	} else {
		recordDeath(name)
	}
}

// recordDeath resets the file's mtime, and then changes its permissions. In the other order, another process could
// find a file that is both old and known to be dead, and delete it too early.
//
// It modifies the file through a descriptor, because its name may refer to another file by now. If that fails, the next
// process retries.
func recordDeath(name string) {
	file := open(name)
	if file == nil {
		return
	}

	defer file.Close() //nolint:errcheck // Nothing was written.

	if unix.Futimes(int(file.Fd()), nil) == nil {
		_ = file.Chmod(foundDead)
	}
}

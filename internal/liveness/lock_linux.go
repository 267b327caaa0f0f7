package liveness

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

	// bootID is random, and changes when the machine starts.
	bootID = "/proc/sys/kernel/random/boot_id"
)

// litterAge is how long the file of a dead process is kept after it was found. By then nobody asks about it.
const litterAge = 24 * time.Hour

// One of startsForEachCleanup processes looks at up to filesForEachCleanup files of others. So each start looks at five
// on average, and a machine that starts a thousand members at once does not look at all files again and again.
const (
	startsForEachCleanup = 20
	filesForEachCleanup  = 100
)

// The permissions of a file show whether its process is already known to be dead.
const (
	made      = 0o600
	foundDead = 0o400
)

// Acquire creates a lock. It fails in sandboxes without a tmpfs at /dev/shm, or without the boot ID.
func Acquire() (*Lock, error) {
	var system unix.Statfs_t
	// On a folder that a virtual machine shares with its host, locks of the other side do not count.
	if unix.Statfs(folder, &system) != nil || system.Type != unix.TMPFS_MAGIC {
		return nil, fmt.Errorf("liveness: %s is not in memory: %w", folder, errors.ErrUnsupported)
	}
	if mathrand.IntN(startsForEachCleanup) == 0 {
		deleteLitter(filesForEachCleanup)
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
	return &Lock{file, name}, nil
}

// lockAndName locks a new file before it renames it, so that no file has the name of a lock while its live creator does
// not hold it.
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

// nameOf returns the name of a lock, which fits only one file: while a process has the file open, no other file of that
// machine has the same device and inode.
func nameOf(nonce string, boot []byte, file os.FileInfo) string {
	stat, _ := file.Sys().(*syscall.Stat_t)
	digest := sha256.Sum256(fmt.Appendf(nil, "%s %s %d %d", nonce, strings.TrimSpace(string(boot)), stat.Dev, stat.Ino))
	return fmt.Sprintf("%s-%x", nonce, digest[:16])
}

func path(name string) string { return folder + "/" + prefix + name }

// find returns the file that [Acquire] has created for this name and this user. It returns nil if there is no file, or
// another one, which it does not even open.
func find(name string) os.FileInfo {
	if strings.ContainsRune(name, '/') {
		return nil
	}
	info, err := os.Lstat(path(name))
	if err != nil {
		return nil
	}
	nonce, _, _ := strings.Cut(name, "-")
	boot, err := os.ReadFile(bootID)
	stat, _ := info.Sys().(*syscall.Stat_t)
	if err != nil || int(stat.Uid) != os.Geteuid() || nameOf(nonce, boot, info) != name {
		return nil
	}
	return info
}

// open opens the file of a lock. It returns nil unless [find] returns that very file.
func open(name string) *os.File {
	found := find(name)
	if found == nil {
		return nil
	}
	file, err := os.OpenFile(path(name), os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil
	}
	if opened, err := file.Stat(); err != nil || !os.SameFile(opened, found) {
		_ = file.Close() // Nothing was written.
		return nil
	}
	return file
}

// IsDead reports whether all processes that had the lock with this name have died. It returns false if one of them is
// alive, or if this process cannot tell.
func IsDead(name string) bool {
	file := open(name)
	if file == nil {
		return false
	}
	defer file.Close() //nolint:errcheck // Nothing was written.
	// The lock is shared, because others may ask at the same time. If the file is gone by then, a live process has
	// released it.
	return unix.Flock(int(file.Fd()), unix.LOCK_SH|unix.LOCK_NB) == nil && find(name) != nil
}

// Forget deletes the file of a lock about which no process has to ask any more. It leaves any other file with that name
// alone.
func Forget(name string) {
	if find(name) != nil {
		_ = os.Remove(path(name)) // Another process may have deleted it.
	}
}

// deleteLitter looks at up to n files, from a random one on, and deletes those of processes that were found dead long
// ago. A file's time is that of the process's start, so a file that is found for the first time gets the present one:
// its process may have died just now, and then its successor is about to ask.
func deleteLitter(n int) {
	files, err := os.Open(folder)
	if err != nil {
		return
	}
	names, _ := files.Readdirnames(-1) // With an error, it returns those that it has read.
	_ = files.Close()
	names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, prefix) })
	if len(names) == 0 {
		return
	}
	first := mathrand.IntN(len(names))
	for i := range min(n, len(names)) {
		deleteIfLitter(strings.TrimPrefix(names[(first+i)%len(names)], prefix))
	}
}

func deleteIfLitter(name string) {
	switch found := find(name); {
	case found == nil, time.Since(found.ModTime()) < litterAge, !IsDead(name):
	case found.Mode().Perm() == foundDead:
		Forget(name)
	default:
		markDead(name)
	}
}

// markDead changes the file through a descriptor, because its name may belong to another file by now. If that fails,
// the next process tries again.
func markDead(name string) {
	file := open(name)
	if file == nil {
		return
	}
	defer file.Close() //nolint:errcheck // Nothing was written.
	if unix.Futimes(int(file.Fd()), nil) == nil {
		_ = file.Chmod(foundDead)
	}
}

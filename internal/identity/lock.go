package identity

import (
	"os"
)

// A liveness lock proves that a process on this machine has died, so that its successor need not wait until its lease
// expires.
//
// A process holds a [Lock] on a file and publishes the lock's name. The kernel releases the lock when the last process
// that has the file open dies; until then, even a paused process holds it. [IsDead] tries to acquire the lock, so it
// needs no response from the process.
//
// A program that the process starts does not inherit the lock, unless it is given [Lock.File]. So it may still run when
// a successor takes over. The child of a fork without an exec does hold the lock.
//
// The files live in /dev/shm, which all processes of a machine or pod share. A lock's name contains a digest of the
// machine's boot ID and of the file's device and inode. A copy, or another file under that name, therefore proves
// nothing, and this package never modifies or deletes it. Without the original file, and on systems other than Linux, a
// process's state is unknown.
//
// An abstract Unix socket would be released in the same way, but leaves nothing behind that shows on which machine the
// process ran. The boot ID cannot show that either, because virtual machines that are cloned from a memory snapshot
// share it. A process on one clone would then revoke the leases of live members on the others.

// Lock shows that a process is alive. A nil or zero Lock has no name and no file, so it shows nothing.
type Lock struct {
	file *os.File
	name string
}

// Name returns the name of the lock.
func (l *Lock) Name() string {
	if l == nil {
		return ""
	}

	return l.name
}

// File returns the locked file. The process counts as alive as long as any child that inherited the file is.
func (l *Lock) File() *os.File {
	if l == nil {
		return nil
	}

	return l.file
}

// Release deletes the file, after which the process's state is unknown.
func (l *Lock) Release() {
	if file := l.File(); file != nil {
		// If the file were closed first, a successor could lock it in between, and take this live process for dead.
		ForgetLock(l.name)

		// Nothing was written, so Close cannot lose data.
		_ = file.Close()
	}
}

// AcquireLock creates a lock. It fails on systems other than Linux, and in sandboxes without a tmpfs at /dev/shm or
// without the boot ID. It then returns the zero Lock with the error, because a process can do without.
func AcquireLock() (*Lock, error) {
	lock, err := acquire()
	if err != nil {
		return new(Lock), err
	}

	return lock, nil
}

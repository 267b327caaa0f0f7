// Package liveness proves that a process on this machine has died, so that its successor need not wait until its lease
// expires.
//
// A process holds a [Lock] on a file and publishes the lock's name. The kernel releases the lock when the last process
// that has the file open dies; until then, even a paused process holds it. [IsDead] tries to acquire the lock, so it
// needs no response from the process.
//
// The files live in /dev/shm, which all processes of a machine or pod share. A lock's name contains a digest of the
// machine's boot ID and of the file's device and inode. A copy, or another file under that name, therefore proves
// nothing, and this package never modifies or deletes it. Without the original file, and on systems other than Linux, a
// process's state is unknown.
package liveness

import (
	"context"
	"os"
)

// Lock shows that a process is alive. A nil Lock has no name.
type Lock struct {
	file *os.File
	name string
}

// Name returns the name of the lock, or "" for a nil Lock.
func (l *Lock) Name() string {
	if l == nil {
		return ""
	}
	return l.name
}

// File returns the locked file, or nil for a nil Lock. The process counts as alive as long as any child that inherited
// the file is.
func (l *Lock) File() *os.File {
	if l == nil {
		return nil
	}
	return l.file
}

// Release deletes the file, after which the process's state is unknown.
func (l *Lock) Release() {
	if l != nil {
		Forget(l.name)
		_ = l.file.Close() // Nothing was written.
	}
}

type key struct{}

// With returns a context that carries a lock. A member that runs with it uses that lock instead of acquiring one.
func With(ctx context.Context, l *Lock) context.Context { return context.WithValue(ctx, key{}, l) }

// Of returns the lock that ctx carries, and whether it carries one. A carried lock may be nil.
func Of(ctx context.Context) (*Lock, bool) {
	l, carried := ctx.Value(key{}).(*Lock)
	return l, carried
}

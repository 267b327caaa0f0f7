// Package liveness proves that a process on this machine has died, so that its successor need not wait until its lease
// expires.
//
// A process holds a [Lock] on a file, and publishes the lock's name. The kernel releases the lock when the last process
// that has the file open is dead. Until then, even a paused process holds it. [IsDead] tries to acquire the lock, so
// the process need not respond.
//
// The files are in memory (/dev/shm), which all processes of a machine share, or those of a pod. A lock's name contains
// a digest of the machine's boot ID and of the file's device and inode. So a copy, or another file under that name,
// proves nothing, and this package never changes or deletes it. Without the original file, nothing is known. So it is
// on systems other than Linux.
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

// File returns the locked file, or nil for a nil Lock. The process counts as alive until child processes that inherit
// the file are dead, too.
func (l *Lock) File() *os.File {
	if l == nil {
		return nil
	}
	return l.file
}

// Release deletes the file. From then on, nothing is known about the process.
func (l *Lock) Release() {
	if l != nil {
		Forget(l.name)
		_ = l.file.Close() // Nothing was written.
	}
}

type key struct{}

// With returns a context that carries a lock. A member that runs with it does not make its own.
func With(ctx context.Context, l *Lock) context.Context { return context.WithValue(ctx, key{}, l) }

// Of returns the lock that the context carries, and whether it carries one, which may be nil.
func Of(ctx context.Context) (*Lock, bool) {
	l, carried := ctx.Value(key{}).(*Lock)
	return l, carried
}

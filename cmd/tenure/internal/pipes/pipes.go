// Package pipes queries the operating system about pipes and file descriptors.
package pipes

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// Control calls f with the descriptor of an open file. Unlike [os.File.Fd], it does not make the descriptor blocking.
func Control(file syscall.Conn, f func(fd int)) {
	if conn, err := file.SyscallConn(); err == nil {
		// This fails only if the file is closed.
		_ = conn.Control(func(fd uintptr) { f(int(fd)) })
	}
}

// IsClosed reports whether all processes have closed the other end of a pipe.
func IsClosed(end syscall.Conn) (closed bool) {
	Control(end, func(fd int) {
		// Linux reports a hang-up whether or not it is requested. macOS ignores a descriptor without requested events.
		poll := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLHUP}} //nolint:gosec // Descriptors are small numbers.
		_, err := unix.Poll(poll, 0)
		closed = err == nil && poll[0].Revents&(unix.POLLERR|unix.POLLHUP) != 0
	})

	return closed
}

// Unread returns the number of bytes in a pipe, or 0 if this end is closed. Only Linux also reports it for the write
// end.
func Unread(end syscall.Conn) (count int) {
	Control(end, func(fd int) { count, _ = unix.IoctlGetInt(fd, countUnread) })
	return count
}

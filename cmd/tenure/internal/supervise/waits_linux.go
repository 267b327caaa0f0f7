package supervise

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/tenure-go/tenure/cmd/tenure/internal/supervise/guard"
)

// onlyReads reports whether a process and its descendants can make no progress until a pipe is readable: every thread
// is blocked, without a timeout, on the pipe, on other threads or on children. It returns false if the system does not
// expose the threads' state.
func onlyReads(pid int, pipe os.FileInfo) (reads bool) {
	for thread := range guard.Threads(pid) {
		text, _ := os.ReadFile(thread + "/syscall") //nolint:gosec // In /proc.

		// The file has the number of the system call, and its arguments. For futex and epoll_pwait, the fourth argument is
		// the timeout.
		var call, fd, second, third, timeout uint64
		if _, err := fmt.Sscan(string(text), &call, &fd, &second, &third, &timeout); err != nil {
			// The thread is running.
			return false
		}

		switch call {
		case unix.SYS_READ:
			from, err := os.Stat(fmt.Sprint(thread, "/fd/", fd))
			if err != nil || !os.SameFile(from, pipe) {
				return false
			}

			reads = true
		case unix.SYS_FUTEX:
			if timeout != 0 {
				return false
			}
		case unix.SYS_EPOLL_PWAIT:
			if int32(timeout) >= 0 || !wakesItself(thread, fd) {
				return false
			}
		case unix.SYS_WAIT4:
			// The threads of its children are checked too.
		default:
			return false
		}
	}

	return reads
}

// wakesItself reports whether a process waits with epoll only for events that its own threads can cause.
func wakesItself(thread string, epoll uint64) bool {
	files := make(map[string]string)    // by descriptor, such as "pipe:[1234]"
	descriptors := make(map[string]int) // how many refer to each file

	open, _ := filepath.Glob(thread + "/fd/*")
	for _, fd := range open {
		file, _ := os.Readlink(fd)
		files[filepath.Base(fd)] = file
		descriptors[file]++
	}

	// There is a line "tfd: DESCRIPTOR ..." for each file that epoll watches.
	info, err := os.ReadFile(fmt.Sprint(thread, "/fdinfo/", epoll))
	for line := range strings.Lines(string(info)) {
		fields := strings.Fields(line)
		if fields[0] != "tfd:" {
			continue
		}

		// An event loop wakes itself through an eventfd, or through a pipe of which it has both ends.
		file := files[fields[1]]
		isOwnPipe := strings.HasPrefix(file, "pipe:") && descriptors[file] >= 2
		if file != "anon_inode:[eventfd]" && !isOwnPipe {
			return false
		}
	}

	return err == nil
}

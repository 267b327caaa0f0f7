package guard

import (
	"bytes"
	"errors"
	"fmt"
	"iter"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// clock is the clock behind [Now]. It keeps running while the machine is suspended.
const clock = unix.CLOCK_BOOTTIME

// Attributes returns the attributes of a worker process: it leads a new session, and thus a new process group, and the
// kernel kills it when the thread that started it exits. A new session has no controlling terminal, so reading from the
// terminal fails instead of suspending the worker.
func Attributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
}

// setProcessName sets the name that ps shows. It would be "exe" otherwise, because the guard runs /proc/self/exe.
func setProcessName(name string) { _ = os.WriteFile("/proc/self/comm", []byte(name), 0) }

// starterName is the name of the thread that starts workers. A forked child keeps this name until it execs.
const starterName = "tenure-starter"

func setThreadName() { _ = os.WriteFile("/proc/thread-self/comm", []byte(starterName), 0) }

// becomeSubreaper makes the guard the parent of its workers' orphans. Otherwise process 1 would be, which may be the
// supervisor and would not reap them.
func becomeSubreaper() { _ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) }

// continueOnMessages makes the kernel send SIGCONT to this process when a message arrives or the supervisor dies, which
// resumes a stopped guard.
func continueOnMessages(conn *net.UnixConn) {
	raw, err := conn.SyscallConn()
	if err != nil {
		// The link is closed, and receive will return.
		return
	}

	_ = raw.Control(func(fd uintptr) {
		// None of these can fail for a socket.
		_, _ = unix.FcntlInt(fd, unix.F_SETOWN, os.Getpid())
		_, _ = unix.FcntlInt(fd, unix.F_SETSIG, int(unix.SIGCONT))
		flags, _ := unix.FcntlInt(fd, unix.F_GETFL, 0)
		_, _ = unix.FcntlInt(fd, unix.F_SETFL, flags|unix.O_ASYNC)
	})
}

// sleepUntil sleeps until [Now] reaches at. If that happens during a suspend, it returns as soon as the machine
// resumes.
func sleepUntil(at time.Duration) {
	until := unix.NsecToTimespec(at.Nanoseconds())

	// If a signal ends the sleep early, the caller only polls once more.
	_ = unix.ClockNanosleep(clock, unix.TIMER_ABSTIME, &until, nil)
}

// hasExited reports whether a child has exited. It does not reap the child, so that its PID cannot be reused.
func hasExited(pid int) bool {
	var info unix.Siginfo
	err := unix.Waitid(unix.P_PID, pid, &info, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil)
	return err == nil && info.Signo != 0
}

// occupiedGroups returns a function that reports whether a process group contains processes other than its leader. It
// also reaps exited orphans, which would otherwise be counted.
func occupiedGroups(isWorker func(pid, group int) bool) (occupied func(group int) bool) {
	groups := make(map[int]bool)
	for _, pid := range processes() {
		group, err := unix.Getpgid(pid)
		if err != nil || isWorker(pid, group) {
			continue
		}

		// Wait4 has no effect unless the process is our child and has exited.
		reaped, _ := unix.Wait4(pid, nil, unix.WNOHANG, nil)
		if reaped != pid && group != pid {
			groups[group] = true
		}
	}

	return func(group int) bool { return groups[group] }
}

// processes returns the PIDs of all processes.
func processes() (pids []int) {
	entries, _ := os.ReadDir("/proc")
	for _, entry := range entries {
		if pid, err := strconv.Atoi(entry.Name()); err == nil {
			pids = append(pids, pid)
		}
	}

	return pids
}

// killStarting kills the child that is between fork and exec, and reports whether there is one. The exec may never
// finish if the disk hangs.
func killStarting() (found bool) {
	for _, pid := range processes() {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err != nil {
			continue
		}

		// The file reads "PID (NAME) STATE PARENT ...". For a process with another name, rest is empty.
		_, rest, _ := bytes.Cut(stat, []byte("("+starterName+") "))
		var state string
		var parent int
		if _, err := fmt.Sscan(string(rest), &state, &parent); err == nil && parent == os.Getpid() {
			// It is our child and we have not reaped it, so the PID is still its own.
			_ = unix.Kill(pid, unix.SIGKILL)
			found = true
		}
	}

	return found
}

// killWithGuard makes the kernel kill a process group when this process dies or calls release.
//
// If the guard is killed while the supervisor is stopped, only the kernel is left to kill the workers. Pdeathsig is not
// enough for that: it does not reach a worker's children, and a worker loses it when it changes its user. So the guard
// holds both ends of a pipe, each set to send SIGKILL to the group when the other end is closed. It does not matter
// which of them the kernel closes first.
func killWithGuard(group int) (release func(), err error) {
	var ends [2]int
	if err := unix.Pipe2(ends[:], unix.O_CLOEXEC); err != nil {
		return nil, fmt.Errorf("make a pipe: %w", err)
	}

	for _, end := range ends {
		// These calls cannot fail for an existing group.
		_, _ = unix.FcntlInt(uintptr(end), unix.F_SETOWN, -group)
		_, _ = unix.FcntlInt(uintptr(end), unix.F_SETSIG, int(unix.SIGKILL))
		_, _ = unix.FcntlInt(uintptr(end), unix.F_SETFL, unix.O_ASYNC)
	}

	return func() { _ = errors.Join(unix.Close(ends[0]), unix.Close(ends[1])) }, nil
}

// reapGroup waits for and reaps this process's children in a group that was killed.
func reapGroup(group int) {
	for {
		if _, err := unix.Wait4(-group, nil, 0, nil); err != nil && !errors.Is(err, unix.EINTR) {
			return
		}
	}
}

// isBusy reports whether any thread of a process or its descendants is runnable.
func isBusy(pid int) bool {
	// Most workers have one thread and no children when they start. Listing them would delay each start.
	id := strconv.Itoa(pid)
	first := "/proc/" + id + "/task/" + id
	runnable, threads := stateOf(first)
	if runnable {
		return true
	}

	if threads == "1" && readStart(first+"/children") == "" {
		return false
	}

	for thread := range threadsOf(pid) {
		if runnable, _ := stateOf(thread); runnable {
			return true
		}
	}

	return false
}

// stateOf reports whether a thread, given by its /proc directory, is runnable, and returns its process's thread count.
func stateOf(thread string) (runnable bool, threads string) {
	// Indexes among the fields after the name, see proc_pid_stat(5).
	const (
		state      = 0
		numThreads = 17
	)

	// The name may itself contain spaces and parentheses.
	stat := readStart(thread + "/stat")
	fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
	if len(fields) <= numThreads {
		// It has exited.
		return false, ""
	}

	return fields[state] == "R", fields[numThreads]
}

// readStart returns the start of a file, or "" if it cannot be read. It needs fewer system calls than
// [os.ReadFile].
func readStart(path string) string {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return ""
	}
	defer unix.Close(fd) //nolint:errcheck // It was only read.

	var start [512]byte
	n, _ := unix.Read(fd, start[:])
	return string(start[:max(n, 0)])
}

// IgnoresSIGTERM reports whether a process and all its descendants are known to ignore that signal.
func IgnoresSIGTERM(pid int) (ignores bool) {
	for thread := range threadsOf(pid) {
		status, _ := os.ReadFile(thread + "/status") //nolint:gosec // In /proc.
		_, mask, _ := strings.Cut(string(status), "SigIgn:")

		var ignored uint64
		if _, err := fmt.Sscanf(mask, "%x", &ignored); err != nil {
			// It has exited.
			continue
		}

		if ignored&(1<<(unix.SIGTERM-1)) == 0 {
			return false
		}

		ignores = true
	}

	return ignores
}

// threadsOf iterates over the /proc directories of all threads of a process and its descendants. It misses descendants
// if the kernel does not list children in /proc.
func threadsOf(pid int) iter.Seq[string] {
	return func(yield func(string) bool) {
		queue := []string{strconv.Itoa(pid)}
		for len(queue) > 0 {
			next := queue[0]
			queue = queue[1:]

			// There are none if the process has exited.
			threads, _ := filepath.Glob("/proc/" + next + "/task/*")
			for _, thread := range threads {
				children, _ := os.ReadFile(thread + "/children") //nolint:gosec // In /proc.
				queue = append(queue, strings.Fields(string(children))...)
				if !yield(thread) {
					return
				}
			}
		}
	}
}

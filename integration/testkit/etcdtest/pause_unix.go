//go:build unix

package etcdtest

import (
	"errors"
	"syscall"
)

// Pause sends SIGSTOP to the i-th etcd node and waits until it has stopped. Its connections stay open and its clocks
// keep running.
func (p *Processes) Pause(i int) {
	p.tb.Helper()
	p.Signal(i, syscall.SIGSTOP)
	// On a busy machine, a process can keep running, and responding, for a moment after the signal was sent.
	var state syscall.WaitStatus
	for !state.Stopped() {
		if _, err := syscall.Wait4(p.all[i].child.PID(), &state, syscall.WUNTRACED, nil); err != nil &&
			!errors.Is(err, syscall.EINTR) {
			p.tb.Fatalf("etcdtest: wait until a member has stopped: %v", err)
		}
	}
}

// Resume resumes a paused etcd node.
func (p *Processes) Resume(i int) {
	p.tb.Helper()
	p.Signal(i, syscall.SIGCONT)
}

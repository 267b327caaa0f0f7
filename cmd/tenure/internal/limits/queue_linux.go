package limits

import "syscall"

// deferAccept makes the kernel keep back a new connection until its client has sent something. If a client is slow
// between connecting and sending its request, a flood of other connections could otherwise evict it from the gate.
func deferAccept(fd int) {
	// After this many seconds, a silent connection is accepted too.
	const seconds = 5

	// Some sandboxes lack the option. Silent connections then wait in the gate, as on other systems.
	_ = syscall.SetsockoptInt(fd, syscall.IPPROTO_TCP, syscall.TCP_DEFER_ACCEPT, seconds)
}

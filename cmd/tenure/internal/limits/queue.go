package limits

import (
	"errors"
	"fmt"
	"net"
	"syscall"

	"github.com/tenure-go/tenure/cmd/tenure/internal/pipes"
)

const (
	// maxQueued is how many connections the kernel queues until the server accepts them. Further clients retransmit.
	maxQueued = 512

	// queuedBuffer is the receive buffer of a connection until a gate admits it. Linux doubles it.
	queuedBuffer = 2 << 10
)

// BoundQueue limits the kernel's memory for the connections that a listener has not accepted yet. By default, Linux
// queues 4,096 connections with 128 KiB each, for example while the server is still starting. Use it with [NewGate].
func BoundQueue(listener *net.TCPListener) error {
	var err error
	pipes.Control(listener, func(fd int) {
		err = errors.Join(
			syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_RCVBUF, queuedBuffer),
			syscall.Listen(fd, maxQueued),
		)

		deferAccept(fd)
	})
	if err != nil {
		return fmt.Errorf("limit the queue of connections: %w", err)
	}

	return nil
}

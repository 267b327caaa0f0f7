package guard

import (
	"os"
	"os/signal"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// marker is the signal that the guard sends to itself. Linux and Go deliver pending signals in the order of their
	// numbers, and this one comes after all that stop a service.
	marker = unix.SIGWINCH

	// flushTimeout ends the wait for a marker that is lost.
	flushTimeout = time.Second
)

// signalRelay tells the supervisor of the signals with which a service manager stops all processes. The supervisor
// never sends those to the guard, nor does a terminal, so their sender has probably signaled the workers too.
type signalRelay struct {
	markers chan struct{}
}

// relaySignals starts a relay, which lasts until the process exits.
func relaySignals(to *link) *signalRelay {
	r := &signalRelay{markers: make(chan struct{}, 1)}

	received := make(chan os.Signal, 16)
	signal.Notify(received, marker)

	for _, sig := range []os.Signal{unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGUSR1, unix.SIGUSR2, unix.SIGTERM} {
		// Under nohup, workers must inherit that SIGHUP is ignored.
		if !signal.Ignored(sig) {
			signal.Notify(received, sig)
		}
	}

	go func() {
		for sig := range received {
			if sig != marker {
				to.send(message{Type: reportSignaled, Number: int(sig.(unix.Signal))}) //nolint:forcetypeassert // All are.
				continue
			}

			select {
			case r.markers <- struct{}{}:
			default:
			}
		}
	}()

	return r
}

// flush waits until the signals that have been sent to this process are reported.
//
// systemd signals the guard before the workers, which are younger. But on a busy machine, we may see a worker's exit
// while our own signal is still pending in the kernel, or queued in Go's runtime.
func (r *signalRelay) flush() {
	select {
	case <-r.markers:
	default:
	}

	// A process can always signal itself.
	_ = unix.Kill(os.Getpid(), marker)

	select {
	case <-r.markers:
	case <-time.After(flushTimeout):
	}
}

// notice tells the workers that were started before it of the guard's next signal.
type notice struct {
	arrived chan struct{} // closed after signal is set
	signal  unix.Signal
}

func newNotice() *notice { return &notice{arrived: make(chan struct{})} }

package guard

import (
	"encoding/gob"
	"fmt"
	"net"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
)

type messageType string

const (
	// Orders from the supervisor.
	orderStart     messageType = "start"     // start a worker
	orderDeadlines messageType = "deadlines" // replace the workers' deadlines with Deadlines
	orderDrain     messageType = "drain"     // do not start the worker if it is queued
	orderTerminate messageType = "terminate" // send SIGTERM to the worker, or do not start it if it is queued
	orderKill      messageType = "kill"      // send SIGKILL to the worker's process group

	// Reports from the guard.
	reportStarted messageType = "started" // Number is the worker's PID
	reportEnded   messageType = "ended"   // the process group exited; Number is the wait status, or Text the failure

	// A report that is not about a single worker.
	reportSignaled messageType = "signaled" // the guard has got the signal Number
)

// message is an order or a report.
type message struct {
	Type      messageType
	Worker    int
	Number    int
	Text      string
	Env       []string              // for orderStart: added to the guard's environment
	Deadline  time.Duration         // for orderStart
	Deadlines map[int]time.Duration // for orderDeadlines, by worker

	files []*os.File // for orderStart: the worker's descriptors 1 to 4
}

// link sends messages over a socket.
type link struct {
	conn *net.UnixConn
	peer *os.Process // the guard process; nil in that process itself

	mu      sync.Mutex // held while sending a message
	encoder *gob.Encoder
	rights  []byte // the message's descriptors, as SCM_RIGHTS
}

func newLink(conn *net.UnixConn, peer *os.Process) *link {
	l := &link{conn: conn, peer: peer}
	l.encoder = gob.NewEncoder(l)
	return l
}

// send sends a message. It blocks while the receiver is stopped and the socket is full.
func (l *link) send(m message) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if m.files != nil {
		l.rights = unix.UnixRights(lists.Map(m.files, func(file *os.File) int {
			fd := int(file.Fd())

			// Programs expect blocking descriptors.
			_ = unix.SetNonblock(fd, false)
			return fd
		})...)
	}

	// This fails if the other side has closed the socket, which receive notices too.
	_ = l.encoder.Encode(m)
}

// order sends a message to the guard, and resumes the guard if it is stopped. It kills a guard that does not read the
// message within reapTimeout.
func (l *link) order(m message) {
	// If the guard hangs, the socket fills up and send blocks. Such a guard enforces no deadlines either, and killing it
	// kills its workers.
	stuck := time.AfterFunc(reapTimeout, func() { _ = l.peer.Kill() })
	defer stuck.Stop()

	l.send(m)

	// This fails if the guard has exited, which receive notices too.
	_ = l.peer.Signal(unix.SIGCONT)
}

// Write implements io.Writer for the encoder. It attaches the message's descriptors to the first write.
func (l *link) Write(text []byte) (int, error) {
	n, _, err := l.conn.WriteMsgUnix(text, l.rights, nil)
	l.rights = nil

	// Unlike Write, WriteMsgUnix can return after a part of the text.
	if err == nil && n < len(text) {
		_, err = l.conn.Write(text[n:])
	}

	return len(text), err
}

// reader reads from the socket of a link and collects the descriptors, which arrive no later than the first byte of
// their message.
type reader struct {
	conn  *net.UnixConn
	files []*os.File
	oob   [256]byte
}

func (r *reader) Read(p []byte) (int, error) {
	n, oobn, _, _, err := r.conn.ReadMsgUnix(p, r.oob[:])
	if err != nil {
		return max(n, 0), err
	}

	// If parsing fails, receive notices that there are too few files.
	controls, _ := unix.ParseSocketControlMessage(r.oob[:oobn])
	for i := range controls {
		fds, _ := unix.ParseUnixRights(&controls[i])
		for _, fd := range fds {
			r.files = append(r.files, os.NewFile(uintptr(fd), "worker"))
		}
	}

	return n, nil
}

// receive calls handle for each message until the sender closes the socket.
func receive(conn *net.UnixConn, handle func(message)) {
	r := &reader{conn: conn}
	decoder := gob.NewDecoder(r)

	for {
		var m message
		if err := decoder.Decode(&m); err != nil {
			return
		}

		if m.Type == orderStart {
			// If this process has too many open files, the kernel drops the descriptors that do not fit. If we went on,
			// a worker would get the files of another one.
			if len(r.files) < workerFiles {
				return
			}

			m.files = r.files[:workerFiles:workerFiles]
			r.files = r.files[workerFiles:]
		}

		handle(m)
	}
}

// unixConn returns a connection for the socket fd, and closes fd.
func unixConn(fd int) (*net.UnixConn, error) {
	file := os.NewFile(uintptr(fd), "link")
	defer file.Close() //nolint:errcheck // The connection has a copy.

	conn, err := net.FileConn(file)
	if err != nil {
		return nil, fmt.Errorf("use descriptor %d: %w", fd, err)
	}

	return conn.(*net.UnixConn), nil //nolint:forcetypeassert // Both ends are from socketPair.
}

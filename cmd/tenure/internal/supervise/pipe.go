package supervise

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/tenure-go/tenure/cmd/tenure/internal/pipes"
	"github.com/tenure-go/tenure/cmd/tenure/internal/supervise/guard"
	"github.com/tenure-go/tenure/internal/connlimit"
)

// workerPipe is a pipe between the supervisor and a worker. On Linux, the worker's children can also open their end
// through /proc, because many launchers do not pass descriptors on to their programs.
type workerPipe struct {
	ours   *os.File
	theirs *os.File // closed once the worker has it, so that our end sees when its processes have closed theirs
	path   string   // opens the worker's end; empty if there is no /proc
}

// newWorkerPipe returns a pipe that the worker reads from, or else writes to.
func newWorkerPipe(workerReads bool) (workerPipe, error) {
	reader, writer, err := os.Pipe()
	if err != nil {
		return workerPipe{}, fmt.Errorf("make a pipe: %w", err)
	}

	p := workerPipe{ours: reader, theirs: writer}
	if workerReads {
		p = workerPipe{ours: writer, theirs: reader}
	}

	if self, err := os.Readlink("/proc/self"); err == nil {
		moved, fd, err := toHighDescriptor(p.ours)
		if err != nil {
			p.close()
			return workerPipe{}, fmt.Errorf("make a pipe: %w", err)
		}

		p.ours = moved

		// The path names our end, but opening it yields whichever end the mode asks for.
		p.path = fmt.Sprintf("/proc/%s/fd/%d", self, fd)
	}

	return p, nil
}

// toHighDescriptor moves a file to a random high descriptor number, which is unlikely to be reused. A process that has
// left its worker's process group may still open the old path, and must not reach another worker's pipe.
func toHighDescriptor(file *os.File) (moved *os.File, fd int, err error) {
	// Other files get the lowest free number. FilesFor makes sure that the upper half always has room.
	half := min(connlimit.MaxFiles(), 1<<16) / 2
	pipes.Control(file, func(old int) {
		fd, err = unix.FcntlInt(uintptr(old), unix.F_DUPFD_CLOEXEC, half+rand.IntN(half))
		if err != nil {
			// All numbers from the random one up to the limit may be in use.
			fd, err = unix.FcntlInt(uintptr(old), unix.F_DUPFD_CLOEXEC, half)
		}
	})

	if err != nil {
		return nil, 0, err //nolint:wrapcheck // The caller wraps it.
	}

	// fd is a copy.
	_ = file.Close()

	return os.NewFile(uintptr(fd), file.Name()), fd, nil
}

// close closes both ends. They may already be closed.
func (p workerPipe) close() {
	_ = p.theirs.Close()
	_ = p.ours.Close()
}

const (
	// reopenInterval is how often to check whether a process has reopened a closed pipe.
	reopenInterval = 50 * time.Millisecond

	// maxRest limits how much is read from descriptor 3 after the worker's process group has exited. It is the maximum
	// capacity of a pipe, so anything beyond it comes from a process that has left the group.
	maxRest = 1 << 20
)

// reports reads descriptor 3 until the worker's process group has exited, and then reads what remains in the pipe.
type reports struct {
	from    *os.File
	process *guard.Process // done before the read deadline of from expires
	rest    int            // bytes read after the exit
}

func (r *reports) Read(p []byte) (n int, err error) {
	for {
		n, err := r.from.Read(p)
		if n > 0 {
			return n, nil
		}

		// The worker may have written its last line and exited just after that read, or the read deadline may have cut the
		// read short. So look into the pipe once more.
		select {
		case <-r.process.Done():
			return r.readRest(p)
		default:
		}

		if !errors.Is(err, io.EOF) {
			return 0, err //nolint:wrapcheck // It is an io.Reader.
		}

		// EOF means only that no process has descriptor 3 open right now. If a launcher has closed it, its program may
		// still open it through /proc.
		select {
		case <-r.process.Done():
		case <-time.After(reopenInterval):
		}
	}
}

// readRest reads without blocking. It returns [os.ErrDeadlineExceeded] if a daemon still has the descriptor open.
func (r *reports) readRest(p []byte) (n int, err error) {
	pipes.Control(r.from, func(fd int) { n, err = unix.Read(fd, p) })
	r.rest += max(n, 0)

	// If a worker's start is canceled while the guard starts another one, that process has a copy of the descriptor
	// until its program is loaded. Only a worker that has run can have left a daemon.
	hasDaemon := errors.Is(err, unix.EAGAIN) && r.process.Pid() != 0

	switch {
	case hasDaemon, r.rest > maxRest:
		return 0, os.ErrDeadlineExceeded
	case n <= 0:
		return 0, io.EOF
	}

	return n, nil
}

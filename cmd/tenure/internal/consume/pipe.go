package consume

import (
	"io"
	"os"
	"syscall"

	"github.com/tenure-go/tenure/cmd/tenure/internal/pipes"
)

// pipeOf returns w if it is a pipe, and otherwise nil.
func pipeOf(w io.Writer) syscall.Conn {
	file, ok := w.(interface {
		syscall.Conn
		Stat() (os.FileInfo, error)
	})
	if !ok {
		return nil
	}

	if info, err := file.Stat(); err != nil || info.Mode()&os.ModeNamedPipe == 0 {
		return nil
	}

	return file
}

// unread returns the number of unread bytes in the pipe, or 0 if there is no pipe or the system does not report it.
func (o *output) unread() int {
	if o.pipe == nil {
		return 0
	}

	return pipes.Unread(o.pipe)
}

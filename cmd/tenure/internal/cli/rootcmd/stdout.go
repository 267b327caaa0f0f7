package rootcmd

import (
	"errors"
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// blockingFile is standard output or standard error. Another process can switch a shared pipe or terminal to
// non-blocking mode. Writes then fail with EAGAIN while the reader is slow, so Write waits and retries.
type blockingFile struct{ *os.File }

func (s blockingFile) Write(p []byte) (written int, err error) {
	for {
		n, err := s.File.Write(p[written:])
		written += n
		if !errors.Is(err, unix.EAGAIN) {
			return written, err //nolint:wrapcheck // It is an io.Writer.
		}

		ready := []unix.PollFd{{Fd: int32(s.Fd()), Events: unix.POLLOUT}} //nolint:gosec // Descriptors are small.
		if _, err := unix.Poll(ready, -1); err != nil && !errors.Is(err, unix.EINTR) {
			return written, err //nolint:wrapcheck // Likewise.
		}
	}
}

// WriteString and ReadFrom override the methods of [os.File], which do not retry.

func (s blockingFile) WriteString(text string) (int, error) { return s.Write([]byte(text)) }

func (s blockingFile) ReadFrom(from io.Reader) (int64, error) {
	return io.Copy(struct{ io.Writer }{s}, from) //nolint:wrapcheck // It is an io.ReaderFrom.
}

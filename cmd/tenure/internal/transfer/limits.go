package transfer

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
)

// ErrTooLarge means that a file exceeds its [Limits].
var ErrTooLarge = errors.New("it is too large")

// Limits bound the memory that the records of a file can take.
type Limits struct {
	Lines int   // an object that spans several lines counts once
	Bytes int64 // a whole number of MiB
}

// DefaultLimits returns limits that leave room for a million departed partitions, in addition to the largest group.
func DefaultLimits() Limits { return Limits{Lines: 2_000_000, Bytes: 1 << 30} }

// Check reads a file without decoding its records, and returns a reader with the same text. Only the text of a pipe is
// kept in memory. Invalid lines are left to [ReadLines].
//
// Errors: [ErrTooLarge]; those of the file.
func (l Limits) Check(file io.ReadSeeker) (io.Reader, error) {
	start, err := file.Seek(0, io.SeekCurrent)
	if err != nil {
		var kept chunks //nolint:prealloc // The reader fills it.
		err := l.check(io.TeeReader(file, &kept))

		return io.MultiReader(append(kept, file)...), err
	}

	if err := l.check(file); err != nil {
		return nil, err
	}

	if _, err := file.Seek(start, io.SeekStart); err != nil {
		return nil, fmt.Errorf("read it again: %w", err)
	}

	return file, nil
}

// check reads up to the end, a limit, or a syntax error, at which [ReadLines] stops too.
func (l Limits) check(r io.Reader) error {
	limited := &io.LimitedReader{R: r, N: l.Bytes + 1}
	values := newValueReader(limited)

	for lines := 0; lines <= l.Lines; lines++ {
		_, _, err := values.next()

		switch {
		case limited.N == 0:
			return fmt.Errorf("%w: the limit is %s MiB", ErrTooLarge, screen.Number(int(l.Bytes>>20)))
		case err != nil:
			return nil //nolint:nilerr // ReadLines reports it, with the errors of earlier lines.
		}
	}

	return fmt.Errorf("%w: the limit is %s lines", ErrTooLarge, screen.Number(l.Lines))
}

// Meter returns a writer that passes lines on to w, and calls exceeded once if they go beyond the limits.
func (l Limits) Meter(w io.Writer, exceeded func()) io.Writer {
	return &meter{w: w, left: l, exceeded: sync.OnceFunc(exceeded)}
}

type meter struct {
	w        io.Writer
	left     Limits
	exceeded func()
}

func (m *meter) Write(text []byte) (int, error) {
	n, err := m.w.Write(text)

	m.left.Lines -= bytes.Count(text[:n], []byte{'\n'})
	m.left.Bytes -= int64(n)

	if m.left.Lines < 0 || m.left.Bytes < 0 {
		m.exceeded()
	}

	return n, err //nolint:wrapcheck // The caller names what it writes.
}

// chunks keeps what is written to it. A single buffer would need twice the memory while it grows.
type chunks []io.Reader

func (c *chunks) Write(text []byte) (int, error) {
	*c = append(*c, bytes.NewReader(bytes.Clone(text)))
	return len(text), nil
}

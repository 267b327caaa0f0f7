// Package lines reads size-limited lines from clients and workers.
package lines

import (
	"bufio"
	"errors"
	"fmt"
)

// ErrTooLong means that a line exceeds the limit. The caller can continue with the next line.
var ErrTooLong = errors.New("the line is too long")

// Read returns the next line, including its newline. If the line is longer than limit bytes, it returns a prefix, which
// may be empty, and [ErrTooLong]. If the input ends without a newline, Read returns the remaining bytes and the
// reader's error.
func Read(from *bufio.Reader, limit int) ([]byte, error) {
	var line []byte
	for isLong := false; ; {
		part, err := from.ReadSlice('\n')
		if isLong = isLong || len(line)+len(part) > limit; !isLong {
			line = append(line, part...)
		}
		switch {
		case errors.Is(err, bufio.ErrBufferFull):
		case err == nil && isLong:
			return line, fmt.Errorf("%w: it has more than %d bytes", ErrTooLong, limit)
		default:
			return line, err //nolint:wrapcheck // It is the reader's.
		}
	}
}

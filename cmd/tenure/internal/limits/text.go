package limits

import (
	"bufio"
	"errors"
	"fmt"
	"strings"
)

// ErrLineTooLong means that a line exceeds the limit. The caller can continue with the next line.
var ErrLineTooLong = errors.New("the line is too long")

// ReadLine returns the next line, including its newline. If the line is longer than limit bytes, it returns a prefix,
// which may be empty, and [ErrLineTooLong]. If the input ends without a newline, it returns the remaining bytes and
// the reader's error.
func ReadLine(from *bufio.Reader, limit int) ([]byte, error) {
	var line []byte
	var isLong bool

	for {
		// The rest of a long line is read and discarded, so that the next call starts at the next line.
		part, err := from.ReadSlice('\n')
		if len(line)+len(part) > limit {
			isLong = true
		}

		if !isLong {
			line = append(line, part...)
		}

		switch {
		case errors.Is(err, bufio.ErrBufferFull):
			// The line continues.
		case err == nil && isLong:
			return line, fmt.Errorf("%w: it has more than %d bytes", ErrLineTooLong, limit)
		default:
			return line, err //nolint:wrapcheck // It is the reader's.
		}
	}
}

// Truncate shortens client-supplied text to 200 bytes for logging.
func Truncate(text string) string {
	const maxBytes = 200
	if len(text) <= maxBytes {
		return text
	}

	return strings.ToValidUTF8(text[:maxBytes], "") + "…"
}

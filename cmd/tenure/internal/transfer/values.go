package transfer

import (
	"bufio"
	"bytes"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"

	"github.com/tenure-go/tenure/internal/textfile"
)

// maxLine is the maximum length of a value in bytes. A record is at most 256 KiB, and JSON escaping expands a byte to
// at most six.
const maxLine = 2 << 20

const whiteSpace = " \t\r\n"

// valueReader reads the JSON values of a file. A value can span several lines, as after an edit with jq.
type valueReader struct {
	decoder *jsontext.Decoder
	input   *io.LimitedReader // ends if one value is too long

	unread bytes.Buffer // what the decoder has taken from input, after the last value
	line   int          // at the start of unread
}

func newValueReader(r io.Reader) *valueReader {
	v := &valueReader{input: &io.LimitedReader{R: textfile.Decode(r)}, line: 1}
	v.decoder = jsontext.NewDecoder(io.TeeReader(v.input, &v.unread))

	return v
}

// next returns the next value, or [io.EOF]. line is where the value begins, even if it is invalid.
func (v *valueReader) next() (value []byte, line int, err error) {
	v.input.N = maxLine
	start := v.decoder.InputOffset()

	if v.decoder.PeekKind() == '[' {
		err = errors.New("it is a JSON array; to get its objects, use jq '.[]'")
	} else if value, err = v.decoder.ReadValue(); err != nil && v.isTooLong() {
		err = fmt.Errorf("it is longer than %d MiB", maxLine>>20)
	}

	text := v.unread.Bytes()
	space := text[:len(text)-len(bytes.TrimLeft(text, whiteSpace))]
	line = v.line + bytes.Count(space, []byte("\n"))

	v.line += bytes.Count(v.unread.Next(int(v.decoder.InputOffset()-start)), []byte("\n"))
	return value, line, err
}

// isTooLong reports whether an invalid value, or the line in which it begins, exceeds the limit. Such a line is no
// typo but the wrong kind of file, which its first invalid character would not show.
func (v *valueReader) isTooLong() bool {
	if !bytes.ContainsRune(bytes.TrimLeft(v.unread.Bytes(), whiteSpace), '\n') {
		// An error here changes nothing about the value's.
		_, _ = bufio.NewReader(io.TeeReader(v.input, &v.unread)).ReadBytes('\n')
	}

	return v.input.N == 0
}

package consume

import (
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"strconv"
	"unicode/utf8"

	"github.com/go-json-experiment/json/jsontext"

	"github.com/tenure-go/tenure/cmd/tenure/internal/filestream"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/record"
)

// lineEncoder encodes a file's lines as events. Its output matches [event.encode], which a test verifies. Reflection
// would be eight times slower and would dominate the run time of "tenure consume" on files.
type lineEncoder struct {
	begin []byte // the prefix shared by all events of the partition
}

func newLineEncoder(partition string) lineEncoder {
	begin := appendString([]byte(`{"partition":`), []byte(partition))

	return lineEncoder{begin: append(begin, `,"sequence_number":`...)}
}

func (e lineEncoder) append(to []byte, line *filestream.Line) []byte {
	to = record.AppendInteger(append(to, e.begin...), line.Number)
	to = strconv.AppendInt(append(to, `,"offset":"`...), line.Offset, 10)
	if utf8.Valid(line.Text) {
		to = appendString(append(to, `","body":`...), line.Text)
	} else {
		to = append(base64.StdEncoding.AppendEncode(append(to, `","body_base64":"`...), line.Text), '"')
	}

	return append(to, '}', '\n')
}

// appendString appends text as a JSON string.
func appendString(to, text []byte) []byte {
	if isPlain(text) {
		return append(append(append(to, '"'), text...), '"')
	}

	begin := len(to)

	// The only error is invalid UTF-8, which it replaces.
	to, _ = jsontext.AppendQuote(to, text)

	// Escape U+2028 and U+2029, which start with these bytes: some programs treat them as line breaks.
	if bytes.Contains(to[begin:], []byte("\xe2\x80")) {
		escaped := bytes.ReplaceAll(to[begin:], []byte("\u2028"), []byte(`\u2028`))
		to = append(to[:begin], bytes.ReplaceAll(escaped, []byte("\u2029"), []byte(`\u2029`))...)
	}

	return append(to[:begin], screen.Escape(to[begin:])...)
}

// isPlain reports whether text needs no escaping: it is ASCII without control characters, quotes or
// backslashes. It checks eight bytes at a time.
func isPlain(text []byte) bool {
	const (
		each = 0x0101010101010101
		high = 0x80 * each
	)

	for ; len(text) >= 8; text = text[8:] {
		word := binary.LittleEndian.Uint64(text)
		quote := word ^ '"'*each
		backslash := word ^ '\\'*each

		// A subtraction sets a byte's high bit if the byte is less than the subtrahend. A borrow from such a byte may set
		// other high bits too, which does not change the result.
		// The addition sets the high bit of DEL.
		if (word|(word+each)|(word-' '*each)|(quote-each)|(backslash-each))&high != 0 {
			return false
		}
	}

	for _, c := range text {
		if c < ' ' || c > '~' || c == '"' || c == '\\' {
			return false
		}
	}

	return true
}

package screen

import (
	"fmt"
	"io"
	"regexp"
	"unicode"
	"unicode/utf8"
)

// color matches a sequence that sets the color or style of the text that follows.
var color = regexp.MustCompile(`^\x1b\[[0-9;:]*m`)

// isUnsafe reports whether a character can move a terminal's cursor, send it a command, reorder the text around it, or
// begin a line in a log viewer.
func isUnsafe(r rune) bool {
	return unicode.IsControl(r) || unicode.In(r, unicode.Bidi_Control, unicode.Zl, unicode.Zp)
}

// escape makes finished output safe for a terminal. It writes control characters, bidirectional controls and invalid
// bytes as \uXXXX, which does not change the value of JSON. It keeps newlines, tabs and colors, so use [Printable] for
// text that must stay on its line. If there is nothing to escape, it returns text itself.
func escape(text []byte) []byte {
	var escaped []byte
	copied := 0

	for i := 0; i < len(text); {
		c := text[i]
		isPlain := (' ' <= c && c <= '~') || c == '\n' || c == '\t'
		if isPlain {
			i++
			continue
		}

		r, size := utf8.DecodeRune(text[i:])
		isInvalid := r == utf8.RuneError && size == 1
		isColor := r == '\x1b' && color.Match(text[i:])
		if isInvalid || (isUnsafe(r) && !isColor) {
			escaped = append(escaped, text[copied:i]...)
			escaped = fmt.Appendf(escaped, `\u%04x`, r)
			copied = i + size
		}

		i += size
	}

	if escaped == nil {
		return text
	}

	return append(escaped, text[copied:]...)
}

// Escaping returns a writer that applies [escape] to each write. A write must not end within a character.
func Escaping(w io.Writer) io.Writer { return escaping{w: w} }

type escaping struct{ w io.Writer }

func (e escaping) Write(text []byte) (int, error) {
	if _, err := e.w.Write(escape(text)); err != nil {
		return 0, err //nolint:wrapcheck // Callers must see the underlying writer's error.
	}

	return len(text), nil
}

package inspect

import (
	"net/url"
	"strings"
	"unicode"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/trim"
)

// Readable returns the name of a group as an operator would type it, given the percent-encoded one that JSON and
// metrics have. It stays encoded where it would be invisible or ambiguous. Commands accept both. Any other text is
// returned unchanged.
func Readable(name string) string {
	group, err := tenure.ParseGroup(name)
	if err != nil || group.String() != name {
		return name
	}

	return readableSegment(group.Namespace) + "/" + readableSegment(group.Stream) + "/" + readableSegment(group.Name)
}

func readableSegment(segment string) string {
	if !trim.IsClean(segment) {
		return url.PathEscape(segment)
	}

	var text strings.Builder
	for _, r := range segment {
		if r == '/' || r == '%' || !unicode.IsPrint(r) {
			text.WriteString(url.PathEscape(string(r)))
		} else {
			text.WriteRune(r)
		}
	}

	return text.String()
}

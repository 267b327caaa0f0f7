package tenure

import (
	"net/url"
	"strings"
	"unicode/utf8"

	"github.com/tenure-go/tenure/internal/tidy"
)

// localNamespace is the namespace of groups whose stream is not an event hub.
const localNamespace = "local"

// Group identifies a consumer group: of one event hub in one namespace or, for other streams, of one topic in one
// cluster. Names are case-sensitive and stored unchanged. [Group.Fold] applies the rules of Event Hubs.
type Group struct {
	FullyQualifiedNamespace string
	EventHubName            string
	ConsumerGroup           string
}

// NewGroup returns a group of consumers of a stream that is not an event hub, such as a topic, a folder or a job. Its
// namespace is "local".
func NewGroup(stream, name string) Group {
	return Group{FullyQualifiedNamespace: localNamespace, EventHubName: stream, ConsumerGroup: name}
}

// ParseGroup parses the result of [Group.String]. If there are only two segments, the namespace is "local". Characters
// may be percent-encoded even if they need not be, and all but "/" and "%" may be written as they are, except for white
// space and quotation marks around a segment. The error is an [ArgumentError].
func ParseGroup(s string) (Group, error) {
	parts := strings.Split(s, "/")
	if len(parts) == 2 {
		parts = append([]string{localNamespace}, parts...)
	}
	if len(parts) != 3 {
		want := "namespace/hub/group, or hub/group in the namespace " + localNamespace
		return Group{}, &ArgumentError{Field: "group", Value: s, Want: want}
	}
	for i, part := range parts {
		name, err := url.PathUnescape(part)
		switch {
		case err != nil:
			want := "segments encoded as in a URL path: " + err.Error()
			return Group{}, &ArgumentError{Field: "group", Value: s, Want: want}
		case name == "" || !utf8.ValidString(name):
			return Group{}, &ArgumentError{Field: "group", Value: s, Want: "non-empty segments in UTF-8"}
		case !tidy.Is(part):
			want := "segments without spaces, line breaks and quotation marks around them"
			return Group{}, &ArgumentError{Field: "group", Value: s, Want: want}
		}
		parts[i] = name
	}
	return Group{FullyQualifiedNamespace: parts[0], EventHubName: parts[1], ConsumerGroup: parts[2]}, nil
}

// String returns "namespace/hub/group" with percent-encoded segments, as in the keys of the group's records.
func (g Group) String() string {
	return url.PathEscape(g.FullyQualifiedNamespace) + "/" + url.PathEscape(g.EventHubName) + "/" +
		url.PathEscape(g.ConsumerGroup)
}

// Fold returns the group with normalized names, as the checkpoint stores of all Event Hubs clients use them:
//
//   - ASCII letters are in lower case. Event Hubs ignores the case of namespaces, hubs and consumer groups, and the
//     .NET, Java, JavaScript and Python checkpoint stores fold it too. Other letters are unchanged, because languages
//     and locales disagree about them.
//   - The namespace has no port. An emulator's is localhost:5672 for some clients, and localhost for others.
func (g Group) Fold() Group {
	namespace := g.FullyQualifiedNamespace
	if host, port, found := strings.Cut(namespace, ":"); found && isNumber(port) {
		namespace = host
	}
	return Group{
		FullyQualifiedNamespace: foldASCII(namespace),
		EventHubName:            foldASCII(g.EventHubName),
		ConsumerGroup:           foldASCII(g.ConsumerGroup),
	}
}

func isNumber(s string) bool {
	return s != "" && strings.Trim(s, "0123456789") == ""
}

func foldASCII(s string) string {
	if !strings.ContainsFunc(s, func(r rune) bool { return 'A' <= r && r <= 'Z' }) {
		return s // as most names, and it needs no copy
	}
	folded := []byte(s)
	for i, c := range folded {
		if 'A' <= c && c <= 'Z' {
			folded[i] = c + 'a' - 'A'
		}
	}
	return string(folded)
}

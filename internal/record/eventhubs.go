package record

import (
	"math"
	"net"
	"strings"

	"github.com/tenure-go/tenure"
)

// This file has the conventions that the checkpoint stores of all Event Hubs clients share: how names are case-folded,
// and which values are placeholders.

// IsHub reports whether a group may belong to an event hub. An emulator can have any host name, so this excludes only
// the namespace of [tenure.NewGroup], and those like "kafka:eu", which cannot be the address of a host.
func IsHub(g tenure.Group) bool {
	_, afterColon, _ := strings.Cut(g.Namespace, ":")
	isHostOrURL := afterColon == "" || isNumber(afterColon) || strings.ContainsAny(g.Namespace, "[/")
	mayBeAddress := isHostOrURL || net.ParseIP(g.Namespace) != nil

	return mayBeAddress && g != tenure.NewGroup(g.Stream, g.Name)
}

// FoldGroup returns the group with normalized names:
//
//   - ASCII letters are in lower case. Event Hubs ignores the case of namespaces, hubs and consumer groups, and the
//     .NET, Java, JavaScript and Python checkpoint stores fold it too. Other letters are unchanged, because languages
//     and locales disagree about them.
//   - The namespace has no port. An emulator's is localhost:5672 for some clients, and localhost for others.
//
// A group that is not an event hub's is returned as it is, see [IsHub].
func FoldGroup(g tenure.Group) tenure.Group {
	if !IsHub(g) {
		return g
	}

	if host, port, found := strings.Cut(g.Namespace, ":"); found && isNumber(port) {
		g.Namespace = host
	}

	return tenure.Group{Namespace: foldASCII(g.Namespace), Stream: foldASCII(g.Stream), Name: foldASCII(g.Name)}
}

func isNumber(s string) bool {
	return s != "" && strings.Trim(s, "0123456789") == ""
}

func foldASCII(s string) string {
	// The common case needs no copy.
	if !strings.ContainsFunc(s, func(r rune) bool { return 'A' <= r && r <= 'Z' }) {
		return s
	}

	folded := []byte(s)
	for i, c := range folded {
		if 'A' <= c && c <= 'Z' {
			folded[i] = c + 'a' - 'A'
		}
	}

	return string(folded)
}

// BeforeFirst is [tenure.Earliest] with the offset that the SDKs' processors need.
func BeforeFirst() tenure.Position { return tenure.Earliest().WithOffset("-1") }

// CleanPosition removes the placeholders that Event Hubs clients store for an unknown offset or sequence number. The
// result may be zero. Offset -1 becomes [BeforeFirst].
func CleanPosition(at tenure.Position) tenure.Position {
	var clean tenure.Position
	if at.HasSequenceNumber() && at.SequenceNumber() != math.MinInt64 {
		clean = tenure.At(at.SequenceNumber())
	}

	switch at.Offset() {
	case "no offset", "-9223372036854775808", "None", "null", "undefined":
		// The offset is unknown. .NET writes the first two, and Python writes None.
	case "-1":
		clean = BeforeFirst()
	default:
		clean = clean.WithOffset(at.Offset())
	}

	return clean.WithGeneration(at.Generation())
}

// CleanCheckpoint applies [CleanPosition], and removes an empty offset, which .NET writes as a placeholder. Checkpoints
// that do not belong to an event hub are returned unchanged.
func CleanCheckpoint(c tenure.Checkpoint) tenure.Checkpoint {
	if IsHub(c.Group) {
		c.Position = CleanPosition(c.Position)
		c.EmptyOffset = false
	}

	return c
}

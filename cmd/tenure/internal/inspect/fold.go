package inspect

import (
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/cases"
	"golang.org/x/text/unicode/norm"
)

// Folder removes the differences of case, accents and width from texts, for comparisons. The zero value is ready to
// use. It is not safe for concurrent use.
type Folder struct {
	// The library would take a second for 100,000 names, but those have few different characters.
	known map[rune]string
}

// Fold returns the folded form of a text.
func (f *Folder) Fold(text string) string {
	if !strings.ContainsFunc(text, func(r rune) bool { return r >= utf8.RuneSelf }) {
		return strings.ToLower(text)
	}

	var folded strings.Builder
	folded.Grow(len(text))

	for _, r := range text {
		if r < utf8.RuneSelf {
			folded.WriteRune(unicode.ToLower(r))
		} else {
			folded.WriteString(f.foldRune(r))
		}
	}

	return folded.String()
}

func (f *Folder) foldRune(r rune) string {
	if folded, isKnown := f.known[r]; isKnown {
		return folded
	}

	if f.known == nil {
		f.known = make(map[rune]string)
	}

	f.known[r] = strings.Map(withoutAccent, cases.Fold().String(norm.NFKD.String(string(r))))

	return f.known[r]
}

// withoutAccent maps a character of a decomposed and case-folded text, for [strings.Map].
func withoutAccent(r rune) rune {
	// Unicode does not decompose these, but a user without their keys types the plain letters.
	switch r {
	case 'ı':
		return 'i'
	case 'ø':
		return 'o'
	case 'ł':
		return 'l'
	case 'đ':
		return 'd'
	case '’':
		return '\''
	}

	if unicode.Is(unicode.Mn, r) {
		return -1
	}

	return r
}

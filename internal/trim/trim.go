// Package trim strips white space from configuration values and detects surrounding quotation marks. Users often copy
// both along with a value, and only a shell removes the quotation marks.
package trim

import (
	"strings"
	"unicode"
	"unicode/utf8"
)

// Space removes white space and byte order marks around a value.
func Space(value string) string {
	return strings.TrimFunc(value, func(r rune) bool { return unicode.IsSpace(r) || r == '\ufeff' })
}

// HasQuotes reports whether a value begins or ends with a quotation mark.
func HasQuotes(value string) bool {
	first, _ := utf8.DecodeRuneInString(value)
	last, _ := utf8.DecodeLastRuneInString(value)
	return strings.ContainsRune(quotes, first) || strings.ContainsRune(quotes, last)
}

const quotes = "\"'`“”‘’"

// IsClean reports whether a value has neither white space nor quotation marks around it.
func IsClean(value string) bool { return Space(value) == value && !HasQuotes(value) }

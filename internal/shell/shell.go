// Package shell builds the command lines that errors, logs and screens advise an operator to paste. Their words may
// come from an attacker: a partition ID can be the name of an uploaded file.
package shell

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Patterns for the results of Quote. A bare word cannot begin with "=", which zsh expands, or end with a period, which
// would look like the end of the surrounding sentence.
const (
	bareWord = `(?:[\w@%+:,./-][\w@%+=:,./-]*)?[\w@%+=:,/-]`
	anyWord  = `'[^'\\]*'|\$'(?:[^'\\]|\\[0-7]{3})*'|` + bareWord
)

var needsNoQuotes = regexp.MustCompile(`^` + bareWord + `$`)

// Quote returns text as one word for a shell. The result is printable, and has quotes only if it needs them.
//
// An apostrophe, a backslash or an unprintable character is written in octal, in the dollar-single-quotes of
// POSIX.1-2024. An older shell, such as dash 0.5.12, reads a different word there, but still executes nothing.
func Quote(text string) string {
	if needsNoQuotes.MatchString(text) {
		return text
	}

	// The usual way to write an apostrophe is to close the quotes, escape it with a backslash, and open them again. But a
	// log doubles that backslash, and the rest of the text would then be pasted without quotes. Here, the only apostrophes
	// are the first and the last.
	var escaped strings.Builder
	for rest := text; rest != ""; {
		r, size := utf8.DecodeRuneInString(rest)
		switch {
		case r == 0:
			// No argument can contain it. A shell would drop it or end the word there, and name something else.
			escaped.WriteRune(utf8.RuneError)
		case r == '\'', r == '\\', r == utf8.RuneError, !unicode.IsPrint(r):
			for i := range size {
				fmt.Fprintf(&escaped, `\%03o`, rest[i])
			}
		default:
			escaped.WriteRune(r)
		}

		rest = rest[size:]
	}

	if escaped.String() == text {
		return "'" + text + "'"
	}

	return "$'" + escaped.String() + "'"
}

// Line is a command line. The zero value is empty.
type Line struct {
	// The words, without quotes. Flags are added to head. tail is empty, or begins with "--".
	head, tail []string
}

// Command returns the line that runs a constant command, such as "tenure partition list". The operands may begin with a
// dash. To add flags, use [Line.With].
func Command(command string, operands ...string) Line {
	line := Line{head: strings.Fields(command)}

	looksLikeFlag := func(operand string) bool { return strings.HasPrefix(operand, "-") }
	if slices.ContainsFunc(operands, looksLikeFlag) {
		line.tail = append([]string{"--"}, operands...)
		return line
	}

	return line.With(operands...)
}

// With returns the line with flags and their values added.
func (l Line) With(flags ...string) Line {
	l.head = slices.Concat(l.head, flags)
	return l
}

// Words returns the quoted words. A backslash may continue the line between any two of them.
func (l Line) Words() []string {
	words := slices.Concat(l.head, l.tail)
	for i, word := range words {
		words[i] = Quote(word)
	}

	return words
}

func (l Line) String() string { return strings.Join(l.Words(), " ") }

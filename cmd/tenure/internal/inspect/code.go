package inspect

import (
	"regexp"
	"strings"

	"github.com/charmbracelet/x/ansi"
)

// Span is a run of either prose or code.
type Span struct {
	Text string `json:"text"`
	Code bool   `json:"code,omitempty"` // it is a command or a flag
}

// argument matches a word of a command line, without the punctuation that follows it.
const argument = `(?:[,.;:]*(?:'[^']*'|[^\s,.;:()]))+`

var (
	code      = regexp.MustCompile(`(?:^|[ (])((?:tenure|etcdctl)(?: ` + argument + `)+|--[a-z]` + argument + `)`)
	arguments = regexp.MustCompile(`\B--?[a-z][\w-]* (?:[^\s'-]\S*)|(?:'[^']*'|\S)+`) // a flag stays with its value
)

// Spans splits advice into prose and code. A command starts with "tenure" or "etcdctl" and runs to the end of its
// clause, so any prose after it must be set off by punctuation.
func Spans(advice string) (all []Span) {
	end := 0
	for _, at := range code.FindAllStringSubmatchIndex(advice, -1) {
		// The submatch excludes the space or parenthesis before the code.
		start := at[2]
		all = append(all, Span{Text: advice[end:start]})

		end = at[3]
		all = append(all, Span{Text: advice[start:end], Code: true})
	}

	if end < len(advice) {
		all = append(all, Span{Text: advice[end:]})
	}

	return all
}

// wrapAdvice wraps advice to width, or not at all if width is 0. It keeps each command on one line if it fits, and
// otherwise continues it after a backslash, as in a shell.
func wrapAdvice(advice string, width int) (lines []string) {
	if width == 0 {
		return []string{advice}
	}

	// A command must count as one word, so glue stands in for its spaces. Printable text has no line breaks of its own.
	const glue = "\n"
	var glued strings.Builder
	for _, span := range Spans(advice) {
		if span.Code {
			span.Text = strings.ReplaceAll(span.Text, " ", glue)
		}

		_, _ = glued.WriteString(span.Text)
	}

	words := strings.Split(glued.String(), " ")
	for i, word := range words {
		words[i] = strings.ReplaceAll(word, glue, " ")
	}

	for _, line := range fill(words, width) {
		if ansi.StringWidth(line) <= width {
			lines = append(lines, line)
			continue
		}

		const indent = "  "
		const continued = ` \`
		parts := fill(arguments.FindAllString(line, -1), width-len(indent)-len(continued))
		lines = append(lines, strings.Split(strings.Join(parts, continued+"\n"+indent), "\n")...)
	}

	return lines
}

// fill joins words into lines of at most width columns. A longer word gets its own line.
func fill(words []string, width int) (lines []string) {
	for _, word := range words {
		last := len(lines) - 1
		fits := last >= 0 && ansi.StringWidth(lines[last])+1+ansi.StringWidth(word) <= width
		if fits {
			lines[last] += " " + word
		} else {
			lines = append(lines, word)
		}
	}

	return lines
}

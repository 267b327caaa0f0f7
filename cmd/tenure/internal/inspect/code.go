package inspect

import (
	"regexp"
	"strings"

	"github.com/charmbracelet/x/ansi"
)

// Span is a part of a text.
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

// Spans splits advice into prose and code. A command begins with "tenure" or "etcdctl", and ends with its clause, so
// prose must not follow it without punctuation.
func Spans(advice string) (all []Span) {
	end := 0
	for _, at := range code.FindAllStringSubmatchIndex(advice, -1) {
		all = append(all, Span{Text: advice[end:at[2]]}, Span{Text: advice[at[2]:at[3]], Code: true})
		end = at[3]
	}
	if end < len(advice) {
		all = append(all, Span{Text: advice[end:]})
	}
	return all
}

// wrapAdvice returns advice as lines that fit into a width. A command stays on one line. One that is too long for that
// continues after a backslash, as in a shell. A width of 0 is no limit.
func wrapAdvice(advice string, width int) (lines []string) {
	if width == 0 {
		return []string{advice}
	}
	const glue = "\n" // for the spaces in commands; printable texts have no line breaks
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
		const indent, continued = "  ", ` \`
		parts := fill(arguments.FindAllString(line, -1), width-len(indent)-len(continued))
		lines = append(lines, strings.Split(strings.Join(parts, continued+"\n"+indent), "\n")...)
	}
	return lines
}

// fill joins words to lines of at most a width. A longer word has a line of its own.
func fill(words []string, width int) (lines []string) {
	for _, word := range words {
		if last := len(lines) - 1; last >= 0 && ansi.StringWidth(lines[last])+1+ansi.StringWidth(word) <= width {
			lines[last] += " " + word
		} else {
			lines = append(lines, word)
		}
	}
	return lines
}

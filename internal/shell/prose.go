package shell

import (
	"regexp"
	"slices"
	"strings"
)

// This file finds commands in prose: the errors and the reasons of the libraries, which travel through etcd as text.
// There, a command follows a colon and ends a sentence. A screen may append a clause or a parenthesis, or put
// the whole text into one.

var (
	oneWord = regexp.MustCompile(anyWord)
	inProse = regexp.MustCompile(`(?m): (tenure(?: (?:` + anyWord + `))+)(?:[.;] | \(|\)|\.?$)`)

	// Other words after "tenure" are prose, as in "employee 17: tenure must be positive".
	advised = regexp.MustCompile(`: tenure (?:checkpoint|event|partition) `)

	selectsEnvironment = regexp.MustCompile(`^'?--(?:prefix|endpoints|dev)(?:=|$)`)
)

// Cut finds the first command in a text. It returns the text up to the colon, the command's quoted words, and the text
// after it. Without a command, before is text.
func Cut(text string) (before string, words []string, after string) {
	at := inProse.FindStringSubmatchIndex(text)
	if at == nil {
		return text, nil, ""
	}

	after = strings.TrimPrefix(strings.TrimLeft(text[at[3]:], ".;"), " ")

	return text[:at[0]+1], oneWord.FindAllString(text[at[2]:at[3]], -1), after
}

// Complete adds flags to each command that the libraries advise in a text. They select the etcd and the prefix, without
// which a pasted command would change the group of the same name in another environment.
func Complete(text string, flags []string) string {
	if len(flags) == 0 || !advised.MatchString(text) {
		return text
	}

	var complete strings.Builder
	copied := 0

	for _, at := range inProse.FindAllStringSubmatchIndex(text, -1) {
		if start := advised.FindStringIndex(text[at[0]:at[1]]); start == nil || start[0] > 0 {
			continue
		}

		words := oneWord.FindAllString(text[at[2]:at[3]], -1)

		end := slices.Index(words, "--")
		if end < 0 {
			end = len(words)
		}

		// The libraries name no environment, so an operator or a worker's log has. Our flags would override theirs.
		if slices.ContainsFunc(words[:end], selectsEnvironment.MatchString) {
			continue
		}

		complete.WriteString(text[copied:at[2]])
		complete.WriteString(strings.Join(slices.Insert(words, end, Line{head: flags}.Words()...), " "))
		copied = at[3]
	}

	return complete.String() + text[copied:]
}

// DropTruncated removes the rest of a command in which a text was cut off with an ellipsis. [Complete] would not find
// it, and "--to sequence:12" may be all that is left of "--to sequence:1234".
func DropTruncated(text string) string {
	if !strings.HasSuffix(text, "…") {
		return text
	}

	from := strings.LastIndex(text, "\n") + 1
	if whole := inProse.FindAllStringIndex(text, -1); len(whole) > 0 {
		from = max(from, whole[len(whole)-1][1])
	}

	at := advised.FindStringIndex(text[from:])
	if at == nil {
		return text
	}

	return text[:from+at[0]] + ": …"
}

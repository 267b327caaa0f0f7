//go:build integration

package surface_test

import (
	"regexp"
	"strings"
)

var (
	codeSpan = regexp.MustCompile("`([^`]+)`")
	link     = regexp.MustCompile(`\[([^]]*)\]\([^)]*\)`)
)

// namesIn returns what a piece of Markdown has in backticks.
func namesIn(text string) (names []string) {
	for _, match := range codeSpan.FindAllStringSubmatch(text, -1) {
		names = append(names, match[1])
	}

	return names
}

// rowsIn returns the cells of the table rows that begin with a name in backticks. Links are replaced by their texts.
func rowsIn(page string) (rows [][]string) {
	for line := range strings.Lines(link.ReplaceAllString(page, "$1")) {
		if !strings.HasPrefix(line, "| `") {
			continue
		}

		var cells []string
		for cell := range strings.SplitSeq(line[1:], "|") {
			cells = append(cells, strings.TrimSpace(cell))
		}

		rows = append(rows, cells)
	}

	return rows
}

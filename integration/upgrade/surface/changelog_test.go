//go:build integration

package surface_test

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	// notProse matches code blocks and comments. A comment in a shell script would look like a heading.
	notProse = regexp.MustCompile("(?ms)^ *```.*?^ *```|<!--.*?-->")

	heading  = regexp.MustCompile(`^(#+) `)
	listItem = regexp.MustCompile(`^\s*([-*+]|\d+[.)]) `)
)

// newSteps returns the upgrade steps that a tree has added to the changelog. An earlier step is about an earlier
// change, even if it has the same names.
func newSteps(t *testing.T, before, after tree) []string {
	t.Helper()

	earlier := stepsIn(before.read(t, "CHANGELOG.md"))
	steps := stepsIn(after.read(t, "CHANGELOG.md"))

	return slices.DeleteFunc(steps, func(step string) bool { return slices.Contains(earlier, step) })
}

// stepsIn returns the list items and paragraphs below the headings that begin with "### Upgrading". Each is one line,
// so that wrapping a step anew does not make it another step.
func stepsIn(changelog string) (steps []string) {
	var words []string
	endStep := func() {
		if len(words) > 0 {
			steps = append(steps, strings.Join(words, " "))
		}

		words = nil
	}

	isUpgrading := false
	for line := range strings.Lines(notProse.ReplaceAllString(changelog, "")) {
		if match := heading.FindStringSubmatch(line); match != nil {
			endStep()

			isSubsection := len(match[1]) > len("###")
			isUpgrading = strings.HasPrefix(line, "### Upgrading") || (isUpgrading && isSubsection)
			continue
		}

		if strings.TrimSpace(line) == "" || listItem.MatchString(line) {
			endStep()
		}

		if isUpgrading {
			words = append(words, strings.Fields(listItem.ReplaceAllString(line, ""))...)
		}
	}

	endStep()
	return steps
}

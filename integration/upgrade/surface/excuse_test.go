//go:build integration

package surface_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var wordLog = regexp.MustCompile(`(?i)\blogs?\b`)

// requiredNames returns what a step must have in backticks to excuse a break.
func (b breakage) requiredNames() []string {
	// Fields and labels have names such as "reason", which mean little without their owner.
	needsOwner := b.isPartial || b.kind == jsonField || b.kind == label
	if needsOwner && b.owner != "" {
		return []string{b.owner, b.name}
	}

	return []string{b.name}
}

func (b breakage) isExcusedBy(step string) bool {
	// A log field has no owner, so a step about the JSON field "reason" would otherwise excuse the log field too.
	if b.kind == logField && !wordLog.MatchString(step) {
		return false
	}

	names := namesIn(step)
	if b.kind == flag && slices.Contains(names, b.owner+" "+b.name) {
		return true
	}

	isMissing := func(name string) bool { return !slices.Contains(names, name) }
	return !slices.ContainsFunc(b.requiredNames(), isMissing)
}

// requireExcused fails the test unless a step names each break.
func requireExcused(t *testing.T, breaks []breakage, steps []string) {
	t.Helper()

	if message := complaint(breaks, steps); message != "" {
		t.Fatal(message)
	}
}

// complaint lists the breaks that no step names, and says what to do. It returns "" if there are none.
func complaint(breaks []breakage, steps []string) string {
	var list strings.Builder
	for _, b := range breaks {
		if slices.ContainsFunc(steps, b.isExcusedBy) {
			continue
		}

		needs := "`" + strings.Join(b.requiredNames(), "` and `") + "`"
		if b.kind == logField {
			needs += ` and the word "log"`
		}

		fmt.Fprintf(&list, "- %s: %s\n  Its step must contain %s.\n", b.key, b.what, needs)
	}

	if list.Len() == 0 {
		return ""
	}

	return "These changes break users of the commit that BASELINE names in the Makefile:\n\n" + list.String() + `
Undo each change, or add a step to CHANGELOG.md that tells users what to do. A step is one list item or paragraph below
a heading that begins with "### Upgrading". It needs the names exactly as shown, in backticks.`
}

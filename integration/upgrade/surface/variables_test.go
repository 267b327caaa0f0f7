//go:build integration

package surface_test

import (
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var (
	derivedName  = regexp.MustCompile(`^(TENURE|ETCDCTL)_`)
	variableName = regexp.MustCompile(`^(TENURE|EVENTHUB|AZURE|NO)(_[A-Z0-9]+)+$`)
	workerPrefix = regexp.MustCompile(`^TENURE_[A-Z_]+_$`)
	workerSuffix = regexp.MustCompile(`^[A-Z][A-Z_]*[A-Z]$`)
)

// readVariables returns the environment variables that a tree reads, or sets for other programs.
func readVariables(t *testing.T, tr tree) surface {
	t.Helper()

	s := requestedVariables(t, tr)
	s.requireAtLeast(t, 20, variable, tr)

	// The others are used only while a command runs, so they come from the source.
	literals := productStrings(t, tr)
	ownerless := make(surface)
	for _, name := range slices.Concat(spelledVariables(t, literals), workerVariables(t, literals)) {
		ownerless[key{kind: variable, name: name}] = item{}
	}

	// A requested variable exists even without a literal. If it has one, that is the text of a message, which may go away.
	for k := range s {
		if k.kind == variable {
			ownerless[key{kind: variable, name: k.name}] = item{isHidden: true}
		}
	}

	maps.Copy(s, ownerless)
	return s
}

// requestedVariables returns what each command looks up when it starts, and what package etcdenv looks up. Most of
// these names are derived from flags, and occur nowhere in the source.
func requestedVariables(t *testing.T, tr tree) surface {
	t.Helper()

	found := probe(t, tr)
	require.GreaterOrEqual(t, len(found.Library), 15, "too few variables of etcdenv in the %s tree", tr.name)

	s := make(surface)
	for _, name := range found.Library {
		s[key{kind: variable, owner: "etcdenv", name: name}] = item{}
	}

	for _, c := range found.Commands {
		own := key{kind: command, name: c.Path}
		s[own] = item{follows: []key{{kind: command, name: c.Parent}}, isHidden: c.IsHidden}

		for _, name := range c.Variables {
			// Other variables are only checked for misplaced secrets at the start, which does not show that they work.
			if !derivedName.MatchString(name) {
				continue
			}

			s[key{kind: variable, owner: c.Path, name: name}] = item{
				follows:  []key{own, {kind: variable, owner: c.Parent, name: name}},
				isHidden: c.IsHidden || slices.ContainsFunc(c.Flags, func(f probedFlag) bool { return f.hides(name) }),
			}
		}
	}

	return s
}

// hides reports whether a variable belongs to a flag that users are not told to set this way. TENURE_DEV is only read
// to warn that it has no effect.
func (f probedFlag) hides(name string) bool {
	own := "TENURE_" + strings.ToUpper(strings.ReplaceAll(f.Name, "-", "_"))
	return name == own && (f.IsHidden || f.Name == "dev")
}

// spelledVariables returns the variables whose whole name is a string literal.
func spelledVariables(t *testing.T, literals map[string][]string) (names []string) {
	t.Helper()

	for file, ofFile := range literals {
		// This file repeats names in order to check their values, and would hide that their real use is gone.
		if path.Base(file) == "misplaced.go" {
			continue
		}

		for _, literal := range ofFile {
			if variableName.MatchString(literal) {
				names = append(names, literal)
			}
		}
	}

	require.GreaterOrEqual(t, len(names), 4, "too few variables are string literals; adapt the test to the source")
	return names
}

// workerVariables returns the variables that workers get. One file of package supervise joins them from a prefix and
// suffixes.
func workerVariables(t *testing.T, literals map[string][]string) (names []string) {
	t.Helper()

	for file, ofFile := range literals {
		prefix := slices.IndexFunc(ofFile, workerPrefix.MatchString)
		if prefix < 0 || path.Base(path.Dir(file)) != "supervise" {
			continue
		}

		for _, literal := range ofFile {
			if workerSuffix.MatchString(literal) {
				names = append(names, ofFile[prefix]+literal)
			}
		}
	}

	require.GreaterOrEqual(t, len(names), 6, "too few variables for workers; adapt the test to package supervise")
	return names
}

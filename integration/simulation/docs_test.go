package simulation

import (
	"go/ast"
	"go/parser"
	"go/token"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// docs/design.md names each rule, and no other.
func TestRules_MatchDesign(t *testing.T) {
	t.Parallel()

	design, err := os.ReadFile(fromRoot("docs/design.md"))
	require.NoError(t, err)

	_, section, _ := strings.Cut(string(design), "### Rules")
	section, _, _ = strings.Cut(section, "###")

	named := make(map[string]bool)
	for _, match := range regexp.MustCompile("`([a-z]+[A-Z]\\w*)`").FindAllStringSubmatch(section, -1) {
		named[match[1]] = true
	}

	rules := append(parseRules(t), processesEndCleanly)
	require.ElementsMatch(t, rules, slices.Collect(maps.Keys(named)))
}

// parseRules returns the functions that can report a violation.
func parseRules(t *testing.T) (rules []string) {
	t.Helper()

	paths, err := filepath.Glob("rules_*_test.go")
	require.NoError(t, err)

	for _, path := range paths {
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
		require.NoError(t, err)

		for _, declaration := range file.Decls {
			if f, ok := declaration.(*ast.FuncDecl); ok && mentions(f, "expectf") {
				rules = append(rules, f.Name.Name)
			}
		}
	}

	return rules
}

func mentions(f *ast.FuncDecl, name string) bool {
	for node := range ast.Preorder(f) {
		if identifier, ok := node.(*ast.Ident); ok && identifier.Name == name {
			return true
		}
	}

	return false
}

// Each excuse quotes the documentation.
func TestLimits_AreDocumented(t *testing.T) {
	t.Parallel()

	for _, one := range parseLimits(t) {
		text, err := os.ReadFile(fromRoot(one.file))
		require.NoError(t, err)

		words := strings.Join(strings.Fields(strings.ReplaceAll(string(text), "//", "")), " ")
		if !strings.Contains(words, one.quote) {
			t.Errorf("%s does not say %q, so %q is no excuse", one.file, one.quote, one.name)
		}
	}
}

// parseLimits returns all values of the type limit.
func parseLimits(t *testing.T) (all []limit) {
	t.Helper()

	text, err := os.ReadFile("excuses_test.go")
	require.NoError(t, err)

	for _, match := range regexp.MustCompile(`limit\{"(.+)", "(.+)", "(.+)"\}`).FindAllStringSubmatch(string(text), -1) {
		all = append(all, limit{match[1], match[2], match[3]})
	}

	require.Len(t, all, strings.Count(string(text), "limit{"), "each limit must be on one line")
	return all
}

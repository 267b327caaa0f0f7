package simulation

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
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

// Each excuse quotes the documentation for users. A private comment says what the code does, and so would excuse any
// behavior.
func TestLimits_AreDocumented(t *testing.T) {
	t.Parallel()

	for _, one := range parseLimits(t) {
		words := strings.Join(strings.Fields(textForUsers(t, one.file)), " ")
		if !strings.Contains(words, one.quote) {
			t.Errorf("%s does not tell users %q, so %q is no excuse", one.file, one.quote, one.name)
		}
	}
}

// forContributors matches the files that users do not read.
var forContributors = regexp.MustCompile(
	`^(CONTRIBUTING|INTERNALS|docs/(releasing|simulation|testing))\.md$|(^|/)(cmd|integration|internal)/|_test\.go$`)

// textForUsers returns a whole page, or the doc comments of the names that a file of a public package exports.
func textForUsers(t *testing.T, path string) string {
	t.Helper()

	if forContributors.MatchString(path) {
		return ""
	}

	text, err := os.ReadFile(fromRoot(path))
	require.NoError(t, err)

	if filepath.Ext(path) == ".md" {
		return string(text)
	}

	file, err := parser.ParseFile(token.NewFileSet(), path, text, parser.ParseComments)
	require.NoError(t, err)

	// This removes the unexported declarations and fields, but keeps the exported methods of unexported types.
	ast.FileExports(file)

	var comments []string
	ast.Inspect(file, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.FuncDecl:
			if node.Recv == nil || isExportedType(node.Recv.List[0].Type) {
				comments = append(comments, node.Doc.Text())
			}

			return false
		case *ast.CommentGroup:
			comments = append(comments, node.Text())
		}

		return true
	})

	return strings.Join(comments, "\n")
}

// isExportedType reports whether a receiver's type, such as *Receiver[T], has an exported name.
func isExportedType(receiver ast.Expr) bool {
	return ast.IsExported(strings.TrimPrefix(types.ExprString(receiver), "*"))
}

func TestLimits_CannotQuotePrivateText(t *testing.T) {
	t.Parallel()

	require.Empty(t, textForUsers(t, "INTERNALS.md"))
	require.Empty(t, textForUsers(t, "internal/groups/pause.go"))

	loop := textForUsers(t, "consumer/loop.go")
	require.Contains(t, loop, "Nack gives up on the event")
	require.NotContains(t, loop, "runLoop calls the function", "an unexported method")
	require.NotContains(t, loop, "The delivery begins with the first Receive", "an unexported field")
	require.NotContains(t, loop, "The reason is not wrapped", "a comment in a body")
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

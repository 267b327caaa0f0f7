//go:build integration

package surface_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// productStrings returns the string literals of the libraries and the command, by file.
func productStrings(t *testing.T, tr tree) map[string][]string {
	t.Helper()

	notProduct := []string{"bin", "deploy", "dist", "docs", "examples", "integration", ".git"}

	literals := make(map[string][]string)
	require.NoError(t, fs.WalkDir(os.DirFS(tr.root), ".", func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && slices.Contains(notProduct, file):
			return fs.SkipDir
		case path.Ext(file) == ".go" && !strings.HasSuffix(file, "_test.go"):
			literals[file] = stringsIn(t, parse(t, tr, file))
		}

		return nil
	}))

	return literals
}

func parse(t *testing.T, tr tree, file string) *ast.File {
	t.Helper()

	parsed, err := parser.ParseFile(token.NewFileSet(), file, tr.read(t, file), parser.SkipObjectResolution)
	require.NoError(t, err)

	return parsed
}

func stringsIn(t *testing.T, root ast.Node) (literals []string) {
	t.Helper()

	for node := range ast.Preorder(root) {
		if literal, isLiteral := node.(*ast.BasicLit); isLiteral && literal.Kind == token.STRING {
			text, err := strconv.Unquote(literal.Value)
			require.NoError(t, err)

			literals = append(literals, text)
		}
	}

	return literals
}

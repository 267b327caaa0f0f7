package tenure_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The public API must not expose internal types: programs can neither name them nor see their documentation. The
// exception is etcdstore.Store.Session, which is for this module's packages.
func TestNoPublicSignatureHasAnInternalType(t *testing.T) {
	t.Parallel()
	fset, checked := token.NewFileSet(), 0
	require.NoError(t, filepath.WalkDir(".", func(name string, entry fs.DirEntry, err error) error {
		top, _, _ := strings.Cut(filepath.ToSlash(name), "/")
		isPublic := top == "." || top == "balancer" || top == "etcdstore" || top == "lease"
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (!isPublic || entry.Name() == "internal"):
			return filepath.SkipDir
		case filepath.Ext(name) != ".go" || strings.HasSuffix(name, "_test.go"):
			return nil
		}
		file, err := parser.ParseFile(fset, name, nil, parser.SkipObjectResolution)
		require.NoError(t, err)
		for _, found := range internalTypesOf(file) {
			t.Errorf("%v: %s.%s is internal", fset.Position(found.Pos()), found.X, found.Sel)
		}
		checked++
		return nil
	}))
	require.Greater(t, checked, 50)
}

// internalTypesOf returns the places where a file's exported declarations refer to types of internal packages.
func internalTypesOf(file *ast.File) (found []*ast.SelectorExpr) {
	internal := make(map[string]bool)
	for _, spec := range file.Imports {
		imported := strings.Trim(spec.Path.Value, `"`)
		name := path.Base(imported)
		if spec.Name != nil {
			name = spec.Name.Name
		}
		internal[name] = strings.Contains(imported, "/internal/")
	}
	ast.FileExports(file)
	ast.Inspect(file, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.FuncDecl:
			node.Body = nil
			if file.Name.Name == "etcdstore" && node.Name.Name == "Session" { // It is documented as not stable.
				return false
			}
			return node.Recv == nil || isExported(node.Recv.List[0].Type)
		case *ast.ValueSpec:
			node.Values = nil // A public error or default may be defined by an internal one.
		case *ast.SelectorExpr:
			if x, ok := node.X.(*ast.Ident); ok && internal[x.Name] {
				found = append(found, node)
			}
		}
		return true
	})
	return found
}

// isExported reports whether a receiver's type is exported.
func isExported(receiver ast.Expr) bool {
	return token.IsExported(strings.TrimPrefix(types.ExprString(receiver), "*"))
}

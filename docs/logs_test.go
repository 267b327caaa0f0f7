package docs_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// fieldTypes has the types of docs/logs.md for the functions that make fields.
var fieldTypes = map[string]string{
	"String": "string", "Stringer": "string", "ByteString": "string", "Error": "string", "NamedError": "string",
	"Stack": "string", "Strings": "strings", "Errors": "strings", "Bool": "boolean", "Time": "time",
	"Duration": "duration", "Int": "number", "Int32": "number", "Int64": "number", "Int64p": "number",
	"Uint64": "number", "Reflect": "object",
}

// fieldRow matches a row of the table of fields.
var fieldRow = regexp.MustCompile("(?m)^\\| `(\\w+)` \\| (\\w+) \\|")

// Log stores with a strict schema drop a line if a field has another type than before. The page has the type of each
// field, and each line of the log has these types.
func TestLogFields_HaveDocumentedTypes(t *testing.T) {
	t.Parallel()
	r := read(t)
	described := make(map[string]string)
	for _, row := range fieldRow.FindAllStringSubmatch(r.files["docs/logs.md"], -1) {
		described[row[1]] = row[2]
	}
	used := make(map[string]bool)
	for name, text := range r.files {
		if path.Ext(name) != ".go" || strings.HasSuffix(name, "_test.go") || strings.HasPrefix(name, "integration/") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, text, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		ast.Inspect(file, func(n ast.Node) bool {
			field, kind := fieldOf(n)
			if field == "" {
				return true
			}
			used[field] = true
			if described[field] != kind {
				t.Errorf("%s logs %q as a %s, and docs/logs.md has %q for it", name, field, kind, described[field])
			}
			return true
		})
	}
	for field := range described {
		if !used[field] {
			t.Errorf("docs/logs.md has the field %q, which nothing logs", field)
		}
	}
}

// fieldOf returns the name and the type of a field of zap, or "" if n does not make one.
func fieldOf(n ast.Node) (name, kind string) {
	call, ok := n.(*ast.CallExpr)
	if !ok || len(call.Args) == 0 {
		return "", ""
	}
	function, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return "", ""
	}
	if of, ok := function.X.(*ast.Ident); !ok || of.Name != "zap" {
		return "", ""
	}
	kind = fieldTypes[function.Sel.Name]
	if function.Sel.Name == "Error" {
		return "error", kind
	}
	if literal, ok := call.Args[0].(*ast.BasicLit); ok {
		name, _ = strconv.Unquote(literal.Value)
	}
	return name, kind
}

//go:build integration

package upgrade

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/baseline"
)

// requireEachField requires that each of the baseline's record types has an example with all of its fields. If the
// baseline has gained a type or a field, its set is thus not written without it.
func requireEachField(t *testing.T, dumped records) {
	t.Helper()

	// No valid record of these types has all fields.
	exclusive := []string{"listHead", "stuckAfter"}

	var objects []object
	for _, kv := range dumped {
		objects = appendObjects(objects, decode[any](t, kv.Value))
	}

	hasExample := func(fields ...string) bool {
		return slices.ContainsFunc(objects, func(o object) bool {
			return !slices.ContainsFunc(fields, func(field string) bool { return o[field] == nil })
		})
	}

	for name, fields := range recordTypes(t) {
		// Records of format 1 do not state their format. The baseline only reads this field, to reject later formats.
		fields = slices.DeleteFunc(fields, func(field string) bool { return field == "format" })

		for _, field := range fields {
			require.True(t, hasExample(field), "no record has %s.%s: add it to testdata/encoders", name, field)
		}

		if !slices.Contains(exclusive, name) {
			require.True(t, hasExample(fields...), "no record has all fields of %s: add one to testdata/encoders", name)
		}
	}
}

// appendObjects appends the objects in a JSON value, at any depth.
func appendObjects(objects []object, value any) []object {
	switch value := value.(type) {
	case object:
		objects = append(objects, value)
		for _, inner := range value {
			objects = appendObjects(objects, inner)
		}
	case []any:
		for _, inner := range value {
			objects = appendObjects(objects, inner)
		}
	}

	return objects
}

// recordTypes returns the JSON fields of each struct in the baseline's packages that write to etcd.
func recordTypes(t *testing.T) map[string][]string {
	t.Helper()

	types := make(map[string][]string)
	addTypes := func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".go" || strings.HasSuffix(path, "_test.go") {
			return err
		}

		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		require.NoError(t, err)

		for node := range ast.Preorder(file) {
			if spec, ok := node.(*ast.TypeSpec); ok && len(jsonFields(spec)) > 0 {
				types[spec.Name.Name] = jsonFields(spec)
			}
		}

		return nil
	}

	for _, folder := range []string{"internal/groups", "internal/record", "lease"} {
		require.NoError(t, filepath.WalkDir(filepath.Join(baseline.Source(t), folder), addTypes))
	}

	require.Contains(t, types, "checkpoint")
	return types
}

func jsonFields(spec *ast.TypeSpec) (names []string) {
	for node := range ast.Preorder(spec) {
		if field, ok := node.(*ast.Field); ok && field.Tag != nil {
			tag := reflect.StructTag(strings.Trim(field.Tag.Value, "`"))
			if name, _, _ := strings.Cut(tag.Get("json"), ","); name != "" && name != "-" {
				names = append(names, name)
			}
		}
	}

	return names
}

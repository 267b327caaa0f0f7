//go:build integration

package defects

import (
	"bytes"
	"encoding/json"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/testkit"
)

// Every edit matches the code, and its package still compiles with it. If you change a quoted line, or a name that an
// edit uses, update the defect too.
func TestDefects_Compile(t *testing.T) {
	t.Parallel()

	checker := newTypeChecker(t, All()...)
	for _, defect := range All() {
		assert.NoError(t, checker.check(defect), defect.Name)
	}
}

// A test that was renamed would find nothing.
func TestDefects_NameExistingTests(t *testing.T) {
	t.Parallel()

	for _, defect := range All() {
		paths, err := filepath.Glob(filepath.Join("..", "..", defect.By.Package, "*_test.go"))
		require.NoError(t, err)

		name, _, _ := strings.Cut(defect.By.Test, "/")
		exists := slices.ContainsFunc(paths, func(path string) bool {
			source, err := os.ReadFile(path)
			require.NoError(t, err)

			return bytes.Contains(source, []byte("\nfunc "+name+"("))
		})
		assert.True(t, exists, "%s: package %s has no %s", defect.Name, defect.By.Package, name)
	}
}

func TestTypeChecker_RejectsStaleEdits(t *testing.T) {
	t.Parallel()

	const line = `return sent + t.ttl - t.margin`
	replace := func(before, after string) Defect {
		return Defect{Edits: []build.Edit{edit("lease", "term.go", before, after)}}
	}

	valid := replace(line, `return sent`)
	checker := newTypeChecker(t, valid)
	require.NoError(t, checker.check(valid))

	require.ErrorContains(t, checker.check(replace(`return renamed`, `return sent`)), "0 matches")
	require.ErrorContains(t, checker.check(replace(line, `return sent + t.renamed`)), "t.renamed undefined")
	require.ErrorContains(t, checker.check(replace(line, `unused := 0; return sent`)), "not used")
	require.ErrorContains(t, checker.check(replace(line, `return (sent`)), "expected ')'")
}

const module = "github.com/tenure-go/tenure/"

// typeChecker checks edited packages against the compiled, unedited packages that they import. That takes milliseconds
// for a defect, and compiling would take seconds. It does not check the packages that import an edited one, so a defect
// must not change an exported declaration.
type typeChecker struct {
	packages map[string]listedPackage // by import path
	files    *token.FileSet
	config   types.Config
}

// listedPackage is a package as "go list" describes it.
type listedPackage struct {
	ImportPath string
	Dir        string
	GoFiles    []string
	Export     string // the path of the compiled package
}

// newTypeChecker returns a checker for the packages that the defects edit.
func newTypeChecker(t *testing.T, defects ...Defect) *typeChecker {
	t.Helper()

	list := testkit.CommandContext(t.Context(), "go", "list", "-export", "-deps", "-json=ImportPath,Dir,GoFiles,Export")
	for _, defect := range defects {
		for _, e := range defect.Edits {
			list.Args = append(list.Args, module+e.Package)
		}
	}

	list.Stderr = t.Output()
	out, err := list.Output()
	require.NoError(t, err)

	c := &typeChecker{packages: make(map[string]listedPackage), files: token.NewFileSet()}
	for decoder := json.NewDecoder(bytes.NewReader(out)); decoder.More(); {
		var listed listedPackage
		require.NoError(t, decoder.Decode(&listed))
		c.packages[listed.ImportPath] = listed
	}

	c.config.Importer = importer.ForCompiler(c.files, "gc", func(path string) (io.ReadCloser, error) {
		return os.Open(c.packages[path].Export)
	})

	return c
}

func (c *typeChecker) check(defect Defect) error {
	edited, err := build.Apply(defect.Edits...)
	if err != nil {
		return err
	}

	for _, e := range defect.Edits {
		if err := c.checkPackage(c.packages[module+e.Package], edited); err != nil {
			return err
		}
	}

	return nil
}

func (c *typeChecker) checkPackage(listed listedPackage, edited map[string]string) error {
	var files []*ast.File
	for _, name := range listed.GoFiles {
		path := filepath.Join(listed.Dir, name)

		// Without a source, the parser reads the file.
		var source any
		if text, ok := edited[path]; ok {
			source = text
		}

		file, err := parser.ParseFile(c.files, path, source, parser.SkipObjectResolution)
		if err != nil {
			return err
		}

		files = append(files, file)
	}

	_, err := c.config.Check(listed.ImportPath, c.files, files, nil)
	return err
}

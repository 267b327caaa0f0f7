package e2e

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli/rootcmd"
)

// unknown stands for a part of a string that is not constant.
const unknown = "\x00"

// call is a call of a function in the command's source.
type call struct {
	at        string   // file and line
	function  string   // such as advice.Run
	arguments []string // their constant parts, with [unknown] for the others
}

// callsInSource returns the calls in the command's source, without its tests.
func callsInSource(t *testing.T) (all []call) {
	t.Helper()

	positions := token.NewFileSet()
	packages := make(map[string][]*ast.File)
	require.NoError(t, filepath.WalkDir("..", func(path string, _ fs.DirEntry, err error) error {
		isSource := strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, "_test.go")
		if err != nil || !isSource {
			return err
		}

		file, err := parser.ParseFile(positions, path, nil, parser.SkipObjectResolution)
		packages[filepath.Dir(path)] = append(packages[filepath.Dir(path)], file)

		return err
	}))

	for _, files := range packages {
		named := constantsIn(files)
		for node := range nodesIn[*ast.CallExpr](files) {
			found := call{at: positions.Position(node.Pos()).String(), function: nameOf(node.Fun)}
			for _, argument := range node.Args {
				found.arguments = append(found.arguments, constantParts(argument, named))
			}

			all = append(all, found)
		}
	}

	require.NotEmpty(t, all, "the command's source is no longer in the folder above")

	return all
}

func nodesIn[T ast.Node](files []*ast.File) func(yield func(T) bool) {
	return func(yield func(T) bool) {
		for _, file := range files {
			for node := range ast.Preorder(file) {
				if wanted, ok := node.(T); ok && !yield(wanted) {
					return
				}
			}
		}
	}
}

// constantsIn returns the constants of a package by name, including local ones. It omits ambiguous names.
func constantsIn(files []*ast.File) map[string]ast.Expr {
	named := make(map[string]ast.Expr)
	for declaration := range nodesIn[*ast.GenDecl](files) {
		for _, spec := range declaration.Specs {
			value, ok := spec.(*ast.ValueSpec)
			if !ok || declaration.Tok != token.CONST || len(value.Values) != 1 {
				continue
			}

			name := value.Names[0].Name
			if _, isTaken := named[name]; isTaken {
				named[name] = nil
			} else {
				named[name] = value.Values[0]
			}
		}
	}

	return named
}

func nameOf(function ast.Expr) string {
	switch f := function.(type) {
	case *ast.Ident:
		return f.Name
	case *ast.SelectorExpr:
		return nameOf(f.X) + "." + f.Sel.Name
	}

	return ""
}

var formatVerb = regexp.MustCompile(`%[^a-z]*[a-z]`)

// constantParts evaluates a string expression as far as it is constant.
func constantParts(expression ast.Expr, named map[string]ast.Expr) string {
	switch e := expression.(type) {
	case *ast.BasicLit:
		if text, err := strconv.Unquote(e.Value); err == nil {
			return text
		}
	case *ast.Ident:
		return constantParts(named[e.Name], named)
	case *ast.BinaryExpr:
		return constantParts(e.X, named) + constantParts(e.Y, named)
	case *ast.CallExpr:
		if nameOf(e.Fun) == "fmt.Sprintf" {
			return formatVerb.ReplaceAllString(constantParts(e.Args[0], named), unknown)
		}
	}

	return unknown
}

// prints reports whether a call of advice.Run may have printed a step: its text, a line break and its command.
func (c call) prints(step string) bool {
	lines := strings.Split(c.arguments[0], "\n")
	text := strings.ReplaceAll(regexp.QuoteMeta(strings.TrimSpace(lines[len(lines)-1])), unknown, ".*")

	return regexp.MustCompile(text + `\n` + regexp.QuoteMeta(c.arguments[1]) + `( |$)`).MatchString(step)
}

// Advice without a command contains none in its text, where it would lack the quotes and flags that make it work.
func TestAdvice_TextsContainNoCommands(t *testing.T) {
	t.Parallel()

	programs := []string{"etcdctl "}
	for _, command := range rootcmd.New(&cli.App{Lookup: os.LookupEnv}).Commands() {
		programs = append(programs, "tenure "+command.Name())
	}

	// The index of the argument that is the text of the advice, by function.
	textAt := map[string]int{
		"advice.Text": 0, "advice.Run": 0, "advice.Help": 0, "problem.Misuse": 1, "problem.InEtcd": 1,
		"Say": 0, "inspect.Say": 0, "e.report": 3,
	}

	for _, c := range callsInSource(t) {
		if i, ok := textAt[c.function]; ok {
			for _, program := range programs {
				assert.NotContains(t, c.arguments[i], program, "%s: use advice.Run", c.at)
			}
		}
	}
}

// [TestAdvice_CommandsWork] can tell each call of advice.Run from all others by what it prints.
func TestAdvice_CallsAreDistinct(t *testing.T) {
	t.Parallel()

	first := make(map[[2]string]string)
	for _, c := range callsInSource(t) {
		if c.function != "advice.Run" {
			continue
		}

		text, command := c.arguments[0], c.arguments[1]
		assert.True(t, strings.HasSuffix(text, ":"), "%s: the text must end with a constant colon", c.at)
		assert.NotContains(t, command, unknown, "%s: the command must be constant", c.at)
		assert.Empty(t, first[[2]string{text, command}], "%s: share a function with the equal call", c.at)
		first[[2]string{text, command}] = c.at

		// Run would put -- in front of a flag.
		for _, operand := range c.arguments[2:] {
			assert.False(t, strings.HasPrefix(operand, "-"), "%s: add flags with With", c.at)
		}
	}
}

func TestAdvice_HelpExists(t *testing.T) {
	t.Parallel()

	for _, c := range callsInSource(t) {
		// A path that is not constant comes from the command itself.
		if c.function == "advice.Help" && c.arguments[1] != unknown {
			r := command(t, nil, append(strings.Fields(c.arguments[1])[1:], "--help")...)
			r.require(t, exitOK)
			require.Contains(t, r.stdout, "Usage:\n  "+c.arguments[1], c.at)
		}
	}
}

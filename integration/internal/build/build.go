// Package build builds this module's commands and tests, optionally with edits to their source or a dependency's. It
// modifies no files: the go command reads edited copies through its -overlay and -modfile flags. Production code
// therefore needs no test switches, for example to seed defects.
package build

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/gofrs/flock"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

const module = "github.com/tenure-go/tenure/"

// Std is the Module of Go's standard library.
const Std = "std"

// Edit is a text replacement in a source file.
type Edit struct {
	Module  string // "" means this module
	Package string // within the module
	File    string
	Old     string // must occur exactly once; blank lines and comment lines between its lines are ignored
	New     string
}

// Program builds pkg at the version that the module in folder requires, and returns the path of the binary, bin/name.
// The binary is kept, because linking takes seconds and the go command relinks only after a change.
func Program(name, folder, pkg string) (string, error) {
	return InBin(name, func(root, binary string) error {
		return execute(testkit.Command("go", "build", "-C", filepath.Join(root, folder), "-o", binary, pkg))
	})
}

// Command builds a command of this module with edits, and keeps it as [Program] does. The working directory must be in
// the module.
func Command(command string, edits ...Edit) (string, error) {
	return InBin(path.Base(command), func(_, binary string) error {
		dir, err := os.MkdirTemp("", "tenure-edits-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir) //nolint:errcheck // The system deletes old temporary files.
		return run(dir, edits, "build", "-o", binary, module+command)
	})
}

// Require returns the path of the binary that build makes, and fails the test if it cannot. With -short it skips the
// test.
func Require(tb testing.TB, build func() (string, error)) string {
	tb.Helper()
	testkit.SkipIfShort(tb)
	binary, err := build()
	require.NoError(tb, err)
	return binary
}

// InBin calls build under a file lock to create bin/name, and returns that path.
func InBin(name string, build func(root, binary string) error) (string, error) {
	root, err := Root()
	if err != nil {
		return "", err
	}
	binary := filepath.Join(root, "bin", name)
	if err := os.MkdirAll(filepath.Dir(binary), 0o750); err != nil {
		return "", fmt.Errorf("build %s: %w", name, err)
	}
	lock := flock.New(binary + ".lock") // Tests of other packages may be building it concurrently.
	if err := lock.Lock(); err != nil {
		return "", fmt.Errorf("build %s: %w", name, err)
	}
	defer lock.Close() //nolint:errcheck // Nothing was written.
	return binary, build(root, binary)
}

// Test builds the tests of a package of this module, with edits and -tags integration, and returns the path of the
// binary in dir.
func Test(dir, pkg string, edits ...Edit) (string, error) {
	binary := filepath.Join(dir, path.Base(pkg)+".test")

	// "make defects" builds hundreds of these, and no debugger reads them. Stack traces do not need DWARF.
	err := run(dir, edits, "test", "-c", "-vet=off", "-gcflags=-dwarf=false", "-ldflags=-s", "-tags", "integration",
		"-o", binary, module+pkg)
	if err != nil {
		return "", fmt.Errorf("build the tests of %s: %w", pkg, err)
	}
	return binary, nil
}

// Apply returns the contents of the edited files by their paths, or an error if an edit does not match the source.
func Apply(edits ...Edit) (map[string]string, error) {
	edited := make(sources)
	for _, e := range edits {
		if err := edited.apply(e); err != nil {
			return nil, err
		}
	}

	return edited, nil
}

// dir returns the directory of the file.
func (e Edit) dir() (string, error) {
	switch e.Module {
	case "":
		root, err := Root()
		return filepath.Join(root, e.Package), err
	case Std:
		goroot, err := linkedGoroot()
		return filepath.Join(goroot, "src", e.Package), err
	default:
		return output("list", "-f", "{{.Dir}}", path.Join(e.Module, e.Package))
	}
}

// Root returns this module's directory, also to the tests of a nested module. The result is cached because the go
// command is slow.
var Root = sync.OnceValues(func() (string, error) {
	return output("list", "-m", "-f", "{{.Dir}}", "github.com/tenure-go/tenure")
})

// linkedGoroot returns the path of a symbolic link to GOROOT. A toolchain that GOTOOLCHAIN has downloaded is in the
// module cache, whose paths the go command does not accept in an overlay.
var linkedGoroot = sync.OnceValues(func() (string, error) {
	goroot, err := output("env", "GOROOT")
	if err != nil {
		return "", err
	}

	name := fmt.Sprintf("goroot-%.4x", sha256.Sum256([]byte(goroot)))
	return InBin(name, func(_, link string) error {
		if err := os.Symlink(goroot, link); !errors.Is(err, fs.ErrExist) {
			return err
		}

		return nil
	})
})

func run(dir string, edits []Edit, verb string, args ...string) error {
	overlaid, copied := make(sources), make(sources)
	var replaced []string
	for _, e := range edits {
		if e.Module == "" || e.Module == Std {
			if err := overlaid.apply(e); err != nil {
				return err
			}
			continue
		}
		if err := copied.apply(e); err != nil {
			return err
		}
		replaced = append(replaced, e.Module)
	}
	if len(overlaid) > 0 {
		overlay, err := overlaid.overlay(dir)
		if err != nil {
			return err
		}
		args = append([]string{"-overlay", overlay}, args...)
	}
	if len(copied) > 0 {
		modfile, err := copied.modfile(dir, slices.Compact(replaced))
		if err != nil {
			return err
		}
		args = append([]string{"-modfile", modfile}, args...)
	}

	build := testkit.Command("go", append([]string{verb}, args...)...)
	if slices.ContainsFunc(edits, func(e Edit) bool { return e.Module == Std }) {
		goroot, err := linkedGoroot()
		if err != nil {
			return err
		}

		build.Env = append(os.Environ(), "GOROOT="+goroot)
	}

	return execute(build)
}

// execute runs a command. If that fails, the error includes its output.
func execute(command *exec.Cmd) error {
	out, err := command.CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s: %w\n%s", strings.Join(command.Args, " "), err, out)
	}
	return nil
}

// output returns what the go command prints, without the final newline.
func output(args ...string) (string, error) {
	out, err := testkit.Command("go", args...).Output()
	if err != nil {
		return "", fmt.Errorf("go %s: %w", strings.Join(args, " "), err)
	}
	return strings.TrimSpace(string(out)), nil
}

// sources maps paths to the contents of edited files.
type sources map[string]string

func (s sources) apply(e Edit) error {
	dir, err := e.dir()
	if err != nil {
		return err
	}
	file := filepath.Join(dir, e.File)
	text, ok := s[file]
	if !ok {
		read, err := os.ReadFile(file)
		if err != nil {
			return fmt.Errorf("read the file to edit: %w", err)
		}
		text = string(read)
	}

	matches := e.pattern().FindAllStringIndex(text, -1)
	if len(matches) != 1 {
		return fmt.Errorf("%s/%s has %d matches instead of one: %s", e.Package, e.File, len(matches), e.Old)
	}

	s[file] = text[:matches[0][0]] + e.New + text[matches[0][1]:]
	return nil
}

// pattern matches Old, even if the code has since been commented or split into paragraphs.
func (e Edit) pattern() *regexp.Regexp {
	const blankOrComment = `(?:[ \t]*(?://.*)?\n)*?`

	lines := strings.Split(regexp.QuoteMeta(e.Old), "\n")
	return regexp.MustCompile(strings.Join(lines, "\n"+blankOrComment))
}

// overlay writes the edited files and the JSON file for -overlay into dir, and returns the path of the latter.
func (s sources) overlay(dir string) (string, error) {
	replace := make(map[string]string)
	for file, text := range s {
		to := filepath.Join(dir, strconv.Itoa(len(replace))+"-"+filepath.Base(file))
		if err := os.WriteFile(to, []byte(text), 0o600); err != nil {
			return "", fmt.Errorf("write the edited file: %w", err)
		}
		replace[file] = to
	}
	encoded, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", fmt.Errorf("write the overlay: %w", err)
	}
	list := filepath.Join(dir, "overlay.json")
	if err := os.WriteFile(list, encoded, 0o600); err != nil {
		return "", fmt.Errorf("write the overlay: %w", err)
	}
	return list, nil
}

// modfile copies modules, with the edited files, and returns the path of a go.mod in dir that uses the copies. An
// overlay would not do, because the go command does not apply it to the module cache.
func (s sources) modfile(dir string, modules []string) (string, error) {
	overlaid, err := output("list", "-m", "-f", "{{.GoMod}}")
	if err != nil {
		return "", err
	}
	modfile := filepath.Join(dir, "go.mod")
	for from, to := range map[string]string{
		overlaid: modfile, filepath.Join(filepath.Dir(overlaid), "go.sum"): filepath.Join(dir, "go.sum"),
	} {
		text, err := os.ReadFile(from)
		if err == nil {
			err = os.WriteFile(to, text, 0o600)
		}
		if err != nil {
			return "", fmt.Errorf("copy %s: %w", filepath.Base(from), err)
		}
	}
	for _, m := range modules {
		to, err := s.copyOf(m)
		if err != nil {
			return "", fmt.Errorf("copy module %s: %w", m, err)
		}
		if err := execute(testkit.Command("go", "mod", "edit", "-replace", m+"="+to, modfile)); err != nil {
			return "", err
		}
	}
	return modfile, nil
}

// copyOf returns a directory with an edited copy of a module. The same edits always map to the same directory in bin,
// because a new path would make the go command recompile the module and everything that imports it.
func (s sources) copyOf(m string) (string, error) {
	from, err := output("list", "-m", "-f", "{{.Dir}}", m)
	if err != nil {
		return "", err
	}
	root, err := Root()
	if err != nil {
		return "", err
	}
	modules := filepath.Join(root, "bin", "modules")
	to := filepath.Join(modules, fmt.Sprintf("%.8x", sha256.Sum256(fmt.Append(nil, from, s))))
	if _, err := os.Stat(to); err == nil {
		return to, nil
	}
	if err := os.MkdirAll(modules, 0o750); err != nil {
		return "", err
	}
	part, err := os.MkdirTemp(modules, "part-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(part) //nolint:errcheck // Usually it was renamed.
	if err := os.CopyFS(part, os.DirFS(from)); err != nil {
		return "", err
	}
	for file, text := range s {
		if within, err := filepath.Rel(from, file); err == nil && filepath.IsLocal(within) {
			if err := os.WriteFile(filepath.Join(part, within), []byte(text), 0o600); err != nil {
				return "", err
			}
		}
	}
	if err := os.Rename(part, to); !errors.Is(err, fs.ErrExist) { // Another test may have been faster.
		return to, err
	}
	return to, nil
}

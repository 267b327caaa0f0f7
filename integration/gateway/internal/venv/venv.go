// Package venv creates Python virtual environments for tests, from requirements files with pinned versions.
package venv

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/testkit"
)

// ErrNone means that the machine has no suitable Python, or that pip cannot install the packages.
var ErrNone = errors.New("needs Python 3.15 or later, with venv and pip packages")

// Install returns the path of the interpreter in the virtual environment bin/venv-NAME, which contains the packages of
// a requirements file. The environment is reused until that file changes. A file lock lets several test binaries call
// Install concurrently; they must pass the same file for the same name.
func Install(name, requirements string) (string, error) {
	want, err := os.ReadFile(requirements)
	if err != nil {
		return "", fmt.Errorf("read the requirements: %w", err)
	}
	dir, err := build.InBin("venv-"+name, func(_, dir string) error {
		// The copy is written last, so an interrupted installation starts over.
		installed := filepath.Join(dir, "requirements.txt")
		if got, err := os.ReadFile(installed); err == nil && bytes.Equal(got, want) && works(dir) {
			return nil
		}
		if err := create(dir); err != nil {
			return err
		}
		pip := testkit.Command(interpreter(dir), "-m", "pip", "install", "--quiet", "--requirement", requirements)
		if out, err := pip.CombinedOutput(); err != nil {
			return fmt.Errorf("%w, but pip cannot install %s: %w\n%s", ErrNone, requirements, err, out)
		}
		return os.WriteFile(installed, want, 0o600)
	})
	if err != nil {
		return "", err
	}
	return interpreter(dir), nil
}

// create replaces dir with an empty virtual environment. The first Python in PATH may be too old or lack venv, so it
// also tries python3.15.
func create(dir string) error {
	const script = `import sys, venv
assert sys.version_info >= (3, 15), sys.version
venv.create(sys.argv[1], clear=True, symlinks=True, with_pip=True)`
	var failures []error
	for _, python := range []string{"python3", "python3.15"} {
		out, err := testkit.Command(python, "-c", script, dir).CombinedOutput()
		if err == nil {
			return nil
		}
		failures = append(failures, fmt.Errorf("%s: %w\n%s", python, err, out))
	}
	return fmt.Errorf("%w, but: %w", ErrNone, errors.Join(failures...))
}

// works reports whether the Python that the environment links to still exists.
func works(dir string) bool {
	_, err := os.Stat(interpreter(dir))
	return err == nil
}

func interpreter(dir string) string { return filepath.Join(dir, "bin", "python") }

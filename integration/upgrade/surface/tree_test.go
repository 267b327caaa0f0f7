//go:build integration

package surface_test

import (
	"bytes"
	"encoding/json"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/baseline"
	"github.com/tenure-go/tenure/integration/internal/build"
)

// tree is one version of Tenure's source. All paths are relative to its root.
type tree struct {
	// name distinguishes the trees in messages, and their binaries in bin.
	name string
	root string

	// edited has the files that differ from those on disk. An empty file counts as deleted.
	edited map[string]string
}

func currentTree(t *testing.T) tree {
	t.Helper()

	root, err := build.Root()
	require.NoError(t, err)

	return tree{name: "current", root: root}
}

func baselineTree(t *testing.T) tree {
	t.Helper()

	return tree{name: "baseline", root: baseline.Source(t)}
}

// seededTree returns the baseline, for a test to edit. Defects in the current tree would stop applying as that changes,
// and would be mixed with its real breaks.
func seededTree(t *testing.T, name string) tree {
	t.Helper()

	return tree{name: "seeded-" + name, root: baseline.Source(t), edited: make(map[string]string)}
}

func (tr tree) read(t *testing.T, file string) string {
	t.Helper()

	if text, isEdited := tr.edited[file]; isEdited {
		return text
	}

	text, err := os.ReadFile(filepath.Join(tr.root, file))
	require.NoError(t, err)

	return string(text)
}

// replace replaces each match of a regular expression in a file, without changing the file on disk.
func (tr tree) replace(t *testing.T, file, pattern, replacement string) {
	t.Helper()

	text := tr.read(t, file)
	expression := regexp.MustCompile(pattern)
	require.True(t, expression.MatchString(text), "%s has no match for %s; adapt the seeded defect", file, pattern)

	tr.edited[file] = expression.ReplaceAllString(text, replacement)
}

// overlay returns the path of a file for the go command's -overlay, with the edited files and some added ones.
func (tr tree) overlay(t *testing.T, added map[string]string) string {
	t.Helper()

	files := make(map[string]string)
	maps.Copy(files, tr.edited)
	maps.Copy(files, added)

	dir := t.TempDir()
	replace := make(map[string]string)
	for file, text := range files {
		if text == "" {
			replace[file] = ""
			continue
		}

		replace[file] = filepath.Join(dir, strings.ReplaceAll(file, "/", "-"))
		require.NoError(t, os.WriteFile(replace[file], []byte(text), 0o600))
	}

	encoded, err := json.Marshal(map[string]any{"Replace": replace})
	require.NoError(t, err)

	overlay := filepath.Join(dir, "overlay.json")
	require.NoError(t, os.WriteFile(overlay, encoded, 0o600))

	return overlay
}

// decodeOutput runs a program that prints JSON.
func decodeOutput(t *testing.T, program *exec.Cmd, into any) {
	t.Helper()

	var stderr bytes.Buffer
	program.Stderr = &stderr

	stdout, err := program.Output()
	require.NoError(t, err, "%v: %s", program, &stderr)
	require.NoError(t, json.Unmarshal(stdout, into))
}

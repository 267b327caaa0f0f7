// Package baseline provides the earlier version of Tenure with which this tree must stay compatible. The variable
// BASELINE in the Makefile names its commit.
package baseline

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/testkit"
)

// archiveEnv names the output of "git archive" for the baseline. .ci/run sets it, because its tests run in a copy of
// the tree that has no history.
const archiveEnv = "TENURE_BASELINE_ARCHIVE"

// Commit returns the baseline's commit.
func Commit(tb testing.TB) string {
	tb.Helper()

	root, err := build.Root()
	require.NoError(tb, err)

	makefile, err := os.ReadFile(filepath.Join(root, "Makefile"))
	require.NoError(tb, err)

	match := regexp.MustCompile(`(?m)^BASELINE := (\w+)$`).FindSubmatch(makefile)
	require.NotNil(tb, match, "the Makefile must set BASELINE to a commit")

	return string(match[1])
}

// Source returns a folder with the baseline's source, which the caller must not change. The folder is kept in bin,
// because the go command's cache depends on its path.
func Source(tb testing.TB) string {
	tb.Helper()

	commit := Commit(tb)
	source, err := build.InBin(filepath.Join("baseline", commit, "source"), func(root, source string) error {
		if _, err := os.Stat(source); !errors.Is(err, os.ErrNotExist) {
			return err
		}

		return unpack(root, commit, source)
	})
	require.NoError(tb, err)

	return source
}

// unpack creates a folder with the files of a commit.
func unpack(root, commit, source string) error {
	archive := os.Getenv(archiveEnv)
	if archive == "" {
		archive = source + ".tar"
		if err := execute("git", "-C", root, "archive", "--output", archive, commit); err != nil {
			return fmt.Errorf("the tests of upgrades need a clone with commit %s, or its archive in %s: %w",
				commit, archiveEnv, err)
		}
	}

	// If an interrupted test left some of the files under the final name, later tests would take them for all.
	partial := source + ".partial"
	if err := os.MkdirAll(partial, 0o750); err != nil {
		return err
	}

	if err := execute("tar", "-x", "-f", archive, "-C", partial); err != nil {
		return err
	}

	return os.Rename(partial, source)
}

var command struct {
	once sync.Once
	path string
	err  error
}

// Command returns the path of the baseline's tenure command. The first call builds it.
func Command(tb testing.TB) string {
	tb.Helper()

	source := Source(tb)
	name := filepath.Join("baseline", Commit(tb), "tenure")

	command.once.Do(func() {
		command.path, command.err = build.InBin(name, func(_, binary string) error {
			// The folder is inside this tree, whose commit the binary would otherwise report as its version.
			return execute("go", "build", "-C", source, "-buildvcs=false", "-o", binary, "./cmd/tenure")
		})
	})
	require.NoError(tb, command.err)

	return command.path
}

// Example builds a program in the baseline's folder "examples", and returns its path.
func Example(tb testing.TB, name string) string {
	tb.Helper()

	source := Source(tb)
	path, err := build.InBin(filepath.Join("baseline", Commit(tb), "example-"+name), func(_, binary string) error {
		return execute("go", "build", "-C", source, "-buildvcs=false", "-o", binary, "./examples/"+name)
	})
	require.NoError(tb, err)

	return path
}

// execute runs a program. If that fails, the error includes its output.
func execute(program string, args ...string) error {
	run := testkit.Command(program, args...)
	if out, err := run.CombinedOutput(); err != nil {
		return fmt.Errorf("%v: %w\n%s", run, err, out)
	}

	return nil
}

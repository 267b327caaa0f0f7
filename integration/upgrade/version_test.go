package upgrade

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/baseline"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
)

// version is a version of Tenure. Its binaries are built when a test first needs them.
type version struct {
	name    string
	program func(testing.TB) []string // returns the start of the command line of the user's program
	command func(testing.TB) string   // returns the path of the tenure command
}

var (
	current = &version{name: "current", program: currentProgram, command: currentCommand}

	// earlier needs the baseline's source, so only tests with the tag "integration" may use it.
	earlier = &version{name: "baseline", program: baselineProgram, command: baseline.Command}
)

func currentProgram(tb testing.TB) []string {
	tb.Helper()

	self, err := os.Executable()
	require.NoError(tb, err)

	return []string{self, asProgram}
}

func currentCommand(tb testing.TB) string {
	tb.Helper()

	// The test does not import the command. "go test" would report a cached result after a change of it, unless the test
	// has read its folders.
	for _, folder := range []string{"../../cmd/tenure", "../../internal"} {
		require.NoError(tb, filepath.WalkDir(folder, func(_ string, _ fs.DirEntry, err error) error { return err }))
	}

	return tenurebin.Path(tb)
}

func baselineProgram(tb testing.TB) []string {
	tb.Helper()

	return []string{baseline.Program(tb, "program", map[string]string{
		"added/cmd/program": "testdata/main",
		"added/program":     "internal/program",
	})}
}

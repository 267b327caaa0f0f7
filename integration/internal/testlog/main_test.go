//go:build integration

package main

import (
	"bytes"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

func TestPrintSkipped_ListsTestsThatNoRunHasExecuted(t *testing.T) {
	// The same tests run twice.
	events := io.MultiReader(goTest(t, "-short", "./testdata/sample"), goTest(t, "./testdata/sample"))

	// The list omits the test that only the first run has skipped.
	var list strings.Builder
	require.NoError(t, printSkipped(&list, events))
	require.Equal(t, `no reason given
    ./integration/internal/testlog/testdata/sample TestWithSubtest/silent
the machine is overloaded
    ./integration/internal/testlog/testdata/sample TestSkippedForTwoReasons
`, list.String())
}

func TestPrintFinished_OmitsTestsThatCouldDoMore(t *testing.T) {
	var list strings.Builder
	require.NoError(t, printFinished(&list, goTest(t, "-short", "./testdata/sample", "./testdata/varying")))
	require.Equal(t, `./integration/internal/testlog/testdata/sample TestPasses
./integration/internal/testlog/testdata/varying TestSameWithTag
`, list.String())
}

func TestPrintResults_KeepsWhatMayExplainFailure(t *testing.T) {
	var results strings.Builder
	require.NoError(t, printResults(&results, goTest(t, "-p=1", "./testdata/failing", "./testdata/sample")))

	require.Regexp(t, `^output of another goroutine
    failing_test.go:\d+: wrong owner
--- FAIL: TestFails .*
FAIL
FAIL\s+\S+/failing\s.*
ok\s+\S+/sample\s.*
$`, results.String())
}

func TestPrintResults_ShowsBuildErrors(t *testing.T) {
	var results strings.Builder
	require.NoError(t, printResults(&results, goTest(t, "./testdata/missing")))
	require.Contains(t, results.String(), "directory not found")
}

// goTest returns the output of "go test -json", even if tests fail.
func goTest(t *testing.T, args ...string) io.Reader {
	t.Helper()

	args = append([]string{"test", "-json", "-vet=off"}, args...)
	events, err := testkit.CommandContext(t.Context(), "go", args...).Output()
	require.NotEmpty(t, events, err)

	return bytes.NewReader(events)
}

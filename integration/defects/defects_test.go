package defects

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/internal/detsched"
	"github.com/tenure-go/tenure/internal/testkit"
)

// Every edit matches the code. If you change a quoted line, update its defect too.
//
// Only "make defects" and "make ci" check this, so that a correct change in progress does not fail "go test ./...".
func TestDefects_MatchSource(t *testing.T) {
	t.Parallel()
	testkit.SkipUnlessIntegration(t) // Otherwise each refactoring would fail the default tests.

	for _, defect := range All() {
		assert.NoError(t, build.CheckEdits(defect.Edits...), defect.Name)
	}
}

// budgetEnv is the environment variable that enables TestDefects_AreDetected. It sets how long a test may look for a
// defect.
const budgetEnv = "TENURE_DEFECTS"

// The named test finds each defect. The output says which check found it, and how fast.
func TestDefects_AreDetected(t *testing.T) {
	t.Parallel()
	if os.Getenv(budgetEnv) == "" {
		t.Skip("run make defects: this builds a test for each defect")
	}
	budget, err := time.ParseDuration(os.Getenv(budgetEnv))
	require.NoError(t, err)
	for _, defect := range All() {
		t.Run(strings.ReplaceAll(defect.Name, " ", "-"), func(t *testing.T) {
			t.Parallel()
			edits := defect.Edits
			if defect.By == simulation {
				edits = slices.Concat(edits, detsched.Edits())
			}
			binary, err := build.Test(t.TempDir(), defect.By.Package, edits...)
			require.NoError(t, err)
			found, took := runTest(t, binary, defect.By, budget)
			require.NotEmpty(t, found, "the test passed in %v", took)
			fmt.Printf("%s\n\tfound by %s in %.1f s: %s\n", defect.Name, defect.By.Test, took.Seconds(), found)
		})
	}
}

// runTest runs a test and returns its finding, or "" if the test passed.
func runTest(t *testing.T, binary string, by Finder, budget time.Duration) (found string, took time.Duration) {
	t.Helper()
	began := time.Now()
	ctx, cancel := context.WithTimeout(t.Context(), budget+90*time.Second) // Some tests fail by a timeout of 2 min.
	defer cancel()
	run := testkit.CommandContext(ctx, binary, "-test.run", "^"+by.Test+"$", "-test.v")
	if by.Package == "balancer" {
		run.Args = append(run.Args, "-test.short") // selects virtual time, in which a test that hangs fails immediately
	}

	// A failing property test would otherwise leave its input in the source tree.
	run.Env = append(os.Environ(), "TENURE_SIMULATE="+budget.String(), "RAPID_NOFAILFILE=true")
	run.Dir = "../../" + by.Package
	out, err := run.CombinedOutput()
	took = time.Since(began)
	if failed, ok := errors.AsType[*exec.ExitError](err); !ok || !failed.Exited() && ctx.Err() != nil {
		if strings.Contains(string(out), "Error Trace:") { // A defect can also block the cleanup of a failed test.
			return "an assertion, after which the test hung", took
		}
		return "", took
	}
	return findingOf(string(out)), took
}

var (
	check = regexp.MustCompile(
		`(?m)^ {8}(a|acknowledged|all|an|checkpoints|claims,|etcd's|every|handlers|memory|no|only|trust) [^\n]*: `)
	failure  = regexp.MustCompile(`(?m)^\s*--- FAIL: (\S+)`)
	panicked = regexp.MustCompile(`(?m)^panic: .*`)
)

// findingOf returns the violated check of a simulation, the panic, or the name of the failed test.
func findingOf(out string) string {
	if match := check.FindString(out); match != "" {
		name, _, _ := strings.Cut(strings.TrimSpace(match), ":")
		return name
	}
	if match := panicked.FindString(out); match != "" {
		return match
	}
	all := failure.FindAllStringSubmatch(out, -1)
	if len(all) == 0 {
		return ""
	}
	return all[len(all)-1][1]
}

//go:build integration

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

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/internal/detsched"
	"github.com/tenure-go/tenure/integration/testkit"
)

// budgetEnv is the environment variable that enables the tests that look for defects. It sets how long a test may look
// for one.
const budgetEnv = "TENURE_DEFECTS"

func budgetOf(t *testing.T) time.Duration {
	t.Helper()
	if os.Getenv(budgetEnv) == "" {
		t.Skip("run make defects: this builds a test for each defect")
	}

	budget, err := time.ParseDuration(os.Getenv(budgetEnv))
	require.NoError(t, err)

	return budget
}

// The named test finds each defect. The output says which check found it, and how fast.
func TestDefects_AreDetected(t *testing.T) {
	t.Parallel()
	budget := budgetOf(t)

	for _, defect := range All() {
		t.Run(strings.ReplaceAll(defect.Name, " ", "-"), func(t *testing.T) {
			t.Parallel()
			require.True(t, look(t, defect, defect.By, budget), "the test has passed")
		})
	}
}

// The simulation alone finds three quarters of the defects in members, consumers and jobs. None of its scenarios is
// written for them.
func TestDefects_MostAreFoundBySimulation(t *testing.T) {
	budget := budgetOf(t)
	defects := slices.DeleteFunc(All(), func(d Defect) bool { return !simulated.MatchString(d.Edits[0].Package) })

	// One at a time, because the simulation uses all CPUs.
	var missed []string
	for _, defect := range defects {
		t.Run(strings.ReplaceAll(defect.Name, " ", "-"), func(t *testing.T) {
			if !look(t, defect, simulation, budget) {
				missed = append(missed, defect.Name)
			}
		})
	}

	t.Logf("%d of %d are missed:\n%s", len(missed), len(defects), strings.Join(missed, "\n"))
	require.LessOrEqual(t, len(missed), len(defects)/4)
}

// simulated matches the packages of members, consumers and jobs.
var simulated = regexp.MustCompile(`^((balancer|consumer)(/(job|internal)|$)|internal/driver/stall)`)

// look builds a test with a defect, and reports whether it fails.
func look(t *testing.T, defect Defect, by Finder, budget time.Duration) bool {
	t.Helper()

	buildTest := build.Test
	if by == simulation {
		buildTest = detsched.BuildTest
	}

	binary, err := buildTest(t.TempDir(), by.Package, defect.Edits...)
	require.NoError(t, err)

	found, took := runTest(t, binary, by, budget)
	if found == "" {
		fmt.Printf("%s\n\tmissed by %s in %.1f s\n", defect.Name, by.Test, took.Seconds())
		return false
	}

	fmt.Printf("%s\n\tfound by %s in %.1f s: %s\n", defect.Name, by.Test, took.Seconds(), found)
	return true
}

// runTest runs a test and returns its finding, or "" if the test passed.
func runTest(t *testing.T, binary string, by Finder, budget time.Duration) (found string, took time.Duration) {
	t.Helper()
	began := time.Now()
	ctx, cancel := context.WithTimeout(t.Context(), budget+90*time.Second) // Some tests fail by a timeout of 2 min.
	defer cancel()
	run := testkit.CommandContext(ctx, binary, "-test.run", "^"+by.Test+"$", "-test.v")
	switch {
	case by == simulation:
		run.Args = append(run.Args, "-scenarios", "100000", "-for", budget.String(), "-shrink", "0")
	case by.Package == "balancer":
		run.Args = append(run.Args, "-test.short") // selects virtual time, in which a test that hangs fails immediately
	}

	// A failing property test would otherwise leave its input in the source tree.
	run.Env = append(os.Environ(), "RAPID_NOFAILFILE=true")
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
	violated = regexp.MustCompile(`(?m)^seed \d+ violates \w+`)
	failure  = regexp.MustCompile(`(?m)^\s*--- FAIL: (\S+)`)
	panicked = regexp.MustCompile(`(?m)^panic: .*`)
)

// findingOf returns the violated rule of a simulation, the panic, or the name of the failed test.
func findingOf(out string) string {
	if match := violated.FindString(out); match != "" {
		return match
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

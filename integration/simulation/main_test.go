package simulation

import (
	"flag"
	"fmt"
	"os"
	"testing"

	"github.com/tenure-go/tenure/integration/internal/detsched"
	"github.com/tenure-go/tenure/integration/testkit"
)

var (
	// binary is the path of the program that runs scenarios: this program with the edits of package detsched, or this
	// program itself.
	binary string

	// isDeterministic is whether it has those edits, so that a scenario always has the same result.
	isDeterministic bool
)

func TestMain(m *testing.M) {
	if os.Getenv(childEnv) != "" {
		os.Exit(m.Run())
	}

	// Simulations keep all CPUs busy.
	if flag.Parse(); testing.Short() {
		return
	}

	os.Exit(buildAndRun(m))
}

func buildAndRun(m *testing.M) int {
	folder, err := os.MkdirTemp("", "tenure-simulation-")
	if err == nil {
		defer os.RemoveAll(folder) //nolint:errcheck // The system deletes old temporary files.
		binary, isDeterministic, err = buildBinary(folder)
	}

	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}

	return m.Run()
}

func buildBinary(folder string) (path string, isDeterministic bool, err error) {
	// The first build takes minutes, so the default tests do without it.
	if detsched.Enabled || !testkit.Tagged {
		path, err = os.Executable()
		return path, detsched.Enabled, err
	}

	path, err = detsched.BuildTest(folder, "integration/simulation")
	return path, true, err
}

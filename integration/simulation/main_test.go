package simulation

import (
	"flag"
	"fmt"
	"os"
	"runtime/debug"
	"testing"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/internal/detsched"
	"github.com/tenure-go/tenure/internal/testkit"
)

// binary is the path of the program that simulates groups: this program with the edits of package detsched or, if they
// do not match this version of Go, this program itself.
var binary string

func TestMain(m *testing.M) {
	if os.Getenv(resultEnv) != "" {
		debug.SetMemoryLimit(1 << 30) // There is no garbage collection below this limit.
		os.Exit(m.Run())
	}
	if flag.Parse(); testing.Short() {
		return // Simulations keep all CPUs busy.
	}
	os.Exit(func() int {
		folder, err := os.MkdirTemp("", "tenure-simulation-")
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
		defer os.RemoveAll(folder) //nolint:errcheck // The system deletes old temporary files.
		if binary, err = buildBinary(folder); err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
		return m.Run()
	}())
}

func buildBinary(folder string) (string, error) {
	if !testkit.Integration {
		return os.Executable() // Building it takes minutes, and only exact repetitions need it.
	}
	if err := build.CheckEdits(detsched.Edits()...); err != nil && !detsched.Enabled {
		fmt.Fprintln(os.Stderr, "runs cannot be repeated exactly with this version of Go:", err)
	} else if !detsched.Enabled {
		return build.Test(folder, "integration/simulation", detsched.Edits()...)
	}
	return os.Executable()
}

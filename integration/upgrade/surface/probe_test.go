//go:build integration

package surface_test

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/testkit"
)

// probed is what a tree's command prints once testdata/probe.go is added to it.
type probed struct {
	Commands []struct {
		Path, Parent string
		IsHidden     bool
		Flags        []probedFlag
		Variables    []string
	}

	// Library has the variables that package etcdenv reads.
	Library []string
}

type probedFlag struct {
	Name, Shorthand, Type, Default, WithoutValue string
	IsHidden                                     bool
}

// probe builds a tree's command with the probe, and runs it. The binary is kept, so that it is only linked again after
// a change.
func probe(t *testing.T, tr tree) (result probed) {
	t.Helper()

	source := currentTree(t).read(t, "integration/upgrade/surface/testdata/probe.go")
	overlay := tr.overlay(t, map[string]string{"cmd/tenure/surface_probe.go": source})

	_, err := build.InBin(filepath.Join("surface", tr.name), func(_, binary string) error {
		compile := testkit.Command("go", "build", "-C", tr.root, "-buildvcs=false", "-ldflags=-s", "-overlay", overlay,
			"-o", binary, "./cmd/tenure")
		if out, err := compile.CombinedOutput(); err != nil {
			return fmt.Errorf("build the command of the %s tree with testdata/probe.go: %w\n%s", tr.name, err, out)
		}

		// This still holds the lock, so no other test replaces the binary.
		decodeOutput(t, testkit.Command(binary), &result)
		return nil
	})
	require.NoError(t, err)

	return result
}

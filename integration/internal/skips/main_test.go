//go:build integration

package main

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

func TestSkips_ListsTestsThatNoRunHasExecuted(t *testing.T) {
	// The same tests run twice.
	var events bytes.Buffer
	for _, mode := range []string{"-short=true", "-short=false"} {
		run := testkit.CommandContext(t.Context(), "go", "test", "-json", "-vet=off", mode, "./testdata/sample")
		run.Stdout = &events
		require.NoError(t, run.Run())
	}

	// The list omits the test that only the first run has skipped.
	skipped, err := readSkipped(&events)
	require.NoError(t, err)
	require.Equal(t, `no reason given
    ./integration/internal/skips/testdata/sample TestWithSubtest/silent
the machine is overloaded
    ./integration/internal/skips/testdata/sample TestSkippedForTwoReasons
`, format(skipped))
}

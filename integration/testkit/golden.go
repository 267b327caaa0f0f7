package testkit

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// RequireGolden fails the test if got differs from the file testdata/name. TENURE_GOLDEN=write writes the file instead.
func RequireGolden(tb testing.TB, name, got string) {
	tb.Helper()
	file := filepath.Join("testdata", name)
	if os.Getenv("TENURE_GOLDEN") == "write" {
		require.NoError(tb, os.MkdirAll("testdata", 0o750))
		require.NoError(tb, os.WriteFile(file, []byte(got), 0o600))
	}
	want, err := os.ReadFile(file)
	require.NoError(tb, err)
	require.Equal(tb, string(want), got)
}

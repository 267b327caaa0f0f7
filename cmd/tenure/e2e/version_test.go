package e2e

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMan_WritesPagesOfSubcommands(t *testing.T) {
	t.Parallel()

	folder := filepath.Join(t.TempDir(), "man1")
	command(t, nil, "man", folder).require(t, exitOK)

	page, err := os.ReadFile(filepath.Join(folder, "tenure-checkpoint-reset.1"))
	require.NoError(t, err)
	require.Contains(t, string(page), "--dry-run")

	// The help topics are part of the main page.
	page, err = os.ReadFile(filepath.Join(folder, "tenure.1"))
	require.NoError(t, err)
	require.Contains(t, string(page), "Exit status:")
	require.Contains(t, string(page), "TENURE_OWNER_ID")
}

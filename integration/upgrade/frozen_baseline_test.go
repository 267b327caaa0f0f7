//go:build integration

package upgrade

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/baseline"
)

func TestFrozen_BaselineHasSet(t *testing.T) {
	t.Parallel()
	require.Contains(t, frozenDigests, baseline.Commit(t), `run "make freeze" after you have moved BASELINE`)
}

// A change could edit a set together with its digest. But it cannot edit the baseline's copy.
func TestFrozen_KeepsSetsOfBaseline(t *testing.T) {
	t.Parallel()

	folder := filepath.Join(baseline.Source(t), "integration", "upgrade", frozenFolder)
	sets, err := os.ReadDir(folder)
	require.NoError(t, err)
	require.NotEmpty(t, sets)

	for _, set := range sets {
		digest := frozenSet(filepath.Join(folder, set.Name())).digest(t)
		assert.Equal(t, digest, frozenDigests[set.Name()], "restore the set %s from the baseline", set.Name())
	}
}

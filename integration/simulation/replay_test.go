//go:build integration

package simulation

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/internal/detsched"
)

// The same seed has exactly the same result, down to the nanosecond and to the last change in etcd, independent of the
// machine's load and the working directory.
func TestSeed_ReplaysExactly(t *testing.T) {
	if err := build.CheckEdits(detsched.Edits()...); err != nil && !detsched.Enabled {
		t.Skip("runs cannot be repeated exactly with this version of Go: ", err)
	}
	const seeds = 3
	folder, start := t.TempDir(), rand.Uint64()
	other := filepath.Join(folder, strings.Repeat("elsewhere", 10))
	require.NoError(t, os.Mkdir(other, 0o700))
	for seed := start; seed < start+seeds; seed++ {
		first := make(chan []result)
		go func() {
			results, err := simulateInProcess(t.Context(), folder, seed)
			if err != nil {
				t.Error(err)
			}
			first <- results
		}()
		second, err := simulateInProcess(t.Context(), other, seed)
		require.NoError(t, err)
		require.Equal(t, <-first, second, "seed %d", seed)
		require.NotEmpty(t, second[0].Trace, "seed %d", seed)
	}
}

package inspect

import (
	"cmp"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestNatural_IsTotalOrder(t *testing.T) {
	t.Parallel()

	// The longest numbers fit in no integer.
	sorted := []string{
		"", "-1", "0", "00", "01", "1", "01a", "1a", "1a2", "1a10", "2", "10", "99999999999999999999",
		"100000000000000000000", "a", "a-2", "a2", "a010", "a10", "a10b", "ab", "é",
	}

	for i, a := range sorted {
		for j, b := range sorted {
			require.Equal(t, cmp.Compare(i, j), Natural(a, b), "%q and %q", a, b)
		}
	}
}

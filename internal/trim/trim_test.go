package trim

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTrim_SpaceAndIsClean(t *testing.T) {
	t.Parallel()
	require.Equal(t, "two words", Space("\ufeff two words\r\n"))
	for value, clean := range map[string]bool{
		"": true, "$Default": true, "two words": true, "a ": false, "a\n": false, `"a"`: false, "'a": false, "“a”": false,
	} {
		require.Equal(t, clean, IsClean(value), value)
	}
}

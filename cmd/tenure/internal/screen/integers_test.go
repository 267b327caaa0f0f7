package screen

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func written(t *testing.T, value any) string {
	t.Helper()

	var text strings.Builder
	require.NoError(t, WriteJSON(&text, value, false))

	return text.String()
}

func TestWriteJSON_QuotesOnlyUnsafeIntegers(t *testing.T) {
	values := []any{"at 9007199254740993", int64(1<<53 - 1), 1e30, 0.5, int64(1 << 53), new(int64(-1<<53 - 1))}

	const want = `["at 9007199254740993",9007199254740991,1e+30,0.5,"9007199254740992","-9007199254740993"]` + "\n"
	require.Equal(t, want, written(t, values))
}

func TestWriteJSON_WritesNoNull(t *testing.T) {
	var value struct {
		List []string       `json:"list"`
		Map  map[string]int `json:"map"`
	}

	require.JSONEq(t, `{"list":[],"map":{}}`, written(t, value))
	require.Equal(t, "[]\n", written(t, value.List))
}

package screen

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

func TestEscape_WritesControlsAsCodes(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"a\x7fb\u0080\u009b\u009f":       `a\u007fb\u0080\u009b\u009f`,
		"a\u2028b\u2029c":                `a\u2028b\u2029c`,
		"\u202a\u202e\u2066\u2069\u200f": `\u202a\u202e\u2066\u2069\u200f`,
		"\a\r\x1b[2J":                    `\u0007\u000d\u001b[2J`,
		"a\x9bb":                         `a\ufffdb`,
		"\x1b[1;31mé\x1b[m\t\ufffd~\n":   "\x1b[1;31mé\x1b[m\t\ufffd~\n",
	} {
		require.Equal(t, want, string(escape([]byte(text))))
	}
}

func TestEscape_PreservesJSONValue(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(rt *rapid.T) {
		value := rapid.StringOf(rapid.RuneFrom([]rune("au\\\"\x1b\x7f\u009b\u202eé\U0001f600"))).Draw(rt, "value")
		encoded, err := json.Marshal(value)
		require.NoError(rt, err)

		escaped := escape(encoded)
		require.False(rt, strings.ContainsFunc(string(escaped), isUnsafe))

		var decoded string
		require.NoError(rt, json.Unmarshal(escaped, &decoded))
		require.Equal(rt, value, decoded)
	})
}

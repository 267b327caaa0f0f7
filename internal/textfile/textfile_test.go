package textfile

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func save(t *testing.T, content string) string {
	t.Helper()

	name := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(name, []byte(content), 0o600))

	return name
}

func TestRead_DecodesByMark(t *testing.T) {
	t.Parallel()

	for content, want := range map[string]string{
		"":                      "",
		"a":                     "a",
		"aé\r\n":                "aé\r\n",
		"\ufeffaé":              "aé",
		"\xff\xfea\x00\xe9\x00": "aé",
		"\xfe\xff\x00a\x00\xe9": "aé",
		"a\xe9":                 "a\xe9",
	} {
		text, err := Read(save(t, content), MaxSecret)
		require.NoError(t, err)
		require.Equal(t, want, text)
	}
}

func TestRead_RefusesLargeFile(t *testing.T) {
	t.Parallel()

	_, err := Read(save(t, strings.Repeat("x", MaxSecret)), MaxSecret)
	require.NoError(t, err)

	_, err = Read(save(t, strings.Repeat("x", MaxSecret+1)), MaxSecret)
	require.ErrorContains(t, err, "the file is larger than 64 KiB")
}

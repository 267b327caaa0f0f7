//go:build integration

package upgrade

import (
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// scrub replaces the names of this machine and its user, which are informational, in the text of records.
func scrub(t *testing.T, text string) string {
	t.Helper()

	host, err := os.Hostname()
	require.NoError(t, err)

	account, err := user.Current()
	require.NoError(t, err)

	text = strings.ReplaceAll(text, account.Username+"@"+host, "operator@laptop")
	text = strings.ReplaceAll(text, `"host":"`+host+`"`, `"host":"node-1"`)
	text = strings.ReplaceAll(text, ` on `+host+`"`, ` on node-1"`)

	hostName := regexp.MustCompile(`.*\b` + regexp.QuoteMeta(host) + `\b.*`)
	require.Empty(t, hostName.FindString(text), "a record still has the name of this machine")

	return text
}

// create writes the files of a new set, by their names.
func (s frozenSet) create(t *testing.T, files map[string]string) {
	t.Helper()

	for name, text := range files {
		path := filepath.Join(string(s), name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o750))
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	}
}

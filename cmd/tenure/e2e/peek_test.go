package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// folderWith returns a folder that has files with these contents, by name.
func folderWith(t *testing.T, files map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	for name, text := range files {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	return dir
}

// The command prints the selected lines and exits. It needs no etcd.
func TestPeek_PrintsSelectedLines(t *testing.T) {
	t.Parallel()
	dir := folderWith(t, map[string]string{"a": "a0\na1\na2\n", "b": "b0\nincomplete", "empty": ""})
	for flags, want := range map[string]string{
		"":                           "a0 a1 a2 b0",
		"--group orders/billing":     "a0 a1 a2 b0",
		"--last 2":                   "a1 a2 b0",
		"--count 2":                  "a0 a1",
		"--count 4 --follow":         "",
		"--partition b,empty":        "b0",
		"--from sequence:2":          "a2",
		"--partition a --last 2 -n1": "a1",
	} {
		r := command(t, nil, append([]string{"peek", "--source", "files:" + dir}, strings.Fields(flags)...)...)
		r.require(t, exitOK)
		var bodies []string
		for line := range strings.Lines(r.stdout) {
			var event struct {
				Body string `json:"body"`
			}
			require.NoError(t, json.Unmarshal([]byte(line), &event))
			bodies = append(bodies, event.Body)
		}
		if want == "" { // Partitions are read concurrently.
			require.ElementsMatch(t, []string{"a0", "a1", "a2", "b0"}, bodies)
			continue
		}
		require.Equal(t, want, strings.Join(bodies, " "), flags)
	}
	for flags, words := range map[string][]string{
		"--partition c":               {"the stream has no partition c", "a b empty"},
		"--from 2026-05-01T12:00:00Z": {"files can start only at a line number"},
		"--from offset:6":             {"files can start only at a line number"},
		"--from latest --last 0 -n 0": {"are mutually exclusive", "--last must be at least 1", "--count must be at least 1"},
	} {
		command(t, nil, append([]string{"peek", "--source", "files:" + dir}, strings.Fields(flags)...)...).
			require(t, exitUsage, words...)
	}
	command(t, nil, "peek").require(t, exitUsage, "--group is missing", "--source files:DIR")
}

// With --follow, the command prints new lines, and new files from their first line, until it is stopped.
func TestPeek_FollowsFiles(t *testing.T) {
	t.Parallel()
	const event = `{"partition":%q,"sequence_number":%d,"offset":"%d","body":"line"}`
	for name, stop := range map[string]func(*testing.T, *runner){
		"a signal": func(t *testing.T, r *runner) {
			t.Helper()
			r.signal(syscall.SIGINT)
			require.NoError(t, r.ended())
		},
		"a closed pipe": func(t *testing.T, r *runner) {
			t.Helper()
			require.NoError(t, r.pipe.Close())
			require.EqualError(t, r.ended(), "exit status 141")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := folderWith(t, map[string]string{"a": "line\n"})
			r := (&fleet{t: t, endpoints: "127.0.0.1:1"}).start("peek", "--source", "files:"+dir, "--last", "1", "--follow")
			r.says(fmt.Sprintf(event, "a", 0, 5))
			appendTo(t, filepath.Join(dir, "a"), "line\n")
			r.says(fmt.Sprintf(event, "a", 1, 10))
			require.NoError(t, os.WriteFile(filepath.Join(dir, "b"), []byte(strings.Repeat("line\n", 2)), 0o600))
			r.says(fmt.Sprintf(event, "b", 0, 5))
			stop(t, r)
		})
	}
}

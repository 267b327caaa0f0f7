package release

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

// one returns the only file that matches a pattern.
func one(t *testing.T, pattern string) string {
	t.Helper()
	found, err := filepath.Glob(pattern)
	require.NoError(t, err)
	require.Len(t, found, 1, pattern)
	return found[0]
}

// user installs the files of a release in an empty directory.
type user struct {
	t         *testing.T
	dist, dir string
}

func newUser(t *testing.T) *user {
	t.Helper()
	dist := os.Getenv("TENURE_SNAPSHOT")
	if dist == "" {
		t.Skip("run make snapshot")
	}
	return &user{t: t, dist: dist, dir: t.TempDir()}
}

// download returns the path of the release's only file that matches pattern, and verifies its checksum.
func (u *user) download(pattern string) string {
	u.t.Helper()
	file := one(u.t, filepath.Join(u.dist, pattern))
	content, err := os.ReadFile(file)
	require.NoError(u.t, err)
	sum := sha256.Sum256(content)
	sums, err := os.ReadFile(filepath.Join(u.dist, "checksums.txt"))
	require.NoError(u.t, err)
	require.Contains(u.t, string(sums), hex.EncodeToString(sum[:])+"  "+filepath.Base(file))
	return file
}

// run returns the standard output of a command that must succeed.
func (u *user) run(name string, args ...string) string {
	u.t.Helper()
	command := testkit.Command(name, args...)
	command.Dir, command.Stderr = u.dir, u.t.Output()
	out, err := command.Output()
	require.NoError(u.t, err, "%s %v: %s", name, args, out)
	return string(out)
}

// installCommand unpacks the archive for this system, and returns its directory.
func (u *user) installCommand() string {
	u.t.Helper()
	u.run("tar", "-xzf", u.download("tenure_*_"+runtime.GOOS+"_"+runtime.GOARCH+".tar.gz"))
	return one(u.t, filepath.Join(u.dir, "tenure_*"))
}

// The archive for this system is complete, and its command works.
func TestArchive_IsCompleteAndRuns(t *testing.T) {
	u := newUser(t)
	dist, folder, run, inside := u.dist, u.dir, u.run, u.installCommand()
	for _, file := range []string{"LICENSE", "README.md", "CHANGELOG.md", "man/tenure.1", "man/tenure-monitor.1",
		"completions/tenure.zsh", "completions/tenure.fish"} {
		require.FileExists(t, filepath.Join(inside, file))
	}
	run("bash", "-c", "source "+filepath.Join(inside, "completions", "tenure.bash")+" && complete -p tenure")

	program := filepath.Join(inside, "tenure")
	version := run(program, "version")
	head := strings.TrimSpace(run("git", "-C", dist, "rev-parse", "HEAD"))
	require.Contains(t, version, "commit "+head)
	require.NotContains(t, version, "(devel)")

	require.NoError(t, os.Mkdir(filepath.Join(folder, "orders"), 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(folder, "orders", "1"), []byte("first\n"), 0o600))
	printed := run("sh", "-c", program+" consume --dev --dev-dir "+testkit.DevDir(t)+
		" --dev-linger 1ms --source files:orders --group orders/printers | head -1")
	require.Contains(t, printed, "first")

	var bill struct{ Components []struct{ Name string } }
	text, err := os.ReadFile(one(t, filepath.Join(dist, "tenure_*_"+runtime.GOOS+"_"+runtime.GOARCH+".cdx.json")))
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &bill))
	var names []string
	for _, component := range bill.Components {
		names = append(names, component.Name)
	}
	require.Contains(t, names, "go.etcd.io/etcd/server/v3")
}

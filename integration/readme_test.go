//go:build integration

package integration_test

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// shellExample matches a shell example in a Markdown page.
var shellExample = regexp.MustCompile("(?ms)^```sh\n(.*?)^```$")

// Every shell example in the README, and in the guides that need only Go, does what its page says, as pasted.
func TestReadmeCommands(t *testing.T) {
	t.Parallel()

	var pages strings.Builder
	for _, name := range []string{
		"README.md", "docs/checkpoint-store.md", "docs/go/balancer.md", "docs/go/consumer.md", "docs/go/locks.md",
		"docs/workers/README.md",
	} {
		page, err := os.ReadFile("../" + name)
		require.NoError(t, err)
		pages.Write(page)
	}

	want := map[string][]string{ // output, by a word of the example
		"demo":               {"alice"},
		"./examples/fencing": {"events 0 to 9", "bob takes over from alice", "events 10 to 19", "alice is fenced: true"},
		"./examples/tenants": {"acme page 1", "umbrella page 1"},
		"./examples/service": {`{"partition":"0","n":0}`, `{"partition":"5","n":0}`},
		"./examples/lock":    {"label 2"},
		"demo/count":         {"0 | I am at 2", "3 | I am at 2"},
		"invoices/2026-05":   {"invoices of eu", "invoices of us", "invoices of asia"},
	}
	for _, block := range shellExample.FindAllStringSubmatch(pages.String(), -1) {
		script := block[1]
		if script == "go test ./...\n" {
			ci, err := os.ReadFile("../.ci/steps")
			require.NoError(t, err)
			require.Contains(t, string(ci), " "+script, "CI runs the README's test command")
			continue
		}
		if strings.HasPrefix(script, "go mod edit") {
			t.Run("import", func(t *testing.T) { importLibraries(t, script) })
			continue
		}
		words := strings.Fields(script)
		i := slices.IndexFunc(words, func(word string) bool { return want[word] != nil })
		require.GreaterOrEqual(t, i, 0, "no test says what this prints: %s", script)
		texts := want[words[i]]
		delete(want, words[i])
		t.Run(words[i], func(t *testing.T) {
			t.Parallel()
			runShell(t, script, texts)
		})
	}
	require.Empty(t, want, "the pages no longer have these examples")
}

// importLibraries runs a script in a new module beside the repository, and checks that the README's programs then find
// all of their packages.
func importLibraries(t *testing.T, script string) {
	t.Helper()
	testkit.SkipIfShort(t)

	root, err := filepath.Abs("..")
	require.NoError(t, err)
	projects := t.TempDir()
	require.NoError(t, os.Symlink(root, filepath.Join(projects, "tenure")))

	const before = "mkdir orders; cd orders; go mod init example.com/orders\n"
	const after = "cp -R ../tenure/examples/processor ../tenure/examples/tenants .; go mod tidy; go list -deps ./..."
	shell := testkit.CommandContext(t.Context(), "sh", "-ec", before+script+after)
	shell.Dir = projects

	printed, err := shell.CombinedOutput()
	require.NoError(t, err, "%s", printed)
	require.Contains(t, string(printed), "\ngo.etcd.io/etcd/client/v3\n")
}

// runShell runs a script in the repository's root until it has printed some texts, and then stops it. It sends SIGTERM,
// because a shell starts background jobs with SIGINT ignored.
func runShell(t *testing.T, script string, texts []string) {
	t.Helper()
	folder, dev := t.TempDir(), testkit.DevDir(t)
	require.NoError(t, os.Symlink(tenurebin.Path(t), filepath.Join(folder, "tenure")))
	env := append(os.Environ(), "PATH="+folder+":"+os.Getenv("PATH"), "TENURE_DEV_DIR="+dev)
	if before, after, found := strings.Cut(script, "tenure dev &"); found { // The developer may have an etcd on port 2379.
		address := etcdtest.FreeAddress(t)
		script = before + "tenure dev --listen " + address + " &\nexport TENURE_ENDPOINTS=" + address + after
	}

	// Other tests may be using the port, and the programs in bin.
	script = strings.NewReplacer(
		"localhost:9090", "localhost:0",
		"-o bin/", "-o '"+folder+"'/",
		"cd bin ", "cd '"+folder+"' ",
	).Replace(script)

	// If the test binary is killed, the kernel kills only the shell. So another shell in the same process group kills
	// the script's other processes when this pipe closes.
	lifeline, held, err := os.Pipe()
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, errors.Join(lifeline.Close(), held.Close())) })

	shell := testkit.Command("sh", "-c", "( (read -r _ <&3; kill -KILL 0) >/dev/null 2>&1 & )\n"+script)
	shell.Dir = ".."
	shell.Env = env
	shell.ExtraFiles = []*os.File{lifeline}
	shell.SysProcAttr.Setpgid = true
	var printed testkit.Output
	shell.Stdout, shell.Stderr = &printed, &printed
	require.NoError(t, shell.Start())
	t.Cleanup(func() { _ = syscall.Kill(-shell.Process.Pid, syscall.SIGKILL) }) // It has usually ended.
	for _, text := range texts {
		printed.Await(t, text, 1, 5*time.Minute) // Some scripts compile first.
	}
	_ = syscall.Kill(-shell.Process.Pid, syscall.SIGTERM)
	_ = shell.Wait() // The shell may have been interrupted itself.
}

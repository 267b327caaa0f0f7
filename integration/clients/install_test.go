//go:build integration

package clients

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/internal/tenuretest"
	"github.com/tenure-go/tenure/internal/testkit"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
)

// If the tenure command is missing, opening a store fails immediately. The SDKs would otherwise retry forever.
func TestClients_ReportMissingCommand(t *testing.T) {
	t.Parallel()
	forEachPackage(t, func(t *testing.T, program string, arguments ...string) {
		for _, missing := range []string{"/nowhere/tenure", "tenure-nowhere"} {
			s := &bridgeStore{startBridge(t, "", program, arguments...), 1}
			_, err := s.call(t.Context(), "open", map[string]any{"command": missing})
			require.ErrorContains(t, err, "command "+missing+" not found. Run")
		}
	})
}

// A shared service may start later than its clients, and may be killed and restarted.
func TestReconnect_AfterSharedServiceRestarts(t *testing.T) {
	t.Parallel()
	tenure, endpoints := tenuretest.Command(t), strings.Join(etcdtest.Start(t).Endpoints(), ",")
	forEachPackage(t, func(t *testing.T, program string, arguments ...string) {
		address, timeout := "unix:"+filepath.Join(t.TempDir(), "socket"), 1 // s
		if arguments[0] == "bridge.mjs" {
			timeout *= 1000 // ms
		}
		s := startBridge(t, tenure, program, arguments...).open(t, map[string]any{"address": address, "timeout": timeout})
		list := func() error {
			_, err := s.call(t.Context(), "list_checkpoints", []string{"hub", "orders", "g"})
			return err
		}
		for range 2 {
			require.ErrorContains(t, list(), "tenure serve at "+address)
			service := testkit.Command(tenure, "serve", "--endpoints", endpoints, "--listen", address)
			service.Stderr = t.Output()
			require.NoError(t, service.Start())
			stop := sync.OnceFunc(func() {
				_ = service.Process.Kill()
				_ = service.Wait() // fails because of the signal
			})
			t.Cleanup(stop)
			require.Eventually(t, func() bool { return list() == nil }, awaitTimeout, time.Millisecond)
			stop()
		}
	})
}

// TypeScript finds the package's types if npm has linked it from a directory, and they match the SDK's.
func TestJavaScript_PackageHasTypes(t *testing.T) {
	t.Parallel()
	javascript(t)
	check := testkit.Command(filepath.Join("node_modules", ".bin", "tsc"), "--noEmit", "--strict", "--target", "es2022",
		"--module", "nodenext", "--types", "node", "typed.ts")
	out, err := check.CombinedOutput()
	require.NoError(t, err, "%s", out)
}

// A program that is bundled into one file can use the store. Only that file is deployed.
func TestJavaScript_StoreWorksInBundle(t *testing.T) {
	t.Parallel()
	program, tool, endpoints := javascript(t), tenuretest.Command(t), etcdtest.Start(t).Endpoints()
	for format, name := range map[string]string{"esm": "bundle.mjs", "cjs": "bundle.cjs"} {
		t.Run(format, func(t *testing.T) {
			t.Parallel()
			bundle := filepath.Join(t.TempDir(), name)
			out, err := testkit.Command(filepath.Join("node_modules", ".bin", "esbuild"), "bridge.mjs", "--bundle",
				"--platform=node", "--format="+format, "--outfile="+bundle).CombinedOutput()
			require.NoError(t, err, "%s", out)
			var etcd any = endpoints
			if format == "cjs" {
				etcd = strings.Join(endpoints, ",") // as in Python, and as for the command
			}
			s := startBridge(t, tool, program, bundle).open(t, map[string]any{"endpoints": etcd})
			_, err = s.ListCheckpoints(t.Context(), tenure.NewGroup("orders", "billing"))
			require.NoError(t, err)
		})
	}
}

// The version that each package reports to the service matches its manifest.
func TestClients_ReportManifestVersion(t *testing.T) {
	t.Parallel()
	for _, files := range [][2]string{
		{"javascript/package.json", "javascript/session.js"},
		{"python/pyproject.toml", "python/src/eventhubs_checkpointstore_tenure/_version.py"},
	} {
		var versions []string
		for _, file := range files {
			text, err := os.ReadFile(filepath.Join("..", "..", "clients", file))
			require.NoError(t, err)
			found := version.FindSubmatch(text)
			require.NotNil(t, found, file)
			versions = append(versions, string(found[1]))
		}
		require.Equal(t, versions[0], versions[1], files[0])
	}
}

// version matches the version in the files of a package.
var version = regexp.MustCompile(`(?mi)^(?:const )?\s*"?version"?\s*[:=]\s*["']([^"']+)["']`)

// programs matches the code blocks of a page, and captures their language and text.
var programs = regexp.MustCompile("(?s)```(js|python)\n(.*?)```")

// The programs of docs/first-consumer.md and of the packages' READMEs handle all events, including those from before
// they started, and exit on a signal. Each uses its own etcd.
func TestDocs_FirstConsumersHandleAllEvents(t *testing.T) {
	t.Parallel()
	for _, page := range []struct {
		name     string
		programs int
		stop     syscall.Signal
		want     []string // lines, one for the event of each partition
	}{
		{"clients/javascript/README.md", 1, syscall.SIGTERM, []string{"0 { partition: '0', n: 0 }"}},
		{"clients/python/README.md", 1, syscall.SIGTERM, []string{`0 {"partition":"0","n":0}`}},
	} {
		text, err := os.ReadFile(filepath.Join("..", "..", page.name))
		require.NoError(t, err)
		found := programs.FindAllStringSubmatch(string(text), -1)
		require.Len(t, found, page.programs)
		for _, match := range found {
			testProgram(t, page.name, match[1], match[2], page.stop, page.want)
		}
	}
}

// writeModule writes a JavaScript program that can import the installed packages, and returns its path.
func writeModule(t *testing.T, program string) string {
	t.Helper()
	modules, err := filepath.Abs("node_modules")
	require.NoError(t, err)
	dir := t.TempDir()
	require.NoError(t, os.Symlink(modules, filepath.Join(dir, "node_modules")))
	path := filepath.Join(dir, "consumer.mjs")
	require.NoError(t, os.WriteFile(path, []byte(program), 0o600))
	return path
}

// testProgram runs a program from a page, checks that it prints the lines in want, and stops it.
func testProgram(t *testing.T, page, language, program string, stop syscall.Signal, want []string) {
	t.Helper()
	t.Run(page+" "+language, func(t *testing.T) {
		t.Parallel()
		s := newHubTest(t, "", nil, hubsim.Options{Hub: language, Partitions: len(want), Events: len(want)})
		program := strings.NewReplacer(`endpoints: ['localhost:2379']`, `args: ['--dev']`,
			`endpoints=["localhost:2379"]`, `args=["--dev"]`, `checkpoint_store=store)`,
			fmt.Sprintf(`checkpoint_store=store, connection_verify=%q)`, s.cert), "/tmp/hub.pem", s.cert).Replace(program)
		folder, connect := t.TempDir(), s.hub.HubConnectionString()
		var run *exec.Cmd
		if language == "js" {
			run = testkit.Command(javascript(t), writeModule(t, program))
		} else {
			run = testkit.Command(python(t), "-c", program)
			connect = fmt.Sprintf("Endpoint=sb://%s;SharedAccessKeyName=n;SharedAccessKey=k;EntityPath=%s",
				s.hub.TLSHost(), language)
		}
		run.Dir, run.Stderr = folder, t.Output()
		run.Env = append(os.Environ(), "EVENTHUB_CONNECTION_STRING="+connect,
			"TENURE_COMMAND="+s.tenure, "TENURE_DEV_DIR="+filepath.Join(folder, "dev"))
		stdout, err := run.StdoutPipe()
		require.NoError(t, err)
		require.NoError(t, run.Start())
		t.Cleanup(func() { _ = run.Process.Kill() }) // fails if the test passed
		var seen []string
		for lines := bufio.NewScanner(stdout); len(seen) < len(want) && lines.Scan(); {
			seen = append(seen, lines.Text())
		}
		require.ElementsMatch(t, want, seen)
		require.NoError(t, run.Process.Signal(stop))
		ended := make(chan error, 1)
		go func() { ended <- run.Wait() }()
		select {
		case err := <-ended:
			require.NoError(t, err)
		case <-time.After(awaitTimeout):
			t.Fatal("the program does not exit")
		}
	})
}

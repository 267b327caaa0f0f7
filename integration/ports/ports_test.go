//go:build integration && linux

package ports

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func TestMain(m *testing.M) { tenurebin.Main(m) }

// program is a process that serves probes and metrics.
type program struct {
	t       *testing.T
	address string
	pid     int
}

// start runs a command line, and waits until the process is alive. ADDRESS stands for the address of its port.
func start(t *testing.T, path, arguments string) program {
	t.Helper()

	p := program{t: t, address: etcdtest.FreeAddress(t)}
	command := newCommand(t, path, strings.ReplaceAll(arguments, "ADDRESS", p.address))
	command.Env = append(command.Env, "TENURE_METRICS_ADDR="+p.address)
	run(t, command)

	p.pid = command.Process.Pid
	p.awaitOK("/healthz")

	return p
}

// newCommand returns a command with its own prefix in etcd, in a directory with a file of events.
func newCommand(t *testing.T, path, arguments string) *exec.Cmd {
	t.Helper()

	command := testkit.Command(path, strings.Fields(arguments)...)
	command.Dir = t.TempDir()
	command.Stderr = t.Output()
	command.Env = append(os.Environ(),
		"TENURE_ENDPOINTS="+strings.Join(etcdtest.Shared(), ","), "TENURE_PREFIX=/"+testkit.UniqueName(t))
	require.NoError(t, os.WriteFile(filepath.Join(command.Dir, "events"), []byte("1\n"), 0o600))

	return command
}

// run runs a command until the test ends.
func run(t *testing.T, command *exec.Cmd) {
	t.Helper()

	require.NoError(t, command.Start())
	t.Cleanup(func() {
		// How the process ends is the subject of other tests.
		_ = command.Process.Signal(syscall.SIGTERM)
		_ = command.Wait()
	})
}

// statusOf returns the status of a request with a host name, or 0 if there is no response.
func (p program) statusOf(host, path string) int {
	response, err := http.DefaultClient.Do(&http.Request{
		URL: &url.URL{Scheme: "http", Host: p.address, Path: path}, Host: host, Close: true,
	})
	if err != nil {
		return 0
	}
	defer response.Body.Close() //nolint:errcheck // Only the status matters.

	return response.StatusCode
}

func (p program) awaitOK(path string) {
	p.t.Helper()

	isOK := func() bool { return p.statusOf("localhost", path) == http.StatusOK }
	require.Eventually(p.t, isOK, time.Minute, 20*time.Millisecond, path)
}

// hold sends the same text on many connections, and leaves them open without reading.
func (p program) hold(connections int, text string) {
	p.t.Helper()

	for range connections {
		conn, err := net.Dial("tcp", p.address)
		require.NoError(p.t, err)

		// The server may close the connection at any time.
		p.t.Cleanup(func() { _ = conn.Close() })
		_, _ = io.WriteString(conn, text)
	}
}

// mebibytes returns the peak of the process's memory.
func (p program) mebibytes() int {
	return numberIn(p.t, fmt.Sprintf("/proc/%d/status", p.pid), `VmHWM:\s*(\d+) kB`) >> 10
}

// numberIn returns the first group of a pattern in a file.
func numberIn(t *testing.T, file, pattern string) int {
	t.Helper()

	text, err := os.ReadFile(file)
	require.NoError(t, err)

	found := regexp.MustCompile(pattern).FindSubmatch(text)
	require.NotNil(t, found, "%s does not match %s", file, pattern)

	number, err := strconv.Atoi(string(found[1]))
	require.NoError(t, err)

	return number
}

// fields returns about size bytes of short header fields.
func fields(size int) string {
	var header strings.Builder
	for i := int64(0); header.Len() < size; i++ {
		header.WriteString(strconv.FormatInt(i, 36) + ":\r\n")
	}

	return header.String()
}

func TestPorts_AreProtectedInEveryProgram(t *testing.T) {
	tenure := tenurebin.Path(t)
	service, err := build.Program("service", ".", "./examples/service")
	require.NoError(t, err)

	const values = "../../deploy/chart/values.yaml"
	member := numberIn(t, values, `limits: \{ memory: (\d+)Mi`)
	monitor := numberIn(t, values, `(?s)\nmonitor:.*?limits: \{ memory: (\d+)Mi`)

	for name, line := range map[string]struct {
		path, arguments string
		limit           int // MiB
	}{
		"Go":      {service, "", member},
		"run":     {tenure, "run --group a/b --partitions 1 --drain-timeout 1s -- sleep 600", member},
		"consume": {tenure, "consume --group a/b --source files:.", member},
		"serve":   {tenure, "serve -- sleep 600", member},
		"monitor": {tenure, "monitor --metrics-addr ADDRESS", monitor},
	} {
		t.Run(name, func(t *testing.T) {
			p := start(t, line.path, line.arguments)

			// Another site's name is refused, and there are no routes for debugging.
			require.Equal(t, http.StatusMisdirectedRequest, p.statusOf("other.example.com", "/metrics"))
			require.Equal(t, http.StatusNotFound, p.statusOf("localhost", "/debug/pprof/"))

			// One client leaves requests unfinished, within and beyond the size limit, and never reads its responses.
			const version = " HTTP/1.1\r\nHost: localhost\r\n"
			p.hold(600, "GET /healthz"+version+fields(16<<10))
			p.hold(300, "GET /healthz"+version+fields(60<<10))
			p.hold(600, "GET /metrics"+version+fields(16<<10)+"\r\n")
			p.hold(600, "GET /state?group=a/invented"+version+fields(16<<10)+"\r\n")

			p.awaitOK("/healthz")
			t.Logf("used %d of %d MiB", p.mebibytes(), line.limit)
			require.Less(t, p.mebibytes(), line.limit)
		})
	}
}

// Without --metrics-addr, only the gateway of "tenure serve" listens.
func TestPorts_AreClosedByDefault(t *testing.T) {
	for arguments, want := range map[string]int{
		"run --group a/b --partitions 1 --drain-timeout 1s --output raw -- sh work": 0,
		"consume --group a/c --source files:.":                                      0,
		"serve -- sh work":                                                          1,
	} {
		command := newCommand(t, tenurebin.Path(t), arguments)
		require.NoError(t, os.WriteFile(filepath.Join(command.Dir, "work"), []byte("echo started; exec sleep 600"), 0o600))

		// The first output shows that the process is at work.
		output, err := command.StdoutPipe()
		require.NoError(t, err)
		run(t, command)
		_, err = output.Read(make([]byte, 1))
		require.NoError(t, err)

		require.Equal(t, want, countPorts(t, command.Process.Pid), arguments)
	}
}

// countPorts returns the number of TCP ports on which a process listens.
func countPorts(t *testing.T, pid int) (ports int) {
	t.Helper()

	files, err := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	require.NoError(t, err)

	isOpen := make(map[string]bool)
	for _, file := range files {
		target, _ := os.Readlink(file) // It may be closed by now.
		isOpen[target] = true
	}

	const listening = "0A"
	for _, table := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		text, _ := os.ReadFile(table) // The machine may have no IPv6.
		for line := range strings.Lines(string(text)) {
			columns := strings.Fields(line)
			if socket := "socket:[" + columns[9] + "]"; columns[3] == listening && isOpen[socket] {
				delete(isOpen, socket)
				ports++
			}
		}
	}

	return ports
}

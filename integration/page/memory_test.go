//go:build integration

package page

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// number returns the first group of the pattern in a file.
func number(t *testing.T, file, pattern string) int {
	t.Helper()
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	found := regexp.MustCompile(pattern).FindSubmatch(text)
	require.NotNil(t, found, "%s does not match %s", file, pattern)
	number, err := strconv.Atoi(string(found[1]))
	require.NoError(t, err)
	return number
}

// Clients that do not read their responses cannot push the monitor past the chart's memory limit. Other clients are
// still served.
func TestMonitor_BoundsMemoryOfUnreadResponses(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux tells how much memory another process has used")
	}
	limit := number(t, "../../deploy/chart/values.yaml", `(?s)\nmonitor:.*?limits: \{ memory: (\d+)Mi`)
	etcd := etcdtest.Start(t)
	f := newFakeGroup(t, etcd.Client(t), group)
	for i := range 100 { // Long names quickly make a page large.
		f.own(strconv.Itoa(i)+strings.Repeat("x", 25<<10), "billing-0", "", "")
	}
	address, process := monitor(t, etcd.Endpoints())
	to, err := url.Parse(address)
	require.NoError(t, err)
	read := func(path string) int64 {
		t.Helper()
		response, err := http.Get(address + path)
		require.NoError(t, err)
		defer response.Body.Close() //nolint:errcheck // It was only read.
		size, err := io.Copy(io.Discard, response.Body)
		require.NoError(t, err)
		require.Equal(t, http.StatusOK, response.StatusCode)
		return size
	}
	seen := func() bool { return read("/state?group="+group) > 4<<20 }
	require.Eventually(t, seen, time.Minute, 100*time.Millisecond)
	for i := range 60 {
		f.own("0", "billing-"+strconv.Itoa(i), "", "") // Each client gets another state.
		client, err := net.Dial("tcp", to.Host)
		require.NoError(t, err)
		t.Cleanup(func() { _ = client.Close() }) // The monitor may have closed it.
		_, err = io.WriteString(client, "GET /state?group="+group+" HTTP/1.1\r\nHost: localhost\r\n\r\n")
		require.NoError(t, err)
		_, err = client.Read(make([]byte, 1)) // The response has started, but is never read.
		require.NoError(t, err)
	}
	require.True(t, seen())
	read("/healthz")
	used := number(t, fmt.Sprintf("/proc/%d/status", process.Pid), `VmHWM:\s*(\d+) kB`) >> 10
	t.Logf("the monitor has used %d of %d MiB", used, limit)
	require.Less(t, used, limit)
}

//go:build integration

package clients

import (
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/node"
	"github.com/tenure-go/tenure/integration/internal/tenuretest"
)

func TestMain(m *testing.M) { tenuretest.Main(m) }

// javascript returns the path of Node, and installs Event Hubs' client.
func javascript(t *testing.T) string {
	t.Helper()
	path, err := node.Find()
	if err == nil {
		err = node.Install(".")
	}
	require.NoError(t, err)
	return path
}

// python returns the path of a Python that has Event Hubs' client. Debian has it in python3-azure, for its own Python,
// which may not be the first one in PATH.
func python(t *testing.T) string {
	t.Helper()
	path := findPython()
	if path == "" {
		t.Fatal("no python3 can import azure.eventhub (on Debian, install python3-azure)")
	}
	return path
}

var findPython = sync.OnceValue(func() string {
	for _, path := range []string{"python3", "/usr/bin/python3"} {
		if exec.Command(path, "-c", "import azure.eventhub").Run() == nil {
			return path
		}
	}
	return ""
})

// serve starts a service on a socket, and returns its address.
func serve(t *testing.T, tenure, endpoints string) string {
	t.Helper()
	address := "unix:" + filepath.Join(t.TempDir(), "socket")
	service := exec.Command(tenure, "serve", "--endpoints", endpoints, "--listen", address)
	service.Stderr = t.Output()
	require.NoError(t, service.Start())
	t.Cleanup(func() {
		require.NoError(t, service.Process.Signal(syscall.SIGTERM))
		_ = service.Wait() // fails if the service was still starting
	})
	return address
}

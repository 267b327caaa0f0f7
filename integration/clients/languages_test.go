//go:build integration

package clients

import (
	"fmt"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/node"
	"github.com/tenure-go/tenure/integration/internal/tenuretest"
	"github.com/tenure-go/tenure/integration/internal/venv"
	"github.com/tenure-go/tenure/internal/testkit"
)

func TestMain(m *testing.M) { tenuretest.Main(m) }

// javascript returns the path of Node, and installs the SDK.
func javascript(t *testing.T) string {
	t.Helper()
	path, err := node.Find()
	if err == nil {
		err = node.Install(".")
	}
	require.NoError(t, err)
	return path
}

// python returns the path of a Python in whose virtual environment pip has installed the SDK and our package.
func python(t *testing.T) string {
	t.Helper()
	path, err := installPython()
	require.NoError(t, err)
	return path
}

var installPython = sync.OnceValues(func() (string, error) {
	path, err := venv.Install("clients", "requirements.txt")
	if err != nil {
		return "", err
	}
	// The environment is cached, but the package may have changed. pip always reinstalls from a directory.
	pip := testkit.Command(path, "-m", "pip", "install", "--no-index", "--no-build-isolation", "../../clients/python")
	if out, err := pip.CombinedOutput(); err != nil {
		return "", fmt.Errorf("install clients/python: %w\n%s", err, out)
	}
	return path, nil
})

// serve starts a service on a socket, and returns its address.
func serve(t *testing.T, tenure, endpoints string) string {
	t.Helper()
	address := "unix:" + filepath.Join(t.TempDir(), "socket")
	service := testkit.Command(tenure, "serve", "--endpoints", endpoints, "--listen", address)
	service.Stderr = t.Output()
	require.NoError(t, service.Start())
	t.Cleanup(func() {
		require.NoError(t, service.Process.Signal(syscall.SIGTERM))
		_ = service.Wait() // fails if the service was still starting
	})
	return address
}

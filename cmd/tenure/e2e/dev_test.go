package e2e

import (
	"context"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// startDev starts "tenure dev", and returns when its etcd is ready.
func startDev(t *testing.T, address, folder string) (dev *exec.Cmd, output *testkit.Output) {
	t.Helper()
	if testing.Short() {
		t.Skip("starts processes")
	}
	dev = testkit.Command(os.Args[0], "dev", "--listen", address, "--dev-dir", folder, "--dev-linger", "1s")
	dev.Env = append(os.Environ(), "TENURE_TEST_AS_COMMAND=1")
	output = &testkit.Output{}
	dev.Stdout, dev.Stderr = output, output
	require.NoError(t, dev.Start())
	t.Cleanup(func() { // The test may have ended it.
		_ = dev.Process.Kill()
		_ = dev.Wait()
	})
	output.Await(t, "export TENURE_ENDPOINTS="+address, 1, time.Minute)
	return dev, output
}

// "tenure dev" opens a port for the etcd that commands with --dev use. It survives a killed etcd, exits cleanly and
// keeps the data.
func TestDev(t *testing.T) {
	t.Parallel()
	address, folder := etcdtest.FreeAddress(t), testkit.DevDir(t)
	for round := range 2 {
		dev, output := startDev(t, address, folder)
		client := etcdtest.NewClient(t, []string{"http://" + address})
		found, err := client.Get(t.Context(), "kept")
		require.NoError(t, err)
		require.Len(t, found.Kvs, round)
		_, err = client.Put(t.Context(), "kept", "")
		require.NoError(t, err)
		command(t, nil, "group", "list", "--dev", "--dev-dir", folder).require(t, exitOK)
		command(t, map[string]string{"TENURE_ENDPOINTS": address}, "dev", "--listen", address, "--dev-dir", folder).
			require(t, exitUsage, "cannot listen on", "--endpoints")
		require.NoError(t, dev.Process.Signal(syscall.SIGINT))
		require.NoError(t, dev.Wait(), output.String())
	}
	command(t, nil, "dev", "--listen", "here").require(t, exitUsage, "--listen must be an address with a port")
}

// A website in the user's browser can send HTTP requests to the port of "tenure dev". It gets no answer, because the
// port serves only gRPC. etcd's HTTP endpoints, such as its metrics, are served only on a socket that this user owns.
func TestDev_PortServesOnlyGRPC(t *testing.T) {
	t.Parallel()
	address, folder := etcdtest.FreeAddress(t), testkit.DevDir(t)
	startDev(t, address, folder)
	here := &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", filepath.Join(folder, "http"))
	}}
	t.Cleanup(here.CloseIdleConnections)
	for _, page := range []string{"/metrics", "/debug/vars", "/version", "/health"} {
		request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+address+page, nil)
		require.NoError(t, err)
		request.Header.Set("Origin", "https://website.example.com")
		response, err := http.DefaultTransport.RoundTrip(request)
		if err == nil {
			_ = response.Body.Close()
		}
		require.Error(t, err, "%s is open to websites", page)

		response, err = here.RoundTrip(request)
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		require.Equal(t, http.StatusOK, response.StatusCode)
	}
	info, err := os.Stat(filepath.Join(folder, "http"))
	require.NoError(t, err)
	require.Zero(t, info.Mode().Perm()&0o077, "other users may connect")
}

// A command without endpoints does not guess its etcd, and names the flag that selects the etcd of "tenure dev".
func TestDev_IsNamedByCommandWithoutEndpoints(t *testing.T) {
	t.Parallel()

	// A program has written a checkpoint through the port of "tenure dev".
	address := etcdtest.FreeAddress(t)
	folder := testkit.DevDir(t)
	startDev(t, address, folder)

	client := etcdtest.NewClient(t, []string{"http://" + address})
	_, err := client.Put(t.Context(), "/tenure/v1/local/orders/billing/checkpoint/0", `{"sequence_number":1}`)
	require.NoError(t, err)

	// The user looks for its group without any flag.
	environment := map[string]string{"TENURE_DEV_DIR": folder}
	command(t, environment, "group", "list").
		require(t, exitUsage, `Add --dev to use the development etcd, which "tenure dev" runs.`)

	// The advice leads to the same etcd.
	listed := command(t, environment, "group", "list", "--dev")
	listed.require(t, exitOK)
	require.Contains(t, listed.stdout, "local/orders/billing")
}

package e2e

import (
	"bufio"
	"context"
	"encoding/base64"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/checkpoints"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/serve"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// gatewayProcess is a "tenure serve" with the Blob gateway.
type gatewayProcess struct {
	*exec.Cmd

	output *bufio.Reader // ends when the command, its guard and all of its program's processes have exited
	log    *testkit.Output
}

func startGateway(t *testing.T, endpoint string, args ...string) *gatewayProcess {
	t.Helper()
	if testing.Short() {
		t.Skip("starts processes")
	}
	output, w, err := os.Pipe()
	require.NoError(t, err)
	p := &gatewayProcess{output: bufio.NewReader(output), log: &testkit.Output{}}
	p.Cmd = testkit.CommandContext(harness.Context(t), os.Args[0],
		append([]string{"serve", "--endpoints", endpoint, "--ttl", "60s"}, args...)...)
	p.Env = append(os.Environ(), "TENURE_TEST_AS_COMMAND=1", "AZURE_TOKEN_CREDENTIALS=EnvironmentCredential")
	p.Stdout, p.Stderr = w, p.log
	require.NoError(t, p.Start())
	require.NoError(t, w.Close())
	t.Cleanup(func() {
		_ = p.Process.Kill() // Most tests have already waited for it.
		_ = p.Wait()
		_ = output.Close()
	})
	return p
}

func (p *gatewayProcess) line(t *testing.T) string {
	t.Helper()
	line, err := p.output.ReadString('\n')
	require.NoError(t, err, p.log)
	return strings.TrimSpace(line)
}

// requireExit waits for all processes, and checks the command's exit status.
func (p *gatewayProcess) requireExit(t *testing.T, status int) {
	t.Helper()
	_, err := io.Copy(io.Discard, p.output)
	require.NoError(t, err)
	_ = p.Wait() // ProcessState has the result.
	require.Equal(t, status, p.ProcessState.ExitCode(), p.log)
}

// consumeThrough claims partition 0 through a gateway. It returns a function that writes a checkpoint.
func consumeThrough(t *testing.T, storage string) (store *checkpoints.BlobStore, checkpoint func(int64)) {
	t.Helper()
	blobs, err := container.NewClientFromConnectionString(storage, "checkpoints", nil)
	require.NoError(t, err)
	store, err = checkpoints.NewBlobStore(blobs, nil)
	require.NoError(t, err)
	won, err := store.ClaimOwnership(t.Context(), []azeventhubs.Ownership{{
		FullyQualifiedNamespace: "ns", EventHubName: "orders", ConsumerGroup: "billing", PartitionID: "0", OwnerID: "ann",
	}}, nil)
	require.NoError(t, err)
	require.Len(t, won, 1)
	return store, func(n int64) {
		require.NoError(t, store.SetCheckpoint(t.Context(), azeventhubs.Checkpoint{
			FullyQualifiedNamespace: "ns", EventHubName: "orders", ConsumerGroup: "billing", PartitionID: "0",
			SequenceNumber: &n, Offset: new("700"),
		}, nil))
	}
}

const accountKey = "0123456789abcdef"

// writeAccountKey returns a file for --account-key-file.
func writeAccountKey(t *testing.T) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "key")
	require.NoError(t, os.WriteFile(file, []byte(base64.StdEncoding.EncodeToString([]byte(accountKey))+"\n"), 0o600))
	return file
}

func TestServe_RunsProgram(t *testing.T) {
	t.Parallel()
	endpoint := etcdtest.Start(t).Endpoints()[0]
	tenure := func(args ...string) string {
		t.Helper()
		r := command(t, nil, append(args, "--endpoints", endpoint)...)
		r.require(t, exitOK)
		return r.stdout
	}
	done := filepath.Join(t.TempDir(), "done")
	require.NoError(t, syscall.Mkfifo(done, 0o600))
	probes := etcdtest.FreeAddress(t)
	readiness := func() int {
		response, err := http.Get("http://" + probes + "/readyz")
		require.NoError(t, err)
		require.NoError(t, response.Body.Close())
		return response.StatusCode
	}
	p := startGateway(t, endpoint, "--metrics-addr", probes, "--storage-env", "STORAGE", "--partitions", "2",
		"--start", "earliest", "--drain-timeout", "10m", "--", "sh", "-c",
		`trap 'echo stopping; read _ < "$0"; exit 143' TERM; echo $$; echo "$STORAGE"; sleep 600 & wait`, done)
	pid := p.line(t)
	require.Equal(t, http.StatusServiceUnavailable, readiness())
	store, checkpoint := consumeThrough(t, p.line(t))
	require.Equal(t, http.StatusOK, readiness())
	offered, err := store.ListOwnership(t.Context(), "ns", "orders", "billing", nil)
	require.NoError(t, err)
	require.Len(t, offered, 2)

	const group = "ns/orders/billing"
	require.Contains(t, tenure("checkpoint", "export", group), `"offset":"-1"`)
	require.Contains(t, tenure("partition", "show", group, "0"), "(process "+pid+")")

	require.NoError(t, p.Process.Signal(syscall.SIGINT))
	require.Equal(t, "stopping", p.line(t))
	checkpoint(7) // The gateway outlives the signal.
	require.NoError(t, os.WriteFile(done, []byte("\n"), 0o600))
	p.requireExit(t, exitOK)
	require.Contains(t, tenure("checkpoint", "export", group), `"sequence_number":7`)

	p = startGateway(t, endpoint, "--", "sh", "-c", `echo "$AZURE_STORAGE_CONNECTION_STRING"; sleep 600 & wait`)
	consumeThrough(t, p.line(t)) // The partition was released long before the TTL.
	require.NoError(t, p.Process.Kill())
	p.requireExit(t, -1) // The program and its child are killed too.
}

func TestStorageEnv_SetsOnlyNamedVariables(t *testing.T) {
	t.Parallel()
	p := startGateway(t, etcdtest.Start(t).Endpoints()[0], "--start", "earliest", "--storage-env", "NAME=account-name",
		"--storage-env", "KEY=account-key,URL=endpoint", "--storage-env", "WHOLE=connection-string", "--", "sh", "-c",
		`echo "DefaultEndpointsProtocol=http;AccountName=$NAME;AccountKey=$KEY;BlobEndpoint=$URL"; echo "$WHOLE"
		echo "$AZURE_STORAGE_CONNECTION_STRING"; exec sleep 600`)

	fromParts := p.line(t)
	consumeThrough(t, fromParts)
	require.Equal(t, fromParts, p.line(t))
	require.Equal(t, os.Getenv("AZURE_STORAGE_CONNECTION_STRING"), p.line(t))
}

func TestServe_CommandsWorkOnGatewayGroup(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	const group = "ns/orders/billing"
	f, file, monitor := newFleet(t, 0), filepath.Join(t.TempDir(), "checkpoints"), etcdtest.FreeAddress(t)
	require.NoError(t, os.WriteFile(file,
		[]byte(`{"group":"`+group+`","partition":"0","sequence_number":5,"offset":"500"}`+"\n"), 0o600))
	command(t, nil, "checkpoint", "import", group, file, "--endpoints", f.endpoints).require(t, exitOK)
	p := startGateway(t, f.endpoints, "--", "sh", "-c", `echo "$AZURE_STORAGE_CONNECTION_STRING"; exec sleep 600`)
	store, _ := consumeThrough(t, p.line(t))
	imported, err := store.ListCheckpoints(t.Context(), "NS", "Orders", "Billing", nil)
	require.NoError(t, err)
	require.Len(t, imported, 1)
	require.Equal(t, "500", *imported[0].Offset)

	require.Contains(t, command(t, nil, "doctor", "--endpoints", f.endpoints).stdout, "1 owned, by 1 owner")
	onTerminal(t, "top", group, "--endpoints", f.endpoints).shows("1 owned", "ann")
	f.start("monitor", "--metrics-addr", monitor)
	require.Eventually(t, func() bool {
		response, err := http.Get("http://" + monitor + "/metrics")
		if err != nil {
			return false
		}
		defer func() { _ = response.Body.Close() }()
		metrics, _ := io.ReadAll(response.Body)
		return strings.Contains(string(metrics), `tenure_monitor_group_partitions_unowned{group="`+group+`"} 0`)
	}, time.Minute, 50*time.Millisecond)
}

func TestServe_ExitsWithProgram(t *testing.T) {
	t.Parallel()
	endpoint := etcdtest.Start(t).Endpoints()[0]
	for script, status := range map[string]int{"exit 0": 0, "sleep 600 & exit 42": 42, "kill -9 $$": 137} {
		startGateway(t, endpoint, "--", "sh", "-c", script).requireExit(t, status)
	}
	const ignoresSignal = `trap "" TERM; echo ready; sleep 600`
	for _, script := range []string{ignoresSignal, "(" + ignoresSignal + ") & wait"} { // The latter is a wrapper.
		p := startGateway(t, endpoint, "--drain-timeout", "1s", "--", "sh", "-c", script)
		p.line(t)
		require.NoError(t, p.Process.Signal(syscall.SIGTERM))
		p.requireExit(t, 137)
	}
}

func TestServe_Sidecar(t *testing.T) {
	t.Parallel()
	file, address := writeAccountKey(t), etcdtest.FreeAddress(t)
	p := startGateway(t, etcdtest.Start(t).Endpoints()[0], "--blob-listen", address, "--account-key-file", file,
		"--drain-timeout", "0s", "--start", "earliest")
	require.Eventually(t, func() bool { return strings.Contains(p.log.String(), "serving") }, time.Minute,
		time.Millisecond)
	_, checkpoint := consumeThrough(t, serve.BlobConnectionString(address, []byte(accountKey)))
	checkpoint(7)
	require.NoError(t, p.Process.Signal(syscall.SIGTERM))
	p.requireExit(t, exitOK)

	command(t, nil, "serve", "--blob-listen", ":0", "--account-key-file", file).require(t, exitUsage, "cannot fence")
}

// Requests wait while etcd is unavailable, but must not keep the command from exiting.
func TestServe_ExitsOnSignalWithoutEtcd(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	etcd := etcdtest.Start(t)
	p := startGateway(t, etcd.Endpoints()[0], "--start", "program",
		"--", "sh", "-c", `echo "$AZURE_STORAGE_CONNECTION_STRING"; exec sleep 600`)
	store, _ := consumeThrough(t, p.line(t))

	// A claim is waiting for etcd.
	etcd.Node(0).Stop()
	waiting, cancel := context.WithCancel(t.Context())
	var claiming sync.WaitGroup
	defer claiming.Wait()
	defer cancel()
	claiming.Go(func() {
		_, _ = store.ClaimOwnership(waiting, []azeventhubs.Ownership{{
			FullyQualifiedNamespace: "ns", EventHubName: "orders", ConsumerGroup: "billing", PartitionID: "1", OwnerID: "ann",
		}}, nil)
	})

	// A checkpoint has timed out, and its outcome is unknown.
	limited, cancelLimited := context.WithTimeout(t.Context(), 500*time.Millisecond)
	defer cancelLimited()
	require.ErrorIs(t, store.SetCheckpoint(limited, azeventhubs.Checkpoint{
		FullyQualifiedNamespace: "ns", EventHubName: "orders", ConsumerGroup: "billing", PartitionID: "0",
		SequenceNumber: new(int64(1)), Offset: new("100"),
	}, nil), context.DeadlineExceeded)

	require.NoError(t, p.Process.Signal(syscall.SIGTERM))
	p.requireExit(t, exitOK)
}

func TestServe_GatewayUsageErrors(t *testing.T) {
	t.Parallel()
	short := filepath.Join(t.TempDir(), "key")
	require.NoError(t, os.WriteFile(short, []byte("c2VjcmV0"), 0o600))
	for want, args := range map[string][]string{
		"needs --account-key-file":            {"--blob-listen", "localhost:0"},
		"at least 16 bytes in base64":         {"--blob-listen", "localhost:0", "--account-key-file", short},
		"cannot be combined with a program,":  {"--blob-listen", "localhost:0", "--", "true"},
		"give a program after --":             {},
		"--storage-env is only for a program": {"--storage-env", "X"},
		"--storage-env must be the name":      {"--storage-env", "X=1", "--", "true"},
		"one of =connection-string, =account": {"--storage-env", "=endpoint", "--", "true"},
		"--storage-env must not be empty":     {"--storage-env", "", "--", "true"},
		`--storage-env names "X" twice`:       {"--storage-env", "X", "--storage-env", "X=endpoint", "--", "true"},
		"must be earliest, latest or program": {"--start", "now", "--", "true"},
		"--partitions must be from 1":         {"--partitions", "0", "--", "true"},
	} {
		command(t, nil, append([]string{"serve"}, args...)...).require(t, exitUsage, want)
	}
	command(t, nil, "serve", "--", "no-such-program").require(t, 127, "not found")
}

func TestServe_SidecarReadsEnvironment(t *testing.T) {
	t.Parallel()

	r := command(t, map[string]string{"TENURE_TTL": "soon"},
		"serve", "--blob-listen", "127.0.0.1:0", "--account-key-file", writeAccountKey(t))

	r.require(t, exitUsage, "TENURE_TTL")
}

//go:build integration

package clients

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/internal/tenuretest"
	"github.com/tenure-go/tenure/internal/testkit"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
)

// A forked process cannot use a store that its parent has used, and closing it there leaves the parent's session
// intact. An unused store works, and starts its own service.
func TestPython_ForkRequiresUnusedStore(t *testing.T) {
	t.Parallel()
	cmd := testkit.Command(python(t), "fork.py")
	cmd.Env = append(os.Environ(), "TENURE_COMMAND="+tenuretest.Command(t),
		"TENURE_ENDPOINTS="+strings.Join(etcdtest.Start(t).Endpoints(), ","))
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
}

// A Python program calls asyncio.run twice with one store, which keeps its session alive in the second event loop too.
func TestPython_StoreOutlivesEventLoop(t *testing.T) {
	t.Parallel()
	program, endpoints := python(t), strings.Join(etcdtest.Start(t).Endpoints(), ",")
	p := &errorProxy{service: serve(t, tenuretest.Command(t), endpoints), calls: map[string]int{
		"list_checkpoints": len(serviceErrors), // so that none of them fails
	}}
	cmd := testkit.Command(program, "loops.py", encode(t, map[string]any{"address": p.listen(t), "session_timeout": 2}))
	cmd.Stderr = t.Output()
	stdin, err := cmd.StdinPipe()
	require.NoError(t, err)
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Process.Kill() }) // fails if the test passed
	require.True(t, bufio.NewScanner(stdout).Scan(), "it waits in the second event loop")
	pings := func() int {
		p.mu.Lock()
		defer p.mu.Unlock()
		return p.calls["ping"]
	}
	const fromFirstLoop = 1
	require.Eventually(t, func() bool { return pings() > fromFirstLoop+1 }, awaitTimeout, time.Millisecond)
	require.NoError(t, stdin.Close())
	require.NoError(t, cmd.Wait())
}

// If the service hangs, calls fail within the timeout, even if the service does not read them. Later calls use a new
// service. The command is a script that does not forward signals, and that first prints an invalid line.
func TestReconnect_AfterServiceHangs(t *testing.T) {
	t.Parallel()
	tool, endpoints := tenuretest.Command(t), etcdtest.Start(t).Endpoints()
	forEachPackage(t, func(t *testing.T, program string, arguments ...string) {
		folder := t.TempDir()
		services, script := filepath.Join(folder, "services"), filepath.Join(folder, "tenure")
		require.NoError(t, os.WriteFile(script, //nolint:gosec // It must be executable.
			fmt.Appendf(nil, `#!/bin/sh
[ -e %[1]s ] || echo "This is not a response."
sh -c 'echo $$ >>%[1]s; exec %[2]s "$@"' sh "$@"
exit $?
`, services, tool), 0o700))
		timeout := 4 // s
		if arguments[0] == "bridge.mjs" {
			timeout *= 1000 // ms
		}
		s := startBridge(t, script, program, arguments...).open(t, map[string]any{"endpoints": endpoints, "timeout": timeout})
		group := tenure.NewGroup("hub", testkit.UniqueName(t))
		ctx, cancel := context.WithTimeout(t.Context(), awaitTimeout)
		defer cancel()
		works := func() bool {
			_, err := s.ListOwnership(ctx, group)
			return err == nil
		}
		require.Eventually(t, works, awaitTimeout, time.Millisecond)
		service := lastProcessID(t, services)
		require.NoError(t, syscall.Kill(service, syscall.SIGSTOP))
		defer func() { _ = syscall.Kill(service, syscall.SIGCONT) }() // It then reads EOF and exits.
		claims := make([]tenure.Ownership, 1000)                      // more than a pipe can buffer
		for i := range claims {
			claims[i] = tenure.Ownership{Group: group, PartitionID: strconv.Itoa(i), OwnerID: "a"}
		}
		_, err := s.ClaimOwnership(ctx, claims)
		require.ErrorContains(t, err, "did not respond to claim_ownership")
		require.Eventually(t, works, awaitTimeout, time.Millisecond)
	})
}

// A program reads a fixed partition, and so has no claims to resume when its service is killed.
func TestReconnect_ReaderWithoutClaimNoticesReset(t *testing.T) {
	t.Parallel()
	tool := tenuretest.Command(t)
	endpoints := etcdtest.Start(t).Endpoints()

	forEachPackage(t, func(t *testing.T, program string, arguments ...string) {
		folder := t.TempDir()
		services := filepath.Join(folder, "services")
		script := filepath.Join(folder, "tenure")
		text := fmt.Appendf(nil, "#!/bin/sh\necho $$ >>%s\nexec %s \"$@\"\n", services, tool)
		require.NoError(t, os.WriteFile(script, text, 0o700)) //nolint:gosec // It must be executable.

		options := map[string]any{"endpoints": endpoints}
		reader := startBridge(t, script, program, arguments...).open(t, options)
		operator := startBridge(t, tool, program, arguments...).open(t, options)
		group := tenure.NewGroup("hub", testkit.UniqueName(t))
		write := func(s *bridgeStore, n int64) error {
			at := tenure.At(n).WithOffset(strconv.FormatInt(100*n, 10))
			return s.UpdateCheckpoint(t.Context(), tenure.Checkpoint{Group: group, PartitionID: "0", Position: at})
		}

		_, err := reader.ListCheckpoints(t.Context(), group)
		require.NoError(t, err)
		require.NoError(t, write(reader, 10))

		require.NoError(t, syscall.Kill(lastProcessID(t, services), syscall.SIGKILL))
		require.NoError(t, write(reader, 11), "the checkpoint is its own")

		require.NoError(t, syscall.Kill(lastProcessID(t, services), syscall.SIGKILL))
		require.NoError(t, write(operator, 2))
		require.ErrorIs(t, write(reader, 12), tenure.ErrCheckpointConflict)
	})
}

// A program's rounds are longer than its session timeout, and it has no events, so it makes no calls in between.
func TestSession_OutlastsLongRound(t *testing.T) {
	t.Parallel()
	tool := tenuretest.Command(t)
	endpoints := etcdtest.Start(t).Endpoints()

	forEachPackage(t, func(t *testing.T, program string, arguments ...string) {
		const timeout = 5 * time.Second
		options := map[string]any{"endpoints": endpoints, "session_timeout": timeout.Seconds()}
		if arguments[0] == "bridge.mjs" {
			options = map[string]any{"endpoints": endpoints, "sessionTimeout": timeout.Milliseconds()}
		}
		owner := startBridge(t, tool, program, arguments...).open(t, options)
		other := startBridge(t, tool, program, arguments...).open(t, map[string]any{"endpoints": endpoints})

		group := tenure.NewGroup("hub", testkit.UniqueName(t))
		won, err := owner.ClaimOwnership(t.Context(), []tenure.Ownership{{Group: group, PartitionID: "0", OwnerID: "a"}})
		require.NoError(t, err)
		require.Len(t, won, 1)

		var listed []tenure.Ownership
		require.Eventually(t, func() bool {
			listed, err = other.ListOwnership(t.Context(), group)
			return err != nil || len(listed) == 0 || time.Since(listed[0].LastModifiedTime) > 2*timeout
		}, awaitTimeout, 100*time.Millisecond)
		require.NoError(t, err)
		require.Len(t, listed, 1, "the ownership must age, and not end with the session")
	})
}

// lastProcessID returns the last process ID in a file.
func lastProcessID(t *testing.T, file string) int {
	t.Helper()
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	all := strings.Fields(string(text))
	id, err := strconv.Atoi(all[len(all)-1])
	require.NoError(t, err)
	return id
}

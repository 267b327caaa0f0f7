package e2e

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// fullPipe returns the write end of a full pipe that is never read.
func fullPipe(t *testing.T) *os.File {
	t.Helper()
	reader, writer, err := os.Pipe()
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, errors.Join(writer.Close(), reader.Close())) })
	require.NoError(t, writer.SetWriteDeadline(time.Now().Add(100*time.Millisecond)))
	_, err = writer.Write(make([]byte, 1<<20))
	require.ErrorIs(t, err, os.ErrDeadlineExceeded)
	return writer
}

// startUnread starts a command whose output is never read.
func startUnread(t *testing.T, f *fleet, args ...string) (process *exec.Cmd, ended chan error) {
	t.Helper()
	args = slices.Insert(args, 1, "--endpoints", f.endpoints, "--ttl", f.ttl.String(), "--log-level", "debug")
	process = testkit.Command(os.Args[0], args...)
	process.Env = append(os.Environ(), "TENURE_TEST_AS_COMMAND=1", "BEATS="+f.beats, "BEAT="+f.pause)
	process.Stdout = fullPipe(t)
	process.Stderr = process.Stdout
	require.NoError(t, process.Start())
	ended = make(chan error, 1)
	go func() { ended <- process.Wait() }()
	t.Cleanup(func() { _ = process.Process.Kill() }) // It may have ended.
	return process, ended
}

// requireEnd requires that a command exits within the time that docs/operations/fleet-settings.md allows.
func requireEnd(t *testing.T, f *fleet, drainTimeout time.Duration, ended chan error) error {
	t.Helper()
	select {
	case err := <-ended:
		return err
	case <-time.After(drainTimeout + f.ttl + f.ttl/10):
		require.FailNow(t, "the command has not ended in time")
		return nil
	}
}

// The log and output of the first process, the group's planner, are never read. Others can still join, and the first
// one can leave.
func TestRun_BlockedOutputDoesNotStallPlanner(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	f := newFleet(t, 4)
	first, ended := startUnread(t, f, "run", "--group", "orders/billing", "--partitions", "4", "--", "sh", "-c", beater)
	f.awaitBeats(nil)
	second := f.run("--", "sh", "-c", beater)
	second.logged("worker started", 2)
	require.NoError(t, first.Process.Signal(syscall.SIGTERM))
	require.NoError(t, requireEnd(t, f, 30*time.Second, ended))
	second.logged("worker started", 4)
	f.requireOneAtATime()
	f.requireCountsOn()
}

// A process whose events and log are never read still exits in time, and the next one prints all events.
func TestConsume_ExitsWithBlockedOutput(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	f := newFleet(t, 1)
	folder := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(folder, "a"), []byte("one\n"), 0o600))
	consume := []string{"consume", "--source", "files:" + folder, "--group", "orders/billing", "--drain-timeout", "1s"}
	first, ended := startUnread(t, f, consume...)
	require.Eventually(t, func() bool {
		r := f.operate("partition list orders/billing -o json")
		return r.status == exitOK && strings.Contains(r.stdout, `"slow"`) // The handler is waiting to print.
	}, time.Minute, 100*time.Millisecond)
	require.NoError(t, first.Process.Signal(syscall.SIGTERM))
	require.EqualError(t, requireEnd(t, f, time.Second, ended), "exit status 1", "it has missed the drain timeout")
	f.start(consume...).says(`{"partition":"a","sequence_number":0,"offset":"4","body":"one"}`)
}

// The etcd of "tenure dev" starts and stops even if its output is blocked.
func TestDev_ExitsWithBlockedOutput(t *testing.T) {
	t.Parallel()
	address := etcdtest.FreeAddress(t)
	dev := testkit.Command(os.Args[0], "dev", "--listen", address, "--dev-dir", testkit.DevDir(t), "--dev-linger", "1s")
	dev.Env = append(os.Environ(), "TENURE_TEST_AS_COMMAND=1")
	dev.Stdout = fullPipe(t)
	dev.Stderr = new(testkit.Output)
	require.NoError(t, dev.Start())
	t.Cleanup(func() { _ = dev.Process.Kill() }) // It may have ended.

	// A request waits until etcd is up, so we cancel it if the command fails to start.
	running, cancel := context.WithCancel(harness.Context(t))
	ended := make(chan error, 1)
	go func() {
		defer cancel()
		ended <- dev.Wait()
	}()

	_, err := etcdtest.NewClient(t, []string{"http://" + address}).Get(running, "key")
	require.NoError(t, err, "the log: %s", dev.Stderr)

	require.NoError(t, dev.Process.Signal(syscall.SIGTERM))
	select {
	case err := <-ended:
		require.NoError(t, err)
	case <-time.After(time.Minute):
		require.FailNow(t, "the command has not ended")
	}
}

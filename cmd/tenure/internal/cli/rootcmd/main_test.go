package rootcmd

import (
	"bufio"
	"context"
	"fmt"
	"os"
	osignal "os/signal"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func TestMain(m *testing.M) {
	if os.Getenv("TENURE_TEST_AS_WAITER") != "" {
		waitForSignals()
	}

	etcdtest.Main(m)
}

// waitForSignals runs a command that ignores the cancellation of its context.
func waitForSignals() {
	ctx, stop := untilSignal(context.Background())
	defer stop()
	fmt.Println("ready")
	<-ctx.Done()
	fmt.Println("ending")
	select {}
}

func TestSignals_SecondExitsImmediately(t *testing.T) {
	t.Parallel()
	process := testkit.Command(os.Args[0])
	process.Env = append(os.Environ(), "TENURE_TEST_AS_WAITER=1")
	stdout, err := process.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, process.Start())
	defer process.Process.Kill() //nolint:errcheck // It has ended, or has to.
	lines := bufio.NewReader(stdout)
	line, err := lines.ReadString('\n')
	require.NoError(t, err)
	require.Equal(t, "ready\n", line)

	// timeout(1) also sends the signal twice, to the child and to its process group. We read the clock before the first,
	// so that a pause of this test cannot make the exit look early.
	first := time.Now()
	require.NoError(t, process.Process.Signal(syscall.SIGTERM))
	line, err = lines.ReadString('\n')
	require.NoError(t, err)
	require.Equal(t, "ending\n", line)
	require.NoError(t, process.Process.Signal(syscall.SIGTERM))
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = process.Wait()
	}()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			if time.Since(first) > duplicateWindow {
				_ = process.Process.Signal(syscall.SIGTERM) // It may have ended.
			}
			continue
		case <-ended:
		}
		break
	}
	require.Greater(t, time.Since(first), duplicateWindow, "a duplicate does not count as the second signal")
	require.Equal(t, cli.ExitBySignal+int(syscall.SIGTERM), process.ProcessState.ExitCode())
}

// Container images use different stop signals. Each of them triggers a graceful shutdown.
func TestSignals_GracefulShutdown(t *testing.T) {
	t.Parallel()
	for _, signal := range []syscall.Signal{
		syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM, syscall.SIGUSR1, syscall.SIGWINCH,
	} {
		if osignal.Ignored(signal) {
			continue // Under nohup, the command ignores SIGHUP too.
		}
		process := testkit.Command(os.Args[0])
		process.Env = append(os.Environ(), "TENURE_TEST_AS_WAITER=1")
		process.SysProcAttr.Setsid = true // With a terminal, SIGWINCH has another meaning.
		stdout, err := process.StdoutPipe()
		require.NoError(t, err)
		require.NoError(t, process.Start())
		lines := bufio.NewReader(stdout)
		_, err = lines.ReadString('\n')
		require.NoError(t, err)
		require.NoError(t, process.Process.Signal(signal))
		line, err := lines.ReadString('\n')
		require.NoError(t, err, signal)
		require.Equal(t, "ending\n", line, signal)
		require.NoError(t, process.Process.Kill())
		_ = process.Wait() // It was killed.
	}
}

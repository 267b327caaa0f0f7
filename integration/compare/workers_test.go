package compare_test

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

// plainWorker is a script that prints a line when it starts.
const plainWorker = `echo; exec sleep 1000`

func benchWorkers(t *testing.T, m mode) figures {
	w := newEnvironment(t, 1)
	binary := buildTenure(t)
	n := pick(m, 1000, 200)

	s := interleave(t, m.longRounds(),
		func(t *testing.T) measures { return w.runWorkers(t, binary, n) },
		func(t *testing.T) measures { return forkWorkers(t, n) })
	return figures{
		"start":  lessIsBetter(s[0][duration], s[1][duration]),
		"memory": alone(s[0][resident]...),
	}
}

const resident = "resident memory"

// runWorkers measures how many seconds "tenure run" takes to start n workers, and how many KiB of memory it and its
// guard use per worker.
func (w *environment) runWorkers(t *testing.T, binary string, n int) measures {
	t.Helper()
	w.groups++
	printed, pipe, err := os.Pipe()
	require.NoError(t, err)
	defer printed.Close() //nolint:errcheck // Nothing was written.
	run := testkit.Command(binary, "run", "--endpoints", strings.Join(w.endpoints, ","), "--group",
		fmt.Sprintf("workers/%d", w.groups), "--partitions", strconv.Itoa(n), "--output", "raw", "--log-level", "error", "--",
		"sh", "-c", plainWorker)
	run.Stdout, run.Stderr = pipe, os.Stderr
	began := time.Now()
	require.NoError(t, run.Start())
	require.NoError(t, pipe.Close())
	_, err = io.ReadFull(printed, make([]byte, n))
	took := time.Since(began).Seconds()
	pids := []string{strconv.Itoa(run.Process.Pid)}
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", run.Process.Pid))
	for _, thread := range threads {
		children, _ := os.ReadFile(thread) // fails if the thread has ended
		pids = append(pids, strings.Fields(string(children))...)
	}
	require.Len(t, pids, 2, "tenure run has one child, the guard")
	memory := 0.0
	for _, pid := range pids {
		memory += residentKiB(t, pid) / float64(n)
	}
	require.NoError(t, run.Process.Signal(syscall.SIGTERM))
	require.NoError(t, run.Wait())
	require.NoError(t, err)
	return measures{duration: took, resident: memory}
}

// residentKiB returns the anonymous memory of a process.
func residentKiB(t *testing.T, pid string) float64 {
	t.Helper()
	status, err := os.ReadFile("/proc/" + pid + "/status")
	require.NoError(t, err)
	_, rest, _ := bytes.Cut(status, []byte("RssAnon:"))
	var kib float64
	_, err = fmt.Sscan(string(rest), &kib)
	require.NoError(t, err)
	return kib
}

// forkWorkers measures how many seconds a fork and exec loop takes to start n workers.
func forkWorkers(t *testing.T, n int) measures {
	t.Helper()
	printed, pipe, err := os.Pipe()
	require.NoError(t, err)
	defer printed.Close() //nolint:errcheck // Nothing was written.
	began := time.Now()
	for range n {
		command := testkit.Command("sh", "-c", plainWorker)
		command.Stdout = pipe
		require.NoError(t, command.Start())
		defer func() { _ = command.Process.Kill(); _ = command.Wait() }()
	}
	_, err = io.ReadFull(printed, make([]byte, n))
	require.NoError(t, err)
	return measures{duration: time.Since(began).Seconds()}
}

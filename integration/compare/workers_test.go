package compare_test

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Worker scripts that print a line when they start. The second one runs a Tenure process first.
const (
	plainWorker        = `echo; exec sleep 1000`
	workerAfterProcess = `"$0" --version >/dev/null; ` + plainWorker
)

const aboutWorkers = "### Workers\n\nOne `tenure run` starts shells as workers, and time is measured until each has " +
	"printed a line. The baseline is a fork and exec loop that starts the same shells. A second loop also starts a " +
	"Tenure process for each shell, which is the minimum cost of one guard per worker."

// workers measures how long workers take to start, and how much memory Tenure uses for them.
func (w *environment) workers(t *testing.T, rounds int) []figure {
	t.Helper()
	tenure := buildTenure(t)
	var few, many, beside, attended, memory []float64
	for range rounds {
		took, _ := w.runWorkers(t, 200, tenure)
		few, attended = append(few, took), append(attended, took/forkWorkers(t, tenure, workerAfterProcess, 200))
		took, each := w.runWorkers(t, 1000, tenure)
		many, beside = append(many, took), append(beside, took/forkWorkers(t, tenure, plainWorker, 1000))
		memory = append(memory, each)
	}
	figures := []figure{
		{name: "starting 200 workers", values: few, unit: "s"},
		{name: "relative to a loop that also starts a Tenure process for each", values: attended, unit: "×"},
		{name: "starting 1,000 workers", values: many, unit: "s"},
		{name: "relative to a fork and exec loop", values: beside, unit: "×", limit: new(1.4)},
		{name: "Tenure's memory per worker", values: memory, unit: "KiB", limit: new(400.0)},
	}
	if little := limitedCgroup(t); little != "" {
		var slow []float64
		for range rounds {
			took, _ := w.runWorkers(t, 64, "sh", "-c", `echo $$ >"$0" && exec "$@"`, little, tenure)
			slow = append(slow, took)
		}
		figures = append(figures, figure{
			name: "starting 64 workers with a quarter of a CPU", values: slow, unit: "s", limit: new(20.0),
		})
	}
	return figures
}

// limitedCgroup returns the cgroup.procs file of a new cgroup that is limited to a quarter of a CPU, or "" if this user
// cannot create one.
func limitedCgroup(t *testing.T) string {
	t.Helper()
	for parent, limit := range map[string][2]string{
		"/sys/fs/cgroup/cpu": {"cpu.cfs_quota_us", "25000"}, // version 1
		"/sys/fs/cgroup":     {"cpu.max", "25000 100000"},   // version 2
	} {
		group, err := os.MkdirTemp(parent, "workers-")
		if err != nil {
			continue
		}
		t.Cleanup(func() { _ = os.Remove(group) }) // fails if it still has processes
		if os.WriteFile(filepath.Join(group, limit[0]), []byte(limit[1]), 0o600) == nil {
			return filepath.Join(group, "cgroup.procs")
		}
	}
	t.Log("skipping the measurement with a CPU limit: this user cannot create a cgroup")
	return ""
}

// runWorkers returns how many seconds "tenure run" takes to start n workers, and how many KiB of memory it and its
// guard use per worker. command is tenure, or a program that executes tenure.
func (w *environment) runWorkers(t *testing.T, n int, command ...string) (took, memory float64) {
	t.Helper()
	w.groups++
	printed, pipe, err := os.Pipe()
	require.NoError(t, err)
	defer printed.Close() //nolint:errcheck // Nothing was written.
	arguments := append(command[1:], "run", "--endpoints", strings.Join(w.endpoints, ","), "--group",
		fmt.Sprintf("workers/%d", w.groups), "--partitions", strconv.Itoa(n), "--output", "raw", "--log-level", "error", "--",
		"sh", "-c", plainWorker)
	run := exec.Command(command[0], arguments...)
	run.Stdout, run.Stderr = pipe, os.Stderr
	began := time.Now()
	require.NoError(t, run.Start())
	require.NoError(t, pipe.Close())
	_, err = io.ReadFull(printed, make([]byte, n))
	took = time.Since(began).Seconds()
	pids := []string{strconv.Itoa(run.Process.Pid)}
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", run.Process.Pid))
	for _, thread := range threads {
		children, _ := os.ReadFile(thread) // fails if the thread has ended
		pids = append(pids, strings.Fields(string(children))...)
	}
	require.Len(t, pids, 2, "tenure run has one child, the guard")
	for _, pid := range pids {
		memory += residentKiB(t, pid) / float64(n)
	}
	require.NoError(t, run.Process.Signal(syscall.SIGTERM))
	require.NoError(t, run.Wait())
	require.NoError(t, err)
	return took, memory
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

// forkWorkers returns how many seconds a fork and exec loop takes to start script n times.
func forkWorkers(t *testing.T, tenure, script string, n int) float64 {
	t.Helper()
	printed, pipe, err := os.Pipe()
	require.NoError(t, err)
	defer printed.Close() //nolint:errcheck // Nothing was written.
	began := time.Now()
	for range n {
		command := exec.Command("sh", "-c", script, tenure)
		command.Stdout = pipe
		require.NoError(t, command.Start())
		defer func() { _ = command.Process.Kill(); _ = command.Wait() }()
	}
	_, err = io.ReadFull(printed, make([]byte, n))
	require.NoError(t, err)
	return time.Since(began).Seconds()
}

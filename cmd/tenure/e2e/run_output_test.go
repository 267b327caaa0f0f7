package e2e

import (
	"io"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// waitsForOutput is in the log when a worker has waited for the reader of standard output.
const waitsForOutput = "waits for standard output"

// flood is a command that prints three lines, each of which is more than a pipe holds.
const flood = `printf '%0200000d\n' 1 2 3`

// printer is a worker that prints numbers in lines of 1,000 bytes, and stores each as a checkpoint. It reads no
// responses, so it is far ahead of a slow reader.
const printer = `
trap 'draining=yes' TERM
n=0
while [ -z "$draining" ]; do
	n=$((n + 1))
	(printf '%999d\n' $n) # in a subshell, whose write SIGTERM does not interrupt
	echo "{\"sequence_number\":$n}" >&3
done`

// readLines reads standard output until the command exits, and returns the number of complete lines.
func (r *runner) readLines() int {
	r.t.Helper()
	text, err := io.ReadAll(r.stdout)
	require.NoError(r.t, err)
	return strings.Count(string(text), "\n")
}

// requireStatus waits until the command has exited with a status other than 0.
func (r *runner) requireStatus(status int) {
	r.t.Helper()
	require.Error(r.t, r.ended())
	require.Equal(r.t, status, r.ProcessState.ExitCode())
}

// storedNumber starts another worker for the only partition, and returns the sequence number that it gets, or 0.
func (f *fleet) storedNumber() int {
	f.t.Helper()
	f.redirect = nil
	r := f.run("--output", "raw", "--", "sh", "-c", `echo "${TENURE_WORKER_SEQUENCE_NUMBER:-0}"; exec sleep 1000`)

	line, err := r.stdout.ReadString('\n')
	require.NoError(f.t, err)
	number, err := strconv.Atoi(strings.TrimSpace(line))
	require.NoError(f.t, err)

	return number
}

func TestRunOutput_JobWaitsForSlowReader(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	f := newFleet(t, 8)

	// Each part's output fits in its own pipe, so all workers exit before the test reads.
	r := f.run("--on-exit", "finish", "--capacity", "8", "--output", "raw", "--", "seq", "10000")
	r.logged(waitsForOutput, 1)

	require.Equal(t, 80_000, r.readLines())
	require.NoError(t, r.ended())
}

func TestRunOutput_WaitIsNotBlamedOnJobWorker(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	f := newFleet(t, 1)

	// The worker is blocked for longer than the stall limit. It has a single attempt.
	r := f.runJob(flood, "--stall-limit", "3s", "--drain-timeout", "2s")
	require.Eventually(t, func() bool {
		shown := f.operate("partition show orders/billing 0").stdout
		return strings.Contains(shown, "over 4s to wait for the reader of standard output")
	}, harness.Timeout, 100*time.Millisecond)
	require.Contains(t, r.stderr.String(), "read the standard output of tenure run faster")

	require.Equal(t, 3, r.readLines())
	require.NoError(t, r.ended())
}

func TestRunOutput_WaitOnlySuspendsStallLimit(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	f := newFleet(t, 2)
	stalled := regexp.MustCompile(`"partition": "0".*stall limit`)

	// The output of worker 0 is blocked for longer than the stall limit: worker 1 hangs, and is restarted meanwhile.
	r := f.run("--stall-limit", "3s", "--output", "raw", "--", "sh", "-c", `
		[ "$TENURE_WORKER_PARTITION" = 0 ] || exec sleep 1000
		`+flood+`; while echo retrying; do sleep 0.05; done`)
	r.logged("worker started", 3)
	require.NotRegexp(t, stalled, r.stderr.String())

	// Afterwards worker 0 makes no progress either. It stalls, although it keeps printing.
	r.says("retrying")
	require.Eventually(t, func() bool { return stalled.MatchString(r.stderr.String()) },
		harness.Timeout, 10*time.Millisecond)
}

func TestRunOutput_ShutdownPrintsLinesBeforeCheckpoint(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	f := newFleet(t, 1)

	// The command is stopped while the worker is ahead of the reader.
	r := f.run("--output", "raw", "--", "sh", "-c", printer)
	r.logged(waitsForOutput, 1)
	r.signal(syscall.SIGTERM)
	r.logged("draining", 1)

	// The reader catches up. The next worker neither repeats nor skips a line.
	lines := r.readLines()
	require.NoError(t, r.ended())
	require.Equal(t, lines, f.storedNumber())
}

func TestRunOutput_ShutdownWaitsForWorkerWithoutCheckpoints(t *testing.T) {
	testkit.SkipUnlessRuns(t, "seq", "1")
	t.Parallel()
	f := newFleet(t, 1)

	// The worker writes more than our pipe holds when it is drained, and exits.
	r := f.run("--output", "raw", "--", "sh", "-c", `trap 'seq 18000; exit' TERM; echo ready; while :; do sleep 0.1; done`)
	r.says("ready")
	r.signal(syscall.SIGTERM)
	r.logged(waitsForOutput, 1)

	require.Equal(t, 18_000, r.readLines())
	require.NoError(t, r.ended())
}

func TestRunOutput_FailsAfterDrainTimeout(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	f := newFleet(t, 1)

	// The command is stopped, and the test reads only after it has exited.
	r := f.run("--drain-timeout", "1s", "--output", "raw", "--", "sh", "-c", printer)
	r.logged(waitsForOutput, 1)
	r.signal(syscall.SIGTERM)
	r.logged("cannot write all output of the workers: standard output was not read in time", 1)

	lines := r.readLines()
	r.requireStatus(exitFailure)
	require.LessOrEqual(t, f.storedNumber(), lines)
}

func TestRunOutput_BlockedPipeStopsNothingElse(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	f := newFleet(t, 2)
	f.ttl = 6 * time.Second

	// Standard output and standard error are one pipe, which is not read. The workers fill it, and ignore SIGTERM.
	f.redirect = func(cmd *exec.Cmd) { cmd.Stderr = cmd.Stdout }
	blocked := f.run("--drain-timeout", "1s", "--", "sh", "-c",
		"trap '' TERM; "+flood+" & "+flood+" >&2 &"+strings.Replace(beater, "trap 'draining=yes' TERM", "", 1))
	fences := f.awaitBeats(nil)

	// The lease is renewed, so the first workers outlive its TTL.
	began := f.lastBeatUnder(fences)
	require.Eventually(t, func() bool { return f.lastBeatUnder(fences).Sub(began) > f.ttl },
		harness.Timeout, 20*time.Millisecond)
	require.Equal(t, fences, f.awaitBeats(nil))

	// The blocked process is the planner. It gives a partition to a new member, and kills that worker.
	f.redirect = nil
	other := f.run("--", "sh", "-c", beater)
	other.logged("worker started", 1)

	// It also exits when it is stopped.
	blocked.signal(syscall.SIGTERM)
	blocked.requireStatus(exitFailure)
	f.awaitBeats(fences)
	f.requireOneAtATime()
}

func TestRunOutput_FullDiskLeavesPartUndone(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("only Linux has /dev/full")
	}

	f := newFleet(t, 1)
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	require.NoError(t, err)
	defer full.Close() //nolint:errcheck // Only the command writes to it.

	// The worker succeeds, but its line cannot be written.
	const script = `echo "from ${TENURE_WORKER_OFFSET-the start}"; echo '{"offset":"the end"}' >&3`
	f.redirect = func(cmd *exec.Cmd) { cmd.Stdout = full }
	first := f.runJob(script)
	first.requireStatus(exitFailure)
	require.Contains(t, first.stderr.String(), "no space left on device")
	require.NotContains(t, first.stderr.String(), "part failed")

	f.redirect = nil
	second := f.runJob(script)
	second.says("from the start")
	require.NoError(t, second.ended())
}

func TestRunOutput_BrokenPipeDuringShutdown(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)

	// The reader exits, and only then does a signal make the worker print its last line.
	r := f.run("--output", "raw", "--", "sh", "-c", `trap 'echo last; echo "{\"sequence_number\":7}" >&3; exit' TERM
		echo ready; while :; do sleep 0.1; done`)
	r.says("ready")
	require.NoError(t, r.pipe.Close())
	r.signal(syscall.SIGTERM)

	r.requireStatus(exitBrokenPipe)
	require.Zero(t, f.storedNumber())
}

func TestRunJob_ReportsWorkerThatForgetsToCloseDescriptor3(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)

	r := f.runJob(`echo '{"offset":"1"}' >&3; cat <&4`, "--drain-timeout", "2s")
	r.logged("a worker that reads descriptor 4 until EOF must close descriptor 3 first", 1)

	require.Eventually(t, func() bool {
		return strings.Contains(f.operate("partition list orders/billing -o json").stdout, `"slow"`)
	}, harness.Timeout, 100*time.Millisecond)
}

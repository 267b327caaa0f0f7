package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// payment is the start of a worker that prints its process id and that of its guard. It then waits until the test
// calls [fleet.proceed], and notes that it has paid.
const payment = `
echo $$ $PPID
until [ -e "$BEATS/proceed" ]; do sleep 0.05; done
echo "$TENURE_WORKER_PARTITION" >>"$BEATS/paid"`

// runJob starts a job process that runs one part at a time, and gives up on a part after its first failure.
func (f *fleet) runJob(script string, flags ...string) *runner {
	f.t.Helper()
	job := []string{"--on-exit", "finish", "--capacity", "1", "--max-attempts", "1", "--output", "raw"}
	return f.run(slices.Concat(job, flags, []string{"--", "sh", "-c", script})...)
}

func (f *fleet) proceed() {
	f.t.Helper()
	require.NoError(f.t, os.WriteFile(filepath.Join(f.beats, "proceed"), nil, 0o600))
}

func (f *fleet) paid() []string {
	text, _ := os.ReadFile(filepath.Join(f.beats, "paid")) // It is missing before the first payment.
	return strings.Fields(string(text))
}

// awaitPayment waits until a worker has started, and returns the process IDs that it printed.
func (r *runner) awaitPayment() (worker, guard int) {
	r.t.Helper()
	_, err := fmt.Fscanln(r.stdout, &worker, &guard)
	require.NoError(r.t, err)
	return worker, guard
}

// requireStopped waits until the command has exited with parts remaining.
func (r *runner) requireStopped(left string) {
	r.t.Helper()
	require.Error(r.t, r.ended())
	require.Equal(r.t, exitBySignal+int(syscall.SIGINT), r.ProcessState.ExitCode())
	require.Contains(r.t, r.stderr.String(), " parts left ("+left+")\n")
}

// A rollout waits for a job's worker, and its work is not repeated.
func TestRunJob_DrainWaitsForWorker(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 2)
	first := f.runJob(payment)
	first.awaitPayment()
	first.signal(syscall.SIGTERM)
	first.logged("waiting for the worker", 1)
	f.proceed()
	first.requireStopped("1")
	require.Equal(t, []string{"0"}, f.paid())
	require.NoError(t, f.runJob(payment).ended())
	require.Equal(t, []string{"0", "1"}, f.paid())
}

// A process is stopped, but the worker that it waits for finishes the job.
func TestRunJob_SucceedsIfFinishedDuringDrain(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)
	last := f.runJob(payment)
	last.awaitPayment()
	last.signal(syscall.SIGTERM)
	last.logged("waiting for the worker", 1)
	f.proceed()
	require.NoError(t, last.ended())
	require.Equal(t, []string{"0"}, f.paid())
}

// A worker that the drain timeout has signaled is not done, even if it exits with status 0.
func TestRunJob_RepeatsPartAfterDrainTimeout(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes several seconds.
	t.Parallel()
	f := newFleet(t, 1)
	first := f.runJob("trap 'exit 0' TERM"+payment, "--drain-timeout", "1s")
	first.awaitPayment()
	first.signal(syscall.SIGTERM)
	first.requireStopped("0")
	f.proceed()
	require.NoError(t, f.runJob(payment).ended())
	require.Equal(t, []string{"0"}, f.paid())
}

// A second signal kills a worker that the drain is waiting for, long before the lease would expire.
func TestRunJob_SecondSignalKillsWorker(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)
	f.ttl = 10 * time.Minute
	r := f.runJob("trap '' TERM" + payment)
	worker, _ := r.awaitPayment()
	r.signal(syscall.SIGTERM)
	r.logged("waiting for the worker", 1)
	<-time.After(2 * duplicateWindow) // An earlier one would count as a duplicate.
	r.signal(syscall.SIGTERM)
	require.Eventually(t, func() bool { return syscall.Kill(worker, 0) != nil }, time.Minute, 10*time.Millisecond)
}

// An interruptible worker gets SIGTERM, and the next one continues from its last checkpoint.
func TestRunJob_InterruptibleResumesFromCheckpoint(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)
	first := f.runJob(`trap 'echo "{\"offset\":\"half\"}" >&3; exit 0' TERM`+payment, "--interruptible")
	first.awaitPayment()
	first.signal(syscall.SIGTERM)
	first.requireStopped("0")
	second := f.runJob(`echo "from $TENURE_WORKER_OFFSET"; echo '{"done":true}' >&3`, "--interruptible")
	second.says("from half")
	require.NoError(t, second.ended())
}

// Without KillMode=mixed, systemd sends SIGTERM to the command, its guard and its workers. Each part is still paid
// once.
func TestRunJob_SIGTERMToAllProcesses(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes several seconds.
	t.Parallel()
	const done = "\n" + `echo '{"done":true}' >&3`
	for name, test := range map[string]struct {
		script string
		flags  []string
		left   string
	}{
		"the worker ignores the signal": {script: "trap '' TERM; sleep 2" + payment, left: "1"}, // It must be seen to.
		"the worker exits with 0":       {script: "trap 'exit 0' TERM" + payment, left: "0; 1"},
		"the signal ends the worker":    {script: payment, left: "0; 1"},
		"the worker stops midway":       {"trap 'exit 0' TERM" + payment + done, []string{"--interruptible"}, "0; 1"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFleet(t, 2)
			first := f.runJob(test.script, test.flags...)
			worker, guard := first.awaitPayment()
			for _, pid := range []int{first.Process.Pid, guard, -worker} {
				require.NoError(t, syscall.Kill(pid, syscall.SIGTERM))
			}
			first.logged("draining", 1)
			f.proceed()
			first.requireStopped(test.left)
			require.NoError(t, f.runJob(test.script, test.flags...).ended())
			require.Equal(t, []string{"0", "1"}, f.paid())
		})
	}
}

// A worker reports that retrying is pointless. An operator fixes the cause, and retries the part while the job runs.
func TestPartitionRetry_RerunsPermanentlyFailedPart(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 2)
	const login = `
if [ "$TENURE_WORKER_PARTITION" = 0 ] && mkdir "$BEATS/tried" 2>/dev/null; then
	echo '{"failed":"permanent","error":"wrong password"}' >&3
	exit
fi`
	r := f.runJob(login+payment, "--max-attempts", "3")
	r.awaitPayment() // of part 1, so part 0 has failed

	// Part 1 may start before the member has released part 0, which is listed as running until then.
	require.Eventually(t, func() bool {
		return strings.Contains(f.operate("partition list orders/billing").stdout, "the worker failed: wrong password")
	}, harness.Timeout, 10*time.Millisecond)

	require.Contains(t, f.operate("partition retry orders/billing 1").stderr, "are not delayed: 1")
	require.Equal(t, "partition 0 is retried\n", f.operate("partition retry orders/billing 0").stderr)

	f.proceed()
	require.NoError(t, r.ended())
	require.Equal(t, []string{"1", "0"}, f.paid())
}

// If a brief error freed the slot, one process would take parts that others could run.
func TestRunJob_BriefErrorKeepsSlot(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes several seconds.
	t.Parallel()
	f := newFleet(t, 2)

	// The first two starts fail.
	const script = `echo "$TENURE_WORKER_PARTITION" >>"$BEATS/paid"; [ "$(wc -l <"$BEATS/paid")" -gt 2 ]`
	require.NoError(t, f.runJob(script, "--max-attempts", "5").ended())
	require.Equal(t, []string{"0", "0", "0", "1"}, f.paid())
}

// Three hosts have the same crontab.
func TestRunJob_RetriesFailedPartsOnlyWithFlag(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes several seconds.
	t.Parallel()
	f := newFleet(t, 1)
	f.proceed()

	for range 3 {
		f.runJob(payment+"; false").requireExit(int(problem.Job), "1 of 1 parts have failed", "with --retry-failed")
	}
	require.Equal(t, []string{"0"}, f.paid())

	require.NoError(t, f.runJob(payment, "--retry-failed").ended())
	require.Equal(t, []string{"0", "0"}, f.paid())
}

func TestRunJob_RefusesOtherNumberOfPartitions(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes several seconds.
	t.Parallel()
	f := newFleet(t, 2)
	f.proceed()
	require.NoError(t, f.runJob(payment).ended())

	for _, count := range []string{"1", "3"} {
		f.runJob(payment, "--partitions", count).requireExit(exitUsage, "Continue with --partitions 2", "--partition-ids")
	}

	// Both next steps work.
	require.NoError(t, f.runJob(payment).ended())
	require.NoError(t, f.start("run", "--group", "orders/billing", "--endpoints", f.endpoints, "--on-exit", "finish",
		"--partition-ids", "0,1,2", "--", "sh", "-c", payment).ended())
	require.Equal(t, []string{"0", "1", "2"}, f.paid())
}

// The job's parts do not tell how it was started. If the error stated that as a fact, the user would run only 6 of 8.
func TestRunJob_RefusalAfterTrialListsAllParts(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 8)
	require.NoError(t, f.start("run", "--group", "orders/billing", "--endpoints", f.endpoints, "--on-exit", "finish",
		"--partition-ids", "5", "--", "true").ended())

	f.runJob("true").requireExit(exitUsage, "highest part", "if the job was started", `"$(seq -s, 0 7)"`)
}

func TestRunJob_WithoutProgressAcceptsMorePartitions(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)
	f.runJob("false").requireExit(int(problem.Job))

	require.NoError(t, f.runJob("true", "--partitions", "2", "--retry-failed").ended())
}

// A job keeps all its parts. If one process ran them with a lower number, the next would be refused with that one.
func TestRunJob_WithoutProgressRefusesFewerPartitions(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 2)
	f.runJob("false").requireExit(int(problem.Job))

	f.runJob("true", "--partitions", "1", "--retry-failed").requireExit(exitUsage, "Continue with --partitions 2")
}

// requireExit waits until the command has failed.
func (r *runner) requireExit(status int, words ...string) {
	r.t.Helper()
	r.requireStatus(status)

	for _, word := range words {
		require.Contains(r.t, r.stderr.String(), word)
	}
}

// A command that is pasted from the log must not change the group of the same name under another prefix.
func TestRunJob_LogsCommandWithPrefix(t *testing.T) {
	t.Parallel()

	const script = `echo '{"failed":"permanent","error":"run: tenure checkpoint delete orders/billing 0"}' >&3`
	r := newFleet(t, 1).runJob(script, "--prefix", "/staging")
	require.Error(t, r.ended())

	require.Regexp(t, `part failed permanently .* orders/billing 0 --prefix /staging"`, r.stderr.String())
}

package e2e

import (
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/shell"
)

// When a partition moves because a process joins or leaves, its new worker continues exactly where the old one has
// stopped (G5).
func TestRun_HandoverRepeatsNothing(t *testing.T) {
	t.Parallel()

	f := newFleet(t, 4)
	first := f.runScript(beater)
	firstFences := f.awaitBeats(nil)

	// A second process joins, and gets half of the partitions.
	second := f.runScript(beater)
	second.logged("worker started", 2)

	// The first one leaves. The second one's workers count in all partitions.
	first.terminate()
	second.logged("worker started", 4)
	f.awaitBeats(firstFences)

	// SIGINT drains the workers too.
	second.signal(syscall.SIGINT)
	require.NoError(t, second.ended())

	f.requireOneAtATime()
	f.requireCountsOn()
}

// A paused "tenure run" cannot stop its workers. Its guard must kill them before the lease expires (G2).
func TestRun_WorkersDieWithLeaseWhenPaused(t *testing.T) {
	t.Parallel()

	f := newFleet(t, 3)
	f.ttl = runTTL
	first := f.runScript(beater)
	firstFences := f.awaitBeats(nil)

	// The process is paused, but its guard and its workers are not.
	first.signal(syscall.SIGSTOP)
	pausedAt := time.Now()

	// Its lease expires, and a second process takes over. By then the old workers have stopped.
	second := f.runScript(beater)
	f.awaitBeats(firstFences)
	require.Less(t, f.lastBeatUnder(firstFences).Sub(pausedAt), runTTL, "a worker has outlived its lease")

	// The first process resumes, and reports what has happened to its workers.
	first.signal(syscall.SIGCONT)
	first.logged("killed when the lease could no longer be trusted", 1)

	first.terminate()
	second.terminate()
	f.requireOneAtATime()
}

// When "tenure run" is killed, its guard sends the workers SIGTERM. It must kill those that ignore it before the lease
// expires (G2).
func TestRun_WorkersDieWithLeaseWhenKilled(t *testing.T) {
	t.Parallel()

	f := newFleet(t, 2)
	f.ttl = runTTL
	first := f.runScript(deafBeater)
	firstFences := f.awaitBeats(nil)

	// The process is killed, and its workers continue. We must not wait for first.ended, which would wait for them too.
	first.signal(syscall.SIGKILL)
	killedAt := time.Now()

	// Its lease expires, and a second process takes over. By then the old workers have stopped.
	second := f.runScript(beater)
	f.awaitBeats(firstFences)
	require.Less(t, f.lastBeatUnder(firstFences).Sub(killedAt), runTTL, "a worker has outlived its lease")

	second.terminate()
	f.requireOneAtATime()
}

// An operator who does not want to wait for a drain sends a second signal. That ends the command, and even a worker
// that ignores SIGTERM.
func TestRun_SecondSignalKillsWorkers(t *testing.T) {
	t.Parallel()

	// The lease outlasts the test, so its expiry cannot be what kills the worker.
	f := newFleet(t, 1)
	f.ttl = endlessTTL
	process := f.runScript(`trap '' TERM; echo $$; while :; do sleep 1; done`)
	line, err := process.stdout.ReadString('\n')
	require.NoError(t, err)
	worker := parsePID(t, strings.TrimPrefix(line, "0 | "))

	// The first signal begins a drain, which the worker ignores.
	process.signal(syscall.SIGTERM)
	process.logged("draining", 1)

	// The second one is too late to count as a duplicate of the first.
	<-time.After(2 * duplicateWindow)
	process.signal(syscall.SIGTERM)

	process.requireStatus(exitBySignal + int(syscall.SIGTERM))
	require.Eventually(t, func() bool { return syscall.Kill(worker, 0) != nil }, time.Minute, 10*time.Millisecond,
		"the worker is gone")
}

// The way in which a worker ends affects only its own part of a job. One that fails restarts, one that finishes does
// not, and one that ignores SIGTERM is killed.
func TestRun_WorkerExits(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes several seconds.
	t.Parallel()

	const workers = `
		case $TENURE_WORKER_PARTITION in
		0) echo "starting from ${TENURE_WORKER_OFFSET-nothing}"; echo '{"offset":"here"}' >&3; exit 7 ;;
		1) echo finishing; exit 0 ;;
		2) trap '' TERM; echo deaf; while :; do sleep 1; done ;;
		esac`
	f := newFleet(t, 3)
	job := f.runScript(workers, "--on-exit", "finish", "--capacity", "3", "--drain-timeout", "1s")

	// Worker 0 fails, and restarts from its checkpoint. Worker 1 finishes.
	job.says("0 | starting from nothing")
	job.says("0 | starting from here")
	job.logged("the worker failed: exit status 7", 2)
	job.logged("worker finished", 1)

	// The command is stopped. It waits for worker 2 until the drain timeout, and then kills it.
	signaledAt := time.Now()
	job.signal(syscall.SIGTERM)
	laterOutput := job.remainingOutput()
	job.requireStatus(exitBySignal + int(syscall.SIGINT))
	require.GreaterOrEqual(t, time.Since(signaledAt), time.Second)
	require.Contains(t, job.stderr.String(), "ended by signal 9 (killed)")

	// Only part 1 is done. Neither its worker nor the killed one was started again.
	require.Contains(t, job.stderr.String(), "tenure: stopped before the job was done, 2 of 3 parts left (0; 2)\n")
	require.NotContains(t, laterOutput, "finishing\n")
	require.NotContains(t, laterOutput, "deaf\n")
}

// A stream never ends, so a worker that exits with status 0 has failed. Only with --on-exit finish does that status
// mean that its part is done.
func TestRunJob_RequiresOnExitFinish(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()

	const worker = `echo "done after ${TENURE_WORKER_SEQUENCE_NUMBER-nothing}"; echo '{"sequence_number":9}' >&3`
	f := newFleet(t, 4)

	// The operator forgets the flag. The worker restarts from its checkpoint, and the log names the flag.
	stream := f.runScript(worker)
	stream.says("0 | done after 9")
	stream.logged("the worker exited with status 0 without being stopped (use --on-exit finish", 1)
	stream.terminate()

	// The group belongs to a stream now, so the operator deletes it. With the flag, each part runs once.
	f.operate("group delete orders/billing").require(t, exitOK)
	output := f.runScript(worker, "--on-exit", "finish").requireJobDone()
	require.Equal(t, 4, strings.Count(output, "done after nothing\n"))

	// The parts stay done, so another run has nothing to do.
	output = f.runScript(worker, "--on-exit", "finish").requireJobDone()
	require.NotContains(t, output, "done after")

	// A reset makes one part run again.
	f.operate("checkpoint reset orders/billing 2 --to sequence:3").require(t, exitOK)
	output = f.runScript(worker, "--on-exit", "finish").requireJobDone()
	require.Equal(t, "2 | done after 3\n", output)
}

// If a part of a job fails permanently, the others are still done. The next run tries only the failed part.
func TestRunJob_RerunRetriesOnlyFailedPart(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes several seconds.
	t.Parallel()

	// Part 1 fails in both of its attempts.
	f := newFleet(t, 3)
	job := f.runScript(`[ "$TENURE_WORKER_PARTITION" != 1 ]`, "--on-exit", "finish", "--max-attempts", "2")
	job.requireStatus(int(problem.Job))
	require.Contains(t, job.stderr.String(), "1 of 3 parts have failed: 1 (the worker failed: exit status 1)")

	// The operator can still see the cause after the process has exited.
	shown := f.operate("partition show orders/billing 1").stdout
	require.Contains(t, shown, "failed permanently: the worker failed: exit status 1")

	// The job runs again, with a worker that succeeds.
	rerun := f.run("--on-exit", "finish", "--retry-failed", "--", "echo", "done")
	require.Equal(t, "1 | done\n", rerun.requireJobDone())
}

// Workers must not run without a guard. If it dies, they all stop, and restart under new claims.
func TestRun_RestartsWorkersAfterGuardDies(t *testing.T) {
	t.Parallel()

	// The guard is the parent of the workers.
	f := newFleet(t, 3)
	process := f.runScript("echo $PPID >\"$BEATS/guard\"\n" + beater)
	fences := f.awaitBeats(nil)
	text, err := os.ReadFile(filepath.Join(f.beats, "guard"))
	require.NoError(t, err)
	guard := parsePID(t, string(text))
	require.NotEqual(t, process.Process.Pid, guard)

	// It is killed, which fails every partition.
	require.NoError(t, syscall.Kill(guard, syscall.SIGKILL))
	process.logged("tenure-guard ended: signal: killed", len(f.ids))

	// New workers start, and none overlaps with an old one.
	f.awaitBeats(fences)
	process.terminate()
	f.requireOneAtATime()
}

// The command refuses to start if its workers would run out of file descriptors, and names the remedy.
func TestRun_RejectsWorkersBeyondOpenFileLimit(t *testing.T) {
	t.Parallel()

	cmd := testkit.Command("sh", "-c", `ulimit -n 300; exec "$0" "$@"`, os.Args[0], "run", "--dev", "--group", "a/b",
		"--partitions", "100", "--", "true")
	cmd.Env = append(os.Environ(), "TENURE_TEST_AS_COMMAND=1")
	output, err := cmd.CombinedOutput()

	require.Error(t, err)
	require.Equal(t, exitFailure, cmd.ProcessState.ExitCode())
	require.Contains(t, string(output), "100 workers need 664 open files, but the limit is 300")
	require.Contains(t, string(output), "--capacity")
}

// With --output raw, a worker's output gets no prefix, and is passed on even without a line break.
func TestRun_RawOutput(t *testing.T) {
	t.Parallel()

	const text = "no end of line"
	process := newFleet(t, 1).run("--output", "raw", "--", "printf", text)

	output := make([]byte, len(text))
	_, err := io.ReadFull(process.stdout, output)
	require.NoError(t, err)
	require.Equal(t, text, string(output))

	process.terminate()
}

// Like other commands in a pipeline, "tenure run" exits when its output has no reader any more.
func TestRun_ExitsOnBrokenPipe(t *testing.T) {
	t.Parallel()

	process := newFleet(t, 1).runScript("while :; do echo on; sleep 0.01; done")
	process.says("0 | on")

	// The reader closes the pipe, as head(1) does.
	require.NoError(t, process.pipe.Close())
	process.requireStatus(exitBrokenPipe)
}

// Members that disagree on the number of partitions keep running, but the operator must learn of the mistake.
func TestRun_ReportsPartitionMismatch(t *testing.T) {
	t.Parallel()

	// One member lists two partitions, and the next one three.
	f := newFleet(t, 2)
	fewer := f.runScript(beater, "--owner-id", "a")
	f.awaitBeats(nil)
	more := f.runScript(beater, "--owner-id", "b", "--partitions", "3")

	// Both log it, and the group's summary counts the difference.
	more.logged("adding partitions to the group, all members should list them", 1)
	fewer.logged("the group has partitions that this member does not list", 1)
	require.Contains(t, f.operate("group list").stdout, "1 not listed by all members")
}

// --stall-limit restarts a worker that hangs, but not one that writes checkpoints.
func TestRun_StallLimitRestartsHungWorker(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()

	// Worker 0 hangs. Worker 1 keeps writing the same checkpoint.
	const workers = `
		echo started >>"$BEATS/starts-$TENURE_WORKER_PARTITION"
		[ "$TENURE_WORKER_PARTITION" = 0 ] && exec sleep 600
		while sleep 0.1; do echo '{"sequence_number":1}' >&3; done`
	f := newFleet(t, 2)
	process := f.runScript(workers, "--stall-limit", "3s")

	starts := func(partition string) int {
		lines, _ := os.ReadFile(filepath.Join(f.beats, "starts-"+partition)) // It is missing before the first start.
		return strings.Count(string(lines), "started")
	}

	// By the time that the hung worker has restarted, the other one has outlasted the limit too.
	require.Eventually(t, func() bool { return starts("0") >= 2 }, time.Minute, 20*time.Millisecond)
	require.Equal(t, 1, starts("1"))
	require.Contains(t, process.stderr.String(), "stall")
}

// The command reports all mistakes in its arguments together, before it connects to etcd.
func TestRun_UsageErrors(t *testing.T) {
	t.Parallel()

	for name, test := range map[string]struct {
		environment map[string]string
		args        string
		want        []string
	}{
		"no arguments": {
			want: []string{
				"--group is missing", "--partitions must be from 1 to 100000, not 0", "no program is given", "-- ./worker",
			},
		},
		"invalid flags": {
			args: "--group a --partitions 1 --partition-ids x --output pretty --grace 1s --ttl 1500ms --drain-timeout 0s " +
				"--interruptible -- true",
			want: []string{
				`not "a"`, "are mutually exclusive", `--output must be prefix, json or raw, not "pretty"`,
				"--grace needs an --owner-id", "--ttl must be whole seconds", "--drain-timeout must be above 0",
				"--interruptible",
			},
		},
		"no dashes before the program": {
			args: "--group a/b --partitions 1 true",
			want: []string{"write -- before the program"},
		},
		"a flag after the dashes is the program's": {
			args: "--group a/b --partitions 1 -- true --dev",
			want: []string{"no etcd endpoints"},
		},
		"invalid partition IDs, and an unreachable etcd": {
			environment: map[string]string{"TENURE_ENDPOINTS": "127.0.0.1:1"},
			args:        "--group a/b --partition-ids x,x, --dial-timeout 300ms -- true",
			want:        []string{"--partition-ids"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			command(t, test.environment, strings.Fields("run "+test.args)...).require(t, exitUsage, test.want...)
		})
	}
}

// If the program cannot be started, the command exits with the status that a shell would use, and names the remedy.
func TestRun_RejectsProgramThatCannotStart(t *testing.T) {
	t.Parallel()

	folder := t.TempDir()
	plain := filepath.Join(folder, "plain")
	require.NoError(t, os.WriteFile(plain, nil, 0o600))
	script := filepath.Join(folder, "script")
	require.NoError(t, os.WriteFile(script, []byte("echo on\n"), 0o700)) //nolint:gosec // It is to be executed.

	for name, test := range map[string]struct {
		program string
		status  int
		want    []string
	}{
		"not executable": {plain, exitNoExec, []string{"cannot be executed", "chmod +x " + shell.Quote(plain)}},
		"no interpreter": {script, exitNoExec, []string{"is a script without an interpreter", "#!/bin/sh"}},
		"not found":      {"no-such-program", exitNotFound, []string{"program no-such-program not found", "PATH"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			command(t, nil, "run", "--group", "a/b", "--partitions", "1", "--dev", "--", test.program).
				require(t, test.status, test.want...)
		})
	}
}

// requireJobDone waits until the command has completed its job, and returns its output.
func (r *runner) requireJobDone() string {
	r.t.Helper()

	output := r.remainingOutput()
	require.NoError(r.t, r.ended())
	require.Contains(r.t, r.stderr.String(), "job done")

	return output
}

// parsePID parses a line with a process ID.
func parsePID(t *testing.T, line string) int {
	t.Helper()

	pid, err := strconv.Atoi(strings.TrimSpace(line))
	require.NoError(t, err)

	return pid
}

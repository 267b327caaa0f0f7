package main

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// beater is a worker that counts. It writes each number to its partition's file, with its fence and the time, and
// checkpoints it. After SIGTERM it finishes the current number and exits.
const beater = `
trap 'draining=yes' TERM
n=${TENURE_WORKER_SEQUENCE_NUMBER:-0}
while [ -z "$draining" ]; do
	n=$((n + 1))
	echo "$TENURE_WORKER_FENCE $n $(date +%s%N)" >>"$BEATS/$TENURE_WORKER_PARTITION"
	echo "{\"sequence_number\":$n}" >&3
	sleep "$BEAT"
done`

// beat is one line that a beater has written.
type beat struct {
	fence, n int64
	at       time.Duration
}

// fleet starts processes of "tenure run" on one etcd, and reads what their workers write.
type fleet struct {
	t         *testing.T
	endpoints string
	beats     string // folder with a file for each partition
	pause     string // seconds between two beats
	ids       []string
	ttl       time.Duration // of the leases

	// redirect changes the standard output or standard error of the commands that are started, unless it is nil.
	redirect func(*exec.Cmd)
}

// TTLs of leases. A test that waits for a lease to expire uses runTTL. A lease with longTTL does not expire, even on a
// busy machine. One with endlessTTL outlasts every wait of a test, even if its process is dead.
const (
	runTTL     = 2 * time.Second
	longTTL    = 20 * time.Second
	endlessTTL = 2 * time.Minute
)

func newFleet(t *testing.T, partitions int) *fleet {
	t.Helper()
	if testing.Short() {
		t.Skip("starts processes")
	}
	f := &fleet{
		t: t, endpoints: strings.Join(etcdtest.Start(t, etcdtest.Defaults).Endpoints(), ","),
		beats: t.TempDir(), pause: "0.05", ttl: longTTL,
	}
	for i := range partitions {
		f.ids = append(f.ids, strconv.Itoa(i))
	}
	return f
}

// runner is a running command.
type runner struct {
	*exec.Cmd

	t      *testing.T
	pipe   io.Closer
	stdout *bufio.Reader
	stderr *syncBuffer
	ended  func() error
}

type syncBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *syncBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *syncBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// run starts "tenure run" with more arguments.
func (f *fleet) run(args ...string) *runner {
	f.t.Helper()
	common := []string{
		"run", "--group", "orders/billing", "--ttl", f.ttl.String(), "--partitions", strconv.Itoa(len(f.ids)),
	}
	return f.start(slices.Concat(common, args)...)
}

// start starts a command. Its first argument is the name.
func (f *fleet) start(args ...string) *runner {
	f.t.Helper()
	args = slices.Insert(args, 1, "--endpoints", f.endpoints, "--log-level", "debug")
	r := &runner{Cmd: testkit.Command(os.Args[0], args...), t: f.t, stderr: &syncBuffer{}}
	r.Env = append(os.Environ(), "TENURE_TEST_AS_COMMAND=1", "BEATS="+f.beats, "BEAT="+f.pause, "GORACE=atexit_sleep_ms=0")
	r.Stderr = r.stderr
	stdout, err := r.StdoutPipe()
	require.NoError(f.t, err)
	r.pipe, r.stdout = stdout, bufio.NewReader(stdout)
	if f.redirect != nil {
		f.redirect(r.Cmd)
	}
	require.NoError(f.t, r.Start())
	r.ended = sync.OnceValue(r.Wait)
	f.t.Cleanup(func() {
		_ = r.Process.Signal(syscall.SIGCONT)
		_ = r.Process.Kill() // It may have ended.
		_ = r.ended()
		if f.t.Failed() {
			f.t.Logf("the log: %s", r.stderr)
		}
	})
	return r
}

func (r *runner) signal(signal syscall.Signal) {
	r.t.Helper()
	require.NoError(r.t, r.Process.Signal(signal))
}

// says waits until the command prints a line to standard output.
func (r *runner) says(want string) {
	r.t.Helper()
	for {
		line, err := r.stdout.ReadString('\n')
		require.NoError(r.t, err, "%q was not printed; the log: %s", want, r.stderr)
		if strings.TrimSuffix(line, "\n") == want {
			return
		}
	}
}

// logged waits until the log contains a text at least the given number of times.
func (r *runner) logged(word string, times int) {
	r.t.Helper()
	require.Eventually(r.t, func() bool { return strings.Count(r.stderr.String(), word) >= times }, time.Minute,
		10*time.Millisecond, "%q is logged %d times", word, times)
}

// read returns the beats of a partition, oldest first.
func (f *fleet) read(id string) (beats []beat) {
	f.t.Helper()
	text, err := os.ReadFile(filepath.Join(f.beats, id))
	if err != nil {
		return nil
	}
	for line := range strings.Lines(string(text)) {
		var b beat
		var at int64
		if _, err := fmt.Sscan(line, &b.fence, &b.n, &at); err != nil {
			f.t.Errorf("a beater wrote %q", line)
			continue
		}
		b.at = time.Duration(at)
		beats = append(beats, b)
	}
	return beats
}

// awaitBeats waits until every partition has a worker with a fence that is not in old, and returns the new fences.
func (f *fleet) awaitBeats(old map[string]int64) map[string]int64 {
	f.t.Helper()
	fences := make(map[string]int64)
	require.Eventually(f.t, func() bool {
		for _, id := range f.ids {
			beats := f.read(id)
			if len(beats) == 0 || beats[len(beats)-1].fence == old[id] {
				return false
			}
			fences[id] = beats[len(beats)-1].fence
		}
		return true
	}, time.Minute, 20*time.Millisecond, "every partition has a worker")
	return fences
}

// requireOneAtATime checks that no partition had two workers at the same time.
func (f *fleet) requireOneAtATime() {
	f.t.Helper()
	for _, id := range f.ids {
		first, last := make(map[int64]time.Duration), make(map[int64]time.Duration)
		for _, b := range f.read(id) {
			if _, seen := first[b.fence]; !seen {
				first[b.fence] = b.at
			}
			last[b.fence] = b.at
		}
		for fence := range first {
			for later := range first {
				if fence < later {
					require.Less(f.t, last[fence], first[later],
						"partition %s: worker %d still works after worker %d has started", id, fence, later)
				}
			}
		}
	}
}

// requireCountsOn checks that, taken together, the workers of each partition neither repeated nor skipped a number.
func (f *fleet) requireCountsOn() {
	f.t.Helper()
	for _, id := range f.ids {
		for i, b := range f.read(id) {
			require.Equal(f.t, int64(i+1), b.n, "partition %s counts on", id)
		}
	}
}

// Partitions move when a process joins and when it exits. No number is repeated or skipped.
func TestRun_HandoverRepeatsNothing(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 4)
	first := f.run("--", "sh", "-c", beater)
	f.awaitBeats(nil)
	second := f.run("--", "sh", "-c", beater)
	second.logged("worker started", 2)
	first.signal(syscall.SIGTERM)
	require.NoError(t, first.ended())
	second.logged("worker started", 4)
	second.signal(syscall.SIGINT)
	require.NoError(t, second.ended())
	f.requireOneAtATime()
	f.requireCountsOn()
}

// While "tenure run" is paused, its workers are killed when the lease expires, and another process starts new ones.
func TestRun_WorkersDieWithLeaseWhenPaused(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 3)
	f.ttl = runTTL
	first := f.run("--", "sh", "-c", beater)
	fences := f.awaitBeats(nil)
	first.signal(syscall.SIGSTOP)
	stopped := time.Duration(time.Now().UnixNano())
	second := f.run("--", "sh", "-c", beater)
	f.awaitBeats(fences)
	for _, id := range f.ids {
		for _, b := range f.read(id) {
			if b.fence == fences[id] {
				require.Less(t, b.at-stopped, runTTL, "the worker of partition %s has outlived its lease", id)
			}
		}
	}
	first.signal(syscall.SIGCONT)
	first.logged("killed when the lease could no longer be trusted", 1)
	first.signal(syscall.SIGTERM)
	require.NoError(t, first.ended())
	second.signal(syscall.SIGTERM)
	require.NoError(t, second.ended())
	f.requireOneAtATime()
}

// When "tenure run" is killed, its workers get SIGTERM immediately, and SIGKILL when the lease expires.
func TestRun_WorkersDieWithLeaseWhenKilled(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 2)
	f.ttl = runTTL
	const deaf = "trap '' TERM\n"
	first := f.run("--", "sh", "-c", deaf+strings.Replace(beater, "trap 'draining=yes' TERM", "", 1))
	fences := f.awaitBeats(nil)
	first.signal(syscall.SIGKILL)
	_ = first.ended() // It was killed.
	killed := time.Duration(time.Now().UnixNano())
	second := f.run("--", "sh", "-c", beater)
	f.awaitBeats(fences)
	for _, id := range f.ids {
		for _, b := range f.read(id) {
			if b.fence == fences[id] {
				require.Less(t, b.at-killed, runTTL, "the worker of partition %s has outlived its lease", id)
			}
		}
	}
	second.signal(syscall.SIGTERM)
	require.NoError(t, second.ended())
	f.requireOneAtATime()
}

// A second signal terminates the command, and even a worker that ignores SIGTERM.
func TestRun_SecondSignalKillsWorkers(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)
	f.ttl = endlessTTL // The worker must not run until the lease ends.
	r := f.run("--", "sh", "-c", `trap '' TERM; echo $$; while :; do sleep 1; done`)
	line, err := r.stdout.ReadString('\n')
	require.NoError(t, err)
	pid, err := strconv.Atoi(strings.TrimSpace(strings.TrimPrefix(line, "0 | ")))
	require.NoError(t, err)
	r.signal(syscall.SIGTERM)
	r.logged("draining", 1)
	<-time.After(2 * duplicateWindow) // An earlier one would count as a duplicate.
	r.signal(syscall.SIGTERM)
	require.Error(t, r.ended())
	require.Equal(t, exitBySignal+int(syscall.SIGTERM), r.ProcessState.ExitCode())
	require.Eventually(t, func() bool { return syscall.Kill(pid, 0) != nil }, time.Minute, 10*time.Millisecond)
}

// A failed worker restarts, a finished one does not, and one that ignores SIGTERM is killed.
func TestRun_WorkerExits(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 3)
	r := f.run("--on-exit", "finish", "--capacity", "3", "--drain-timeout", "1s", "--", "sh", "-c", `
		case $TENURE_WORKER_PARTITION in
		0) echo "starting from ${TENURE_WORKER_OFFSET-nothing}"; echo '{"offset":"here"}' >&3; exit 7 ;;
		1) echo finishing; exit 0 ;;
		2) trap '' TERM; echo deaf; while :; do sleep 1; done ;;
		esac`)
	r.says("0 | starting from nothing")
	r.says("0 | starting from here")
	r.logged("the worker failed: exit status 7", 2)
	r.logged("worker finished", 1)
	began := time.Now()
	r.signal(syscall.SIGTERM)
	rest, err := io.ReadAll(r.stdout)
	require.NoError(t, err)
	require.Error(t, r.ended())
	require.Equal(t, exitBySignal+int(syscall.SIGINT), r.ProcessState.ExitCode(), "the job is not done")
	require.Contains(t, r.stderr.String(), "tenure: stopped before the job was done, 2 of 3 parts left (0; 2)\n")
	require.GreaterOrEqual(t, time.Since(began), time.Second)
	require.Zero(t, bytes.Count(rest, []byte("finishing\n"))+bytes.Count(rest, []byte("deaf\n")), "started again")
	require.Contains(t, r.stderr.String(), "ended by signal 9 (killed)")
}

// Without --on-exit finish, a worker that exits with status 0 has failed. With it, its part of the job is done.
func TestRunJob_RequiresOnExitFinish(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 4)
	work := []string{"--", "sh", "-c",
		`echo "done after ${TENURE_WORKER_SEQUENCE_NUMBER-nothing}"; echo '{"sequence_number":9}' >&3`}
	r := f.run(work...)
	r.says("0 | done after 9")
	r.logged("the worker exited with status 0 without being stopped (use --on-exit finish", 1)
	r.signal(syscall.SIGTERM)
	require.NoError(t, r.ended())
	f.operate("group delete orders/billing").require(t, exitOK) // It belongs to a stream now.
	var done []int
	for range 2 { // The second job has nothing to do.
		job := f.run(append([]string{"--on-exit", "finish"}, work...)...)
		printed, err := io.ReadAll(job.stdout)
		require.NoError(t, err)
		require.NoError(t, job.ended())
		require.Contains(t, job.stderr.String(), "job done")
		done = append(done, bytes.Count(printed, []byte("done after nothing\n")))
	}
	require.Equal(t, []int{4, 0}, done)
	f.operate("checkpoint reset orders/billing 2 --to sequence:3").require(t, exitOK)
	job := f.run(append([]string{"--on-exit", "finish"}, work...)...)
	job.says("2 | done after 3")
	require.NoError(t, job.ended())
}

// If a part of a job fails permanently, the others are still done. The next run tries only the failed part.
func TestRunJob_RerunRetriesOnlyFailedPart(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 3)
	job := f.run("--on-exit", "finish", "--max-attempts", "2", "--", "sh", "-c", `[ "$TENURE_WORKER_PARTITION" != 1 ]`)
	require.Error(t, job.ended())
	require.Equal(t, int(problem.Job), job.ProcessState.ExitCode())
	require.Contains(t, job.stderr.String(), "1 of 3 parts have failed: 1 (the worker failed: exit status 1)")
	shown := f.operate("partition show orders/billing 1").stdout
	require.Contains(t, shown, "failed permanently: the worker failed: exit status 1")
	again := f.run("--on-exit", "finish", "--", "echo", "done")
	printed, err := io.ReadAll(again.stdout)
	require.NoError(t, err)
	require.NoError(t, again.ended())
	require.Equal(t, "1 | done\n", string(printed))
}

// When tenure-guard dies, all workers stop and restart from their checkpoints.
func TestRun_RestartsWorkersAfterGuardDies(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 3)
	r := f.run("--", "sh", "-c", "echo $PPID >\"$BEATS/guard\"\n"+beater)
	fences := f.awaitBeats(nil)
	text, err := os.ReadFile(filepath.Join(f.beats, "guard"))
	require.NoError(t, err)
	guard, err := strconv.Atoi(strings.TrimSpace(string(text)))
	require.NoError(t, err)
	require.NotEqual(t, r.Process.Pid, guard)
	require.NoError(t, syscall.Kill(guard, syscall.SIGKILL))
	r.logged("tenure-guard ended: signal: killed", len(f.ids))
	f.awaitBeats(fences)
	r.signal(syscall.SIGTERM)
	require.NoError(t, r.ended())
	f.requireOneAtATime()
}

func TestRun_RejectsWorkersBeyondOpenFileLimit(t *testing.T) {
	t.Parallel()
	cmd := testkit.Command("sh", "-c", `ulimit -n 300; exec "$0" "$@"`, os.Args[0], "run", "--dev", "--group", "a/b",
		"--partitions", "100", "--", "true")
	cmd.Env = append(os.Environ(), "TENURE_TEST_AS_COMMAND=1")
	text, err := cmd.CombinedOutput()
	require.Error(t, err)
	require.Equal(t, exitFailure, cmd.ProcessState.ExitCode())
	require.Contains(t, string(text), "100 workers need 664 open files, but the limit is 300")
	require.Contains(t, string(text), "--capacity")
}

// With --output raw the command does not change the output of a worker.
func TestRun_RawOutput(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)
	r := f.run("--output", "raw", "--", "printf", "no end of line")
	text := make([]byte, len("no end of line"))
	_, err := io.ReadFull(r.stdout, text)
	require.NoError(t, err)
	require.Equal(t, "no end of line", string(text))
	r.signal(syscall.SIGTERM)
	require.NoError(t, r.ended())
}

// The command exits when the reader of its output closes the pipe.
func TestRun_ExitsOnBrokenPipe(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)
	r := f.run("--", "sh", "-c", "while :; do echo on; sleep 0.01; done")
	r.says("0 | on")
	require.NoError(t, r.pipe.Close())
	require.Error(t, r.ended())
	require.Equal(t, exitBrokenPipe, r.ProcessState.ExitCode(), r.stderr)
}

// One member was started with more partitions than the other. Both log it, and the group's summary counts the
// difference.
func TestRun_ReportsPartitionMismatch(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 2)
	fewer := f.run("--owner-id", "a", "--", "sh", "-c", beater)
	f.awaitBeats(nil)
	more := f.run("--owner-id", "b", "--partitions", "3", "--", "sh", "-c", beater)
	more.logged("adding partitions to the group, all members should list them", 1)
	fewer.logged("the group has partitions that this member does not list", 1)
	require.Contains(t, f.operate("group list").stdout, "1 not listed by all members")
}

// --stall-limit restarts a worker that hangs, but not one that writes checkpoints.
func TestRun_StallLimitRestartsHungWorker(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 2)
	r := f.run("--stall-limit", "3s", "--", "sh", "-c", `
		echo started >>"$BEATS/starts-$TENURE_WORKER_PARTITION"
		[ "$TENURE_WORKER_PARTITION" = 0 ] && exec sleep 600
		while sleep 0.1; do echo '{"sequence_number":1}' >&3; done`)
	starts := func(partition string) int {
		lines, err := os.ReadFile(filepath.Join(f.beats, "starts-"+partition))
		if err != nil {
			return 0
		}
		return strings.Count(string(lines), "started")
	}
	require.Eventually(t, func() bool { return starts("0") >= 2 }, time.Minute, 20*time.Millisecond)
	require.Equal(t, 1, starts("1"))
	require.Contains(t, r.stderr.String(), "stall")
}

func TestRun_UsageErrors(t *testing.T) {
	t.Parallel()
	folder := t.TempDir()
	file := filepath.Join(folder, "plain")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	command(t, nil, "run").require(t, exitUsage, "--group is missing", "--partitions must be from 1 to 100000, not 0",
		"no program is given", "-- ./worker")
	command(t, nil, "run", "--group", "a", "--partitions", "1", "--partition-ids", "x", "--output", "pretty",
		"--grace", "1s", "--ttl", "1500ms", "--drain-timeout", "0s", "--interruptible", "--", "true").
		require(t, exitUsage, `not "a"`, "are mutually exclusive", `--output must be prefix, json or raw, not "pretty"`,
			"--grace needs an --owner-id", "--ttl must be whole seconds", "--drain-timeout must be above 0",
			"--interruptible")
	command(t, nil, "run", "--group", "a/b", "--partitions", "1", "true").
		require(t, exitUsage, "write -- before the program")
	command(t, nil, "run", "--group", "a/b", "--partitions", "1", "--", "true", "--dev").
		require(t, exitUsage, "no etcd endpoints")
	command(t, nil, "run", "--group", "a/b", "--partitions", "1", "--dev", "--", file).
		require(t, exitNoExec, "cannot be executed", "chmod +x "+file)
	script := filepath.Join(folder, "script")
	require.NoError(t, os.WriteFile(script, []byte("echo on\n"), 0o700)) //nolint:gosec // It is to be executed.
	command(t, nil, "run", "--group", "a/b", "--partitions", "1", "--dev", "--", script).
		require(t, exitNoExec, "is a script without an interpreter", "#!/bin/sh")
	command(t, nil, "run", "--group", "a/b", "--partitions", "1", "--dev", "--", "no-such-program").
		require(t, exitNotFound, "program no-such-program not found", "PATH")
	command(t, map[string]string{"TENURE_ENDPOINTS": "127.0.0.1:1"}, "run", "--group", "a/b", "--partition-ids", "x,x,",
		"--dial-timeout", "300ms", "--", "true").require(t, exitUsage, "--partition-ids")
}

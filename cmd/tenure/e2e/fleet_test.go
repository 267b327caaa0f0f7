package e2e

import (
	"bufio"
	"context"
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

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// beater is a worker that counts. It appends each number to its partition's file, with its fence, and checkpoints it.
// After SIGTERM it finishes the current number and exits.
//
// POSIX's date has no fractions of a second, so a beater tells the time by modifying a file of its own.
const beater = `
trap 'draining=yes' TERM
n=${TENURE_WORKER_SEQUENCE_NUMBER:-0}
while [ -z "$draining" ]; do
	n=$((n + 1))
	echo >>"$BEATS/$TENURE_WORKER_PARTITION.$TENURE_WORKER_FENCE"
	echo "$TENURE_WORKER_FENCE $n" >>"$BEATS/$TENURE_WORKER_PARTITION"
	echo "{\"sequence_number\":$n}" >&3
	sleep "$BEAT"
done`

// deafBeater is a beater that ignores SIGTERM, and keeps running when its checkpoints are no longer read.
var deafBeater = "trap '' TERM PIPE\n" + strings.Replace(beater, "trap 'draining=yes' TERM", "", 1)

// beat is one line that a beater has written.
type beat struct{ fence, n int64 }

// fleet starts processes of "tenure run" on one etcd, and reads what their workers write.
type fleet struct {
	t         *testing.T
	endpoints string
	beats     string // folder with a file for each partition
	pause     string // seconds between two beats
	ids       []string
	ttl       time.Duration // of the leases
	runners   []*runner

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
	stderr *testkit.Output

	// ended waits until the command has exited and its standard error is closed. The guard inherits that, so after a
	// SIGKILL this also waits for the guard and its workers.
	ended func() error
}

// run starts "tenure run" with more arguments.
func (f *fleet) run(args ...string) *runner {
	f.t.Helper()
	common := []string{
		"run", "--group", "orders/billing", "--ttl", f.ttl.String(), "--partitions", strconv.Itoa(len(f.ids)),
	}
	return f.start(slices.Concat(common, args)...)
}

// runScript is run with a shell script as the worker.
func (f *fleet) runScript(script string, flags ...string) *runner {
	f.t.Helper()
	return f.run(slices.Concat(flags, []string{"--", "sh", "-c", script})...)
}

// start starts a command. Its first argument is the name.
func (f *fleet) start(args ...string) *runner {
	f.t.Helper()

	// A test that waits for a hung command's output or exit would hold up the whole package until its timeout.
	lifetime, cancel := context.WithTimeout(context.Background(), 3*harness.Timeout)
	f.t.Cleanup(cancel)

	args = slices.Insert(args, 1, "--endpoints", f.endpoints, "--log-level", "debug")
	r := &runner{Cmd: testkit.CommandContext(lifetime, os.Args[0], args...), t: f.t, stderr: &testkit.Output{}}
	r.Env = append(os.Environ(), "TENURE_TEST_AS_COMMAND=1", "BEATS="+f.beats, "BEAT="+f.pause, "GORACE=atexit_sleep_ms=0")

	r.Stderr = r.stderr
	stdout, err := r.StdoutPipe()
	require.NoError(f.t, err)
	r.pipe = stdout
	r.stdout = bufio.NewReader(stdout)
	if f.redirect != nil {
		f.redirect(r.Cmd)
	}

	require.NoError(f.t, r.Start())
	r.ended = sync.OnceValue(r.Wait)
	f.runners = append(f.runners, r)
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

// terminate sends SIGTERM, and checks that the command exits successfully.
func (r *runner) terminate() {
	r.t.Helper()

	r.signal(syscall.SIGTERM)
	require.NoError(r.t, r.ended())
}

// remainingOutput reads standard output until the command exits.
func (r *runner) remainingOutput() string {
	r.t.Helper()

	text, err := io.ReadAll(r.stdout)
	require.NoError(r.t, err)

	return string(text)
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
	r.stderr.Await(r.t, word, times, harness.Timeout)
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
		if _, err := fmt.Sscan(line, &b.fence, &b.n); err != nil {
			f.t.Errorf("a beater wrote %q", line)
			continue
		}
		beats = append(beats, b)
	}

	return beats
}

// awaitBeats waits until every partition has a worker with a fence that is not in old, and returns the new fences.
func (f *fleet) awaitBeats(old map[string]int64) map[string]int64 {
	f.t.Helper()

	fences := make(map[string]int64)
	allBeat := func() bool {
		for _, id := range f.ids {
			beats := f.read(id)
			if len(beats) == 0 || beats[len(beats)-1].fence == old[id] {
				return false
			}
			fences[id] = beats[len(beats)-1].fence
		}
		return true
	}

	require.Eventually(f.t, func() bool { return allBeat() || f.hasExited() }, time.Minute, 20*time.Millisecond,
		"every partition has a worker")
	require.True(f.t, allBeat(), "all commands have exited before every partition had a worker")

	return fences
}

// hasExited reports whether the fleet has started commands, and all of them have exited.
func (f *fleet) hasExited() bool {
	isRunning := func(r *runner) bool { return !r.stderr.HasEnded() }
	return len(f.runners) > 0 && !slices.ContainsFunc(f.runners, isRunning)
}

// lastBeatUnder returns the time of the last beat of the workers with these fences.
func (f *fleet) lastBeatUnder(fences map[string]int64) time.Time {
	f.t.Helper()

	var times []time.Time
	for id, fence := range fences {
		file, err := os.Stat(filepath.Join(f.beats, fmt.Sprintf("%s.%d", id, fence)))
		require.NoError(f.t, err)
		times = append(times, file.ModTime())
	}

	return slices.MaxFunc(times, time.Time.Compare)
}

// requireOneAtATime checks that no partition had two workers at the same time.
func (f *fleet) requireOneAtATime() {
	f.t.Helper()

	for _, id := range f.ids {
		// A fence identifies a worker, and later workers have higher ones.
		var newest int64
		for _, b := range f.read(id) {
			require.GreaterOrEqual(f.t, b.fence, newest,
				"partition %s: worker %d still works after worker %d has started", id, b.fence, newest)
			newest = b.fence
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

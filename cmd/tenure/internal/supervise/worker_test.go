package supervise

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
)

func TestHandle_WorkerEnvironment(t *testing.T) {
	t.Setenv("TENURE_WORKER_OFFSET", "of the supervisor")
	t.Setenv("TENURE_WORKER_NOVELTY", "from a later version")
	t.Setenv("INHERITED", "yes")
	const show = `env | grep -e ^TENURE_WORKER_ -e ^INHERITED | grep -v -e _CHECKPOINTS= -e _RESPONSES=; pwd; echo done`
	p := newFakePartition("a b")
	w := runScript(t, p, show)
	require.NoError(t, w.result())
	w.awaitLine("done")
	directory, err := os.Getwd()
	require.NoError(t, err)
	require.ElementsMatch(t, []string{
		"a b | TENURE_WORKER_GROUP=local/orders/all%20of%20them\n", "a b | TENURE_WORKER_PARTITION=a b\n",
		"a b | TENURE_WORKER_OWNER_ID=me\n", "a b | TENURE_WORKER_FENCE=4711\n", "a b | INHERITED=yes\n",
		"a b | " + directory + "\n", "a b | done\n",
	}, w.printed.lines())

	p = newFakePartition("0")
	p.start = tenure.At(0).WithOffset("a b")
	w = runScript(t, p, show)
	require.NoError(t, w.result())
	w.awaitLine("TENURE_WORKER_SEQUENCE_NUMBER=0")
	w.awaitLine("TENURE_WORKER_OFFSET=a b")

	p = newFakePartition("0")
	p.start = tenure.Earliest().WithOffset("-1")
	w = runScript(t, p, `echo "${TENURE_WORKER_SEQUENCE_NUMBER-unset} ${TENURE_WORKER_OFFSET-unset}"`)
	require.NoError(t, w.result())
	w.awaitLine("unset -1") // Event Hubs clients start at this offset.
}

func TestDescriptors_CheckpointsAndResponses(t *testing.T) {
	t.Parallel()
	w := runScript(t, newFakePartition("0"), `
		echo '{"sequence_number":1,"offset":"x"}' >&3; read line <&4; echo "$line"
		echo 'checkpoint 2' >&3; read line <&4; echo "$line"
		echo '{"sequence_number":3}' >&3; read line <&4; echo "$line"
		echo '{"sequence_number":4}' >&3`)
	require.NoError(t, w.result())
	require.Equal(t, []string{"#1 @x", "#3", "#4"}, w.checkpoints())
	w.awaitLine("durable 1")
	w.awaitLine(`invalid 2 not valid JSON: "checkpoint 2"; write an object such as {"sequence_number":7,"offset":"1234"}`)
	w.awaitLine("durable 3")
}

func TestHandle_ReportsWorkerFailure(t *testing.T) {
	t.Parallel()
	w := runScript(t, newFakePartition("0"), `echo '{"offset":"1"}' >&3; exit 3`)
	require.EqualError(t, w.result(), "the worker failed: exit status 3")
	require.Equal(t, []string{"@1"}, w.written)
	require.Empty(t, w.finished, "a failed worker does not finish")
	w = runScript(t, newFakePartition("0"), `printf '%d\n' 1 2 3 4 5 6 7 8 9 >&2
		printf '\033[31mno \007database\n\n' >&2; exit 3`)
	require.EqualError(t, w.result(), "the worker failed: exit status 3: no \ufffddatabase\n8\n9\nno \ufffddatabase")
	w = runScript(t, newFakePartition("0"), `echo 'cannot open the ledger' >&2; exit 3`)
	require.EqualError(t, w.result(), "the worker failed: exit status 3: cannot open the ledger")
	w = runScript(t, newFakePartition("0"), `printf 'Error: no such order\n%s\n\nNode.js v20\n' '    at a
    at b
    at c' >&2; exit 3`)
	require.EqualError(t, w.result(),
		"the worker failed: exit status 3: Error: no such order\nat b\nat c\nNode.js v20")
	w = runScript(t, newFakePartition("0"), `kill -SEGV $$`)
	require.ErrorContains(t, w.result(), "ended by signal 11")
	w = runScript(t, newFakePartition("0"), ``, func(o *Options) { o.Path = "/nowhere" })
	require.ErrorContains(t, w.result(), "no such file")
	w = runScript(t, newFakePartition("0"), ``, func(o *Options) { o.GuardPath = "/nowhere" })
	require.ErrorContains(t, w.result(), "start the worker: start tenure-guard")
	p := newFakePartition("0")
	p.id = "\x00"
	require.ErrorContains(t, runScript(t, p, ``).result(), "invalid argument")
}

// A failed worker's output is stored with its secrets redacted, even if they are wrapped or truncated, and the rest is
// kept. Secrets that the worker writes to descriptor 3 by mistake do not reach the log.
func TestHandle_RedactsSecretsInFailure(t *testing.T) {
	t.Parallel()
	const key, password = "q7Rk/2mXw+ZtP9vB4nLs8YcD1fGh6JkE3uAo5Ti0xWM=", "open-sesame" // made up
	core, logs := observer.New(zap.WarnLevel)
	w := runScript(t, newFakePartition("0"), `
		echo "dial $HUB" >&3
		echo "cannot open $HUB" >&2
		printf '%150s%s\n' "the key is ${HUB##*Key=}" >&2
		echo "$HUB, login `+password+`" | fold -w 40 | tail -n 2 >&2; exit 3`,
		func(o *Options) {
			o.Environment = append(o.Environment, "HUB=Endpoint=sb://shop/;SharedAccessKeyName=listen;SharedAccessKey="+key)
			o.Secrets, o.Log = []string{"TENURE_PASSWORD=" + password}, zap.New(core)
		})
	text := fmt.Sprint(w.result(), logs.All())
	require.Contains(t, text, "the worker failed: exit status 3")
	require.Contains(t, text, "login ***")
	require.Contains(t, text, "dial Endpoint=sb://shop/;SharedAccessKeyName=listen;SharedAccessKey=***")
	for i := range len(key) - 8 {
		require.NotContains(t, text, key[i:i+8])
	}
	require.NotContains(t, text, password)
}

func TestDrain_AcceptsCheckpoints(t *testing.T) {
	t.Parallel()
	w := runScript(t, newFakePartition("0"), `
		trap 'echo draining
			echo "{\"offset\":\"1\"}" >&3; read line <&4; echo "$line"; echo "{\"offset\":\"2\"}" >&3; exit' TERM
		echo ready; while :; do sleep 0.1; done`, interruptible)
	w.awaitLine("ready")
	w.drain()
	require.ErrorIs(t, w.result(), ErrStopped)
	w.awaitLine("draining")
	w.awaitLine("durable 1")
	require.Equal(t, []string{"@1", "@2"}, w.checkpoints())
}

func TestDrain_IgnoresExitStatus(t *testing.T) {
	t.Parallel()
	for _, text := range []string{
		`echo ready; exec sleep 1000`, // SIGTERM ends it
		`echo ready; kill -STOP $$`,
		`trap 'exit 143' TERM; echo ready; while :; do sleep 0.1; done`,
		`trap 'exit 1' TERM; echo ready; while :; do sleep 0.1; done`,
	} {
		w := runScript(t, newFakePartition("0"), `echo '{"offset":"1"}' >&3; read line <&4; `+text, interruptible)
		w.awaitLine("ready")
		w.drain()
		require.ErrorIs(t, w.result(), ErrStopped)
		require.Equal(t, []string{"@1"}, w.checkpoints())
	}
}

// Reading from a terminal, for example to ask for a password, would stop a worker forever, because it is in the
// background.
func TestHandle_WorkerHasNoTerminal(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("reads /proc")
	}
	w := runScript(t, newFakePartition("0"), `read -r pid name state parent group session rest </proc/$$/stat
		[ "$session" = $$ ] && echo leader`)
	require.NoError(t, w.result())
	w.awaitLine("leader")
}

// A shell exits on SIGTERM without passing it on. Its child gets SIGTERM then, and can still write checkpoints.
func TestDrain_SignalsChildren(t *testing.T) {
	t.Parallel()
	w := runScript(t, newFakePartition("0"), `
		(trap 'echo "{\"offset\":\"1\"}" >&3; read line <&4; echo "child: $line"; echo "{\"offset\":\"2\"}" >&3; exit' TERM
			echo ready; while :; do sleep 0.1; done) &
		wait`, endless)
	w.awaitLine("ready")
	w.drain()
	require.ErrorIs(t, w.result(), ErrStopped)
	w.awaitLine("child: durable 1")
	require.Equal(t, []string{"@1", "@2"}, w.checkpoints())
}

// Many launchers close descriptors 3 and 4, and exit on SIGTERM before their program does.
func TestDrain_WaitsForProgramOfLauncher(t *testing.T) {
	t.Parallel()
	w := runScript(t, newFakePartition("0"), `
		sh -c 'trap "draining=yes" TERM; echo ready; while [ -z "$draining" ]; do sleep 0.1; done
			sleep 2 # longer than leftoverTimeout
			echo "{\"offset\":\"1\"}" >"$TENURE_WORKER_CHECKPOINTS"
			read line <"$TENURE_WORKER_RESPONSES"; echo "$line"' 3>&- 4>&- &
		wait`, endless, func(*Options) {
		if runtime.GOOS != "linux" {
			t.Skip("only Linux has paths for descriptors 3 and 4")
		}
	})
	w.awaitLine("ready")
	w.drain()
	require.ErrorIs(t, w.result(), ErrStopped)
	w.awaitLine("durable 1")
	require.Equal(t, []string{"@1"}, w.checkpoints())
}

func TestHandle_ChildrenDoNotDelayResult(t *testing.T) {
	t.Parallel()
	w := runScript(t, newFakePartition("0"), `(trap '' TERM; while :; do sleep 1000; done) & exit 1`)
	require.ErrorContains(t, w.result(), "exit status 1")
	// A process that has left the group is not killed, and Handle does not wait for it.
	path := filepath.Join(t.TempDir(), "pid")
	w = runScript(t, newFakePartition("0"), os.Args[0]+" daemon > "+path+` & until [ -s `+path+` ]; do sleep 0.1; done
		echo '{"offset":"1"}' >&3`)
	require.NoError(t, w.result())
	require.Equal(t, []string{"@1"}, w.checkpoints())
	endDaemon(t, path)
}

// endDaemon ends the daemon that has written its process id to a file.
func endDaemon(t *testing.T, path string) {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	require.NoError(t, err)
	require.NoError(t, syscall.Kill(pid, syscall.SIGTERM), "the daemon should still run")
}

func TestDrain_WorkerIgnoresSIGTERM(t *testing.T) {
	t.Parallel()
	w := runScript(t, newFakePartition("0"), `trap 'echo no' TERM; echo ready; while :; do sleep 0.1; done`, endless)
	w.awaitLine("ready")
	w.drain()
	w.awaitLine("no")
	w.lose(errLost)
	require.ErrorIs(t, w.result(), errLost)
}

func TestHandle_StopsWorkerOfLostPartition(t *testing.T) {
	t.Parallel()
	w := runScript(t, newFakePartition("0"), `trap 'echo asked; exit' TERM; echo ready; while :; do sleep 0.1; done`)
	w.awaitLine("ready")
	w.lose(errLost)
	require.ErrorIs(t, w.result(), errLost)
	w.awaitLine("asked")

	w = runScript(t, newFakePartition("0"), `trap 'echo asked' TERM; echo ready; while :; do sleep 0.1; done`)
	w.awaitLine("ready")
	w.lose(errLost)
	require.ErrorIs(t, w.result(), errLost)
	w.awaitLine("asked")
}

func TestHandle_RejectedCheckpoint(t *testing.T) {
	t.Parallel()
	p := newFakePartition("0")
	p.onCheckpoint = func(position) error {
		p.lose(tenure.ErrOwnershipLost)
		return tenure.ErrOwnershipLost
	}
	w := runScript(t, p, `trap 'exit 1' TERM
		echo '{"offset":"1"}' >&3; read line <&4 || read line <&4; echo "$line"; while :; do sleep 0.1; done`,
		func(o *Options) { o.StopTimeout = testTimeout })
	require.ErrorIs(t, w.result(), tenure.ErrOwnershipLost)
	require.Empty(t, w.checkpoints())
}

// All checkpoints count even if the worker never reads its responses and the pipe is full.
func TestDescriptors_ResponsesMayStayUnread(t *testing.T) {
	t.Parallel()
	const lines = 20_000
	w := runScript(t, newFakePartition("0"), fmt.Sprintf(
		`i=0; while [ $i -lt %d ]; do i=$((i+1)); echo "{\"sequence_number\":$i}"; done >&3`, lines))
	require.NoError(t, w.result())
	written := w.checkpoints()
	require.Equal(t, fmt.Sprintf("#%d", lines), written[len(written)-1])
}

func TestHandle_WorkerRunsOnlyWhileLeaseIsTrusted(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.

	p := newFakePartition("0")
	p.trust = time.Millisecond
	w := runScript(t, p, `sleep 1000`)
	require.Error(t, w.result(), "the trust has ended before the worker starts")

	// The worker runs as long as the trust is extended.
	p = newFakePartition("0")
	p.trust = time.Second
	w = runScript(t, p, `sleep 3; echo awake`)
	require.NoError(t, w.result())
	w.awaitLine("awake")
}

func TestDrain_BeforeWorkerStarts(t *testing.T) {
	t.Parallel()
	p := newFakePartition("0")
	p.drain()
	require.ErrorIs(t, runScript(t, p, `exec sleep 1000`).result(), ErrStopped)
}

// The checkpoints of a worker that closes descriptor 3 and keeps running are still stored and answered.
func TestDescriptors_WorkerMayCloseCheckpointPipe(t *testing.T) {
	t.Parallel()
	p, closed := newFakePartition("0"), make(chan struct{})
	p.onCheckpoint = func(position) error {
		<-closed
		return nil
	}
	w := runScript(t, p, `echo '{"sequence_number":1}' >&3; echo '{"sequence_number":2}' >&3; exec 3>&-; echo closed
		read line <&4; echo "$line"; read line <&4; echo "$line"; exec sleep 1000`)
	w.awaitLine("closed")
	close(closed)
	w.awaitLine("durable 2")
	require.Equal(t, "#2", p.checkpoints()[len(p.checkpoints())-1])
}

// A worker that has closed descriptor 3 gets all its responses, and then EOF on descriptor 4.
func TestDescriptors_EOFAfterLastResponse(t *testing.T) {
	t.Parallel()
	w := runScript(t, newFakePartition("0"), `for i in 1 2 3; do echo "{\"sequence_number\":$i}" >&3; done; exec 3>&-
		while read line <&4; do echo "$line"; done; echo end`)
	require.NoError(t, w.result())
	w.awaitLine("end")
	require.Equal(t, []string{"0 | durable 1\n", "0 | durable 2\n", "0 | durable 3\n", "0 | end\n"}, w.printed.lines())
}

// A launcher has closed descriptors 3 and 4. Its program opens them for each checkpoint.
func TestDescriptors_ReopenedByPath(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("only Linux has paths for descriptors 3 and 4")
	}
	w := runScript(t, newFakePartition("0"), `exec 3>&- 4>&-; for i in 1 2 3; do sleep 0.2
		echo "{\"sequence_number\":$i}" >"$TENURE_WORKER_CHECKPOINTS"; read line <"$TENURE_WORKER_RESPONSES"; echo "$line"
		done; echo end`)
	w.awaitLine("durable 3")
	require.NoError(t, w.result())
	require.Equal(t, []string{"#1", "#2", "#3"}, w.checkpoints())
}

// A daemon that has left the worker's group, and has its descriptors open, does not delay the release.
func TestDrain_DoesNotWaitForDaemon(t *testing.T) {
	t.Parallel()
	core, warnings := observer.New(zap.WarnLevel)
	path := filepath.Join(t.TempDir(), "pid")
	w := runScript(t, newFakePartition("0"), `trap 'echo "{\"offset\":\"1\"}" >&3; exit' TERM
		`+os.Args[0]+" daemon > "+path+` & until [ -s `+path+` ]; do sleep 0.1; done
		echo ready; while :; do sleep 0.1; done`, interruptible, func(o *Options) { o.Log = zap.New(core) })
	w.awaitLine("ready")
	w.drain()
	require.ErrorIs(t, w.result(), ErrStopped)
	require.Equal(t, []string{"@1"}, w.checkpoints())
	require.Equal(t, 1, warnings.FilterMessageSnippet("closed descriptor 3").Len())
	endDaemon(t, path)
}

// A process that has left its worker's group cannot write checkpoints for a later worker.
func TestDescriptors_PathsAreNotReused(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux has paths for descriptors 3 and 4")
	}
	w := runScript(t, newFakePartition("0"), `echo $TENURE_WORKER_CHECKPOINTS; echo done`)
	require.NoError(t, w.result())
	w.awaitLine("done")
	path := strings.TrimPrefix(strings.TrimSpace(w.printed.lines()[0]), "0 | ")
	_, err := os.Stat(path)
	require.ErrorIs(t, err, os.ErrNotExist)
	later, err := newWorkerPipe(false)
	require.NoError(t, err)
	defer later.close()
	require.NotEqual(t, path, later.path)
}

// systemd sends SIGTERM to all processes of a service simultaneously. If the worker exits before its partition starts
// to drain, it still counts as drained, and its children can drain.
func TestDrain_WorkerSignaledFirst(t *testing.T) {
	draining := filepath.Join(t.TempDir(), "draining")
	w := runScript(t, newFakePartition("0"), `
		(trap 'echo stopping; until [ -e `+draining+` ]; do sleep 0.1; done; echo "{\"offset\":\"1\"}" >&3; exit' TERM
			kill $$; while :; do sleep 0.1; done) &
		trap 'exit 0' TERM; wait`, endless)
	w.awaitLine("stopping")
	w.drain()
	require.NoError(t, os.WriteFile(draining, nil, 0o600))
	require.ErrorIs(t, w.result(), ErrStopped, "not errExited")
	require.Equal(t, []string{"@1"}, w.checkpoints())
}

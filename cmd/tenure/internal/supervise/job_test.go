package supervise

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/retry"
)

// gate returns a command that waits, and a function that lets it continue.
func gate(t *testing.T) (command string, open func()) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "open")
	return "until [ -e " + path + " ]; do sleep 0.1; done; ", func() { require.NoError(t, os.WriteFile(path, nil, 0o600)) }
}

// A drain sends the worker of a job no signal, and does not change what its exit means.
func TestDrain_WaitsForJobWorker(t *testing.T) {
	t.Parallel()
	for status, failure := range map[string]string{"0": "", "3": "the worker failed: exit status 3"} {
		wait, open := gate(t)
		w := runScript(t, newFakePartition("0"), `trap 'exit 9' TERM; echo ready; `+wait+`
			sleep 0.5; echo '{"offset":"1"}' >&3; exit `+status)
		w.awaitLine("ready")
		w.drain()
		open()
		if failure == "" {
			require.NoError(t, w.result())
		} else {
			require.EqualError(t, w.result(), failure)
		}
		require.Equal(t, []string{"@1"}, w.checkpoints())
	}
}

// The drain times out, or the lease is lost. The worker is signaled, so neither its status nor its report counts.
func TestHandle_IgnoresExitAfterOwnershipLoss(t *testing.T) {
	t.Parallel()
	const script = `trap 'echo asked; exit 0' TERM; echo '{"done":true}' >&3; echo ready; while :; do sleep 0.1; done`
	for name, test := range map[string]struct{ drains, interruptible bool }{
		"lost": {}, "drain timeout": {drains: true}, "lost after the report": {interruptible: true},
	} {
		w := runScript(t, newFakePartition("0"), script, func(o *Options) {
			o.Interruptible, o.StopTimeout = test.interruptible, testTimeout
		})
		w.awaitLine("ready")
		if test.drains {
			w.drain()
		}
		w.lose(errLost)
		require.ErrorIs(t, w.result(), errLost, name)
		w.awaitLine("asked")
	}
}

// Only the report decides whether the part of an interruptible worker is done.
func TestHandle_InterruptibleWorkerMustReportDone(t *testing.T) {
	t.Parallel()
	const report = `echo '{"done":true}' >&3; read line <&4; echo "$line"; `
	w := runScript(t, newFakePartition("0"), report, interruptible)
	require.NoError(t, w.result())
	w.awaitLine("accepted 1")

	w = runScript(t, newFakePartition("0"), `echo '{"done":true,"offset":"1"}' >&3`, interruptible)
	require.NoError(t, w.result())
	require.Equal(t, []string{"@1"}, w.checkpoints())

	w = runScript(t, newFakePartition("0"), report+"exec sleep 1000", interruptible)
	w.awaitLine("accepted 1")
	w.drain()
	require.NoError(t, w.result(), "SIGTERM has ended it after its report")

	w = runScript(t, newFakePartition("0"), `trap 'exit 0' TERM; echo ready; while :; do sleep 0.1; done`, interruptible)
	w.awaitLine("ready")
	w.drain()
	require.ErrorIs(t, w.result(), ErrStopped)

	require.ErrorIs(t, runScript(t, newFakePartition("0"), "exit 0", interruptible).result(), errUnreported)

	w = runScript(t, newFakePartition("0"), report+"exit 3")
	require.ErrorContains(t, w.result(), "exit status 3")
	w.awaitLine("invalid 1 " + errUnexpectedDone.Error())
}

// What a worker announces decides how it has failed, whatever its exit status is.
func TestHandle_WorkerAnnouncesItsFailure(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]struct {
		class retry.Class
		delay time.Duration
		text  string
	}{
		`{"failed":"permanent","error":"wrong password"}`: {retry.Permanent, 0, "the worker failed: wrong password"},
		`{"failed":"transient"}`:                          {retry.Transient, 0, "the worker failed"},
		`{"failed":"transient","retry_after":1.5}`:        {retry.Transient, 1500 * time.Millisecond, "the worker failed"},
	} {
		for _, status := range []string{"0", "3"} {
			w := runScript(t, newFakePartition("0"), "echo '"+line+`' >&3; read line <&4; echo "$line"; exit `+status)

			err := w.result()
			require.ErrorContains(t, err, want.text)
			class, delay := retry.ClassOf(err)
			require.Equal(t, want.class, class, line)
			require.Equal(t, want.delay, delay, line)
			w.awaitLine("accepted 1")
		}
	}
}

func TestHandle_InvalidFailureIsNotSuccess(t *testing.T) {
	t.Parallel()
	for name, script := range map[string]string{
		"a stray quote": `echo '{"failed":"permanent","error":"no "x""}' >&3`,
		"no newline":    `printf '{"failed":"permanent"}' >&3`,
		"too long":      `printf '{"failed":"permanent","error":"%040000d"}\n' 0 >&3`,
	} {
		err := runScript(t, newFakePartition("0"), script).result()
		require.ErrorContains(t, err, "in an invalid line", name)

		class, _ := retry.ClassOf(err)
		require.Equal(t, retry.Counted, class, name)
	}
}

func TestParseReport_RejectsContradictoryFailures(t *testing.T) {
	t.Parallel()
	for line, want := range map[string]string{
		`{"failed":"forever"}`:                            `want "permanent" or "transient"`,
		`{"failed":"permanent","done":true}`:              "both done and failed",
		`{"failed":"permanent","retry_after":5}`:          `retry_after needs "failed":"transient"`,
		`{"failed":"transient","retry_after":1800000000}`: "want 0 to 31536000 seconds",
		`{"offset":"1","error":"oops"}`:                   "error needs",
	} {
		_, err := parseReport([]byte(line))
		require.ErrorContains(t, err, want)
	}
}

package supervise

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure/integration/testkit"
)

// unreadOutput is an output whose standard output is not read until resume is called.
type unreadOutput struct {
	t       *testing.T
	output  *Output
	printed *transcript
	resume  func()
	log     *zap.Logger
	logs    *observer.ObservedLogs
}

func newUnreadOutput(t *testing.T) *unreadOutput {
	t.Helper()
	reader := blockedWriter{newTranscript(), make(chan struct{})}
	core, logs := observer.New(zap.DebugLevel)

	u := &unreadOutput{
		t:       t,
		output:  NewRawOutput(reader, io.Discard, func(err error) { panic(err) }),
		printed: reader.transcript,
		resume:  sync.OnceFunc(func() { close(reader.blocked) }),
		log:     zap.New(core),
		logs:    logs,
	}

	t.Cleanup(u.output.Close)
	t.Cleanup(u.resume)
	return u
}

// option makes a worker use this output.
func (u *unreadOutput) option(o *Options) {
	o.Output = u.output
	o.Log = u.log
}

func (u *unreadOutput) awaitLog(message string) {
	u.t.Helper()
	require.Eventually(u.t, func() bool { return u.logs.FilterMessageSnippet(message).Len() > 0 },
		testTimeout, 10*time.Millisecond, "%q is logged", message)
}

// awaitWait waits until a checkpoint or an exit is reported to be waiting.
func (u *unreadOutput) awaitWait() {
	u.t.Helper()
	u.awaitLog("checkpoint or exit waits for standard output")
}

func TestStdout_CheckpointWaitsForEarlierLines(t *testing.T) {
	t.Parallel()
	u := newUnreadOutput(t)

	// The worker writes a line, half of another one, and a checkpoint, which waits for the reader.
	w := runScript(t, newFakePartition("0"), `printf 'one\ntw'; echo '{"offset":"1"}' >&3
		read line <&4; echo "o: $line"; exec sleep 1000`, u.option)
	u.awaitWait()
	u.awaitLog("line waits for standard output")
	require.Empty(t, w.checkpoints())

	// The checkpoint is answered once the first line is printed, although the second is still incomplete.
	u.resume()
	u.printed.await(t, "two: durable 1")
	require.Equal(t, []string{"@1"}, w.checkpoints())
}

func TestStdout_SilentWorkerDoesNotWaitForOthers(t *testing.T) {
	t.Parallel()
	u := newUnreadOutput(t)

	// One worker's line is blocked.
	runScript(t, newFakePartition("0"), `echo one`, u.option)
	u.awaitWait()

	// Another worker prints nothing. It stores a checkpoint, and finishes.
	silent := runScript(t, newFakePartition("1"), `echo '{"offset":"1"}' >&3; read outcome line <&4
		[ "$outcome" = durable ]`, u.option)
	require.NoError(t, silent.result())
	require.Equal(t, []string{"@1"}, silent.checkpoints())
}

// However a worker ends, its result and its last checkpoint wait for its unterminated line.
func TestStdout_ExitWaitsForAllOutput(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		end, result string
		option      func(*Options)
	}{
		"status 0": {end: "exit 0", result: "<nil>", option: func(*Options) {}},
		"done":     {end: `echo '{"done":true}' >&3`, result: "<nil>", option: interruptible},
		"failure":  {end: "exit 3", result: "the worker failed: exit status 3", option: endless},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u := newUnreadOutput(t)

			w := runScript(t, newFakePartition("0"), `printf 'one\nno end'; echo '{"offset":"1"}' >&3; `+test.end,
				u.option, test.option)
			u.awaitWait()
			require.Empty(t, w.checkpoints())

			u.resume()
			require.Equal(t, test.result, fmt.Sprint(w.result()))
			require.Equal(t, []string{"one\n", "no end"}, u.printed.lines())
			require.Equal(t, []string{"@1"}, w.checkpoints())
		})
	}
}

func TestStdout_ExitDoesNotWaitForEOF(t *testing.T) {
	t.Parallel()
	u := newUnreadOutput(t)

	// The worker leaves an unterminated line, and a daemon that holds its standard output as descriptor 5.
	path := filepath.Join(t.TempDir(), "pid")
	w := runScript(t, newFakePartition("0"), os.Args[0]+" daemon 5>&1 >"+path+` &
		until [ -s `+path+` ]; do sleep 0.1; done; printf 'no end'`, u.option)
	u.awaitWait()

	u.resume()
	require.NoError(t, w.result())
	require.Equal(t, []string{"no end"}, u.printed.lines())
	require.NoError(t, u.output.Flush(t.Context()))
	endDaemon(t, path)
}

// writerFunc is a reader of standard output.
type writerFunc func(line []byte)

func (f writerFunc) Write(line []byte) (int, error) {
	f(line)
	return len(line), nil
}

func TestStdout_ExitDoesNotWaitForDaemonThatKeepsWriting(t *testing.T) {
	t.Parallel()
	var lines atomic.Int64
	o := NewRawOutput(writerFunc(func([]byte) { lines.Add(1) }), io.Discard, func(err error) { panic(err) })
	opened, err := o.open("0", newLastLines(), zap.NewNop())
	require.NoError(t, err)

	// A daemon keeps the pipe full.
	daemon := testkit.Command("awk", `BEGIN { for (;;) print "y" }`)
	daemon.Stdout = opened.stdout
	require.NoError(t, daemon.Start())
	opened.closeFiles()
	defer o.Close()
	defer daemon.Wait()         //nolint:errcheck // It is killed.
	defer daemon.Process.Kill() //nolint:errcheck // It cannot have exited.
	require.Eventually(t, func() bool { return lines.Load() > 0 }, testTimeout, time.Millisecond)

	// The worker's output ends nevertheless.
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()

	opened.copier.finish()
	require.NoError(t, opened.copier.await(ctx, everything))

	// The daemon's lines are still printed.
	before := lines.Load()
	require.Eventually(t, func() bool { return lines.Load() > before }, testTimeout, time.Millisecond)
}

func TestStdout_CheckpointsAdvanceWhileReaderIsBehind(t *testing.T) {
	t.Parallel()

	// The reader takes a millisecond for each line, and remembers its number.
	var printed atomic.Int64
	output := NewRawOutput(writerFunc(func(line []byte) {
		<-time.After(time.Millisecond)
		number, _ := strconv.ParseInt(strings.TrimSpace(string(line)), 10, 64) // 0 fails the test.
		printed.Store(number)
	}), io.Discard, func(err error) { panic(err) })
	t.Cleanup(output.Close)

	p := newFakePartition("0")
	p.onCheckpoint = func(at position) error {
		if last := printed.Load(); at.SequenceNumber() > last {
			t.Errorf("checkpoint %v is stored after line %d", at, last)
		}

		return nil
	}

	// The worker is much faster and reads no responses, so its newest checkpoint is never covered.
	runScript(t, p, `i=0; while :; do i=$((i+1)); printf '%1000d\n' $i; echo "{\"sequence_number\":$i}" >&3; done`,
		func(o *Options) { o.Output = output })
	require.Eventually(t, func() bool { return p.last().SequenceNumber() > 500 }, testTimeout, 10*time.Millisecond)
}

func TestStdout_DrainTimeoutDiscardsUncoveredCheckpoint(t *testing.T) {
	t.Parallel()
	u := newUnreadOutput(t)

	// The worker has finished its part, but its line is not printed.
	w := runScript(t, newFakePartition("0"), `echo one; echo '{"offset":"1"}' >&3`, u.option)
	u.awaitWait()

	// The drain times out.
	w.drain()
	w.lose(errLost)
	require.ErrorIs(t, w.result(), errLost)
	require.Empty(t, w.checkpoints())

	// The command must not succeed until the line is printed.
	timedOut, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorIs(t, u.output.Flush(timedOut), errUnread)

	u.resume()
	require.NoError(t, u.output.Flush(t.Context()))
	require.Equal(t, []string{"one\n"}, u.printed.lines())
}

func TestStdout_FailedWriteRejectsCheckpoints(t *testing.T) {
	t.Parallel()
	stderr := newTranscript()
	output := NewRawOutput(brokenWriter{}, stderr, func(error) {})
	t.Cleanup(output.Close)

	// The checkpoint before the worker's line is stored. Those after it are not.
	w := runScript(t, newFakePartition("0"), `echo '{"offset":"1"}' >&3; read line <&4
		echo one; echo '{"offset":"2"}' >&3; read outcome rest <&4; echo "$outcome" >&2
		echo '{"offset":"3"}' >&3`, func(o *Options) { o.Output = output })
	stderr.await(t, "rejected")

	// The part is not done, and has not failed either.
	require.ErrorIs(t, w.result(), ErrStopped)
	require.Equal(t, []string{"@1"}, w.checkpoints())
	require.ErrorIs(t, output.Flush(t.Context()), io.ErrClosedPipe)
}

// fileOutput returns the option that prints to a regular file, whose syncs call onSync.
func fileOutput(t *testing.T, onSync func() error) func(*Options) {
	t.Helper()
	file, err := os.Create(filepath.Join(t.TempDir(), "out"))
	require.NoError(t, err)

	output := NewRawOutput(syncedFile{File: file, onSync: onSync}, io.Discard, func(error) {})
	t.Cleanup(func() { output.Close(); _ = file.Close() })

	return func(o *Options) { o.Output = output }
}

type syncedFile struct {
	*os.File

	onSync func() error
}

func (f syncedFile) Sync() error { return f.onSync() }

func TestStdout_FileIsSyncedBeforeCheckpointAndEnd(t *testing.T) {
	t.Parallel()
	steps := make(chan string, 10)
	p := newFakePartition("0")
	p.onCheckpoint = func(position) error { steps <- "checkpoint"; return nil }

	w := runScript(t, p, `echo one; echo two; echo '{"offset":"2"}' >&3; read _ <&4; echo three`,
		fileOutput(t, func() error { steps <- "sync"; return nil }))

	require.NoError(t, w.result())
	require.Len(t, steps, 3)
	require.Equal(t, []string{"sync", "checkpoint", "sync"}, []string{<-steps, <-steps, <-steps})
}

func TestStdout_FailedSyncStoresNothing(t *testing.T) {
	t.Parallel()
	w := runScript(t, newFakePartition("0"), `echo one; echo '{"offset":"1"}' >&3`,
		fileOutput(t, func() error { return syscall.EIO }))

	require.ErrorIs(t, w.result(), ErrStopped)
	require.Empty(t, w.checkpoints())
}

package supervise

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/redact"
)

func TestOutput_Prefixed(t *testing.T) {
	printed, errs := newTranscript(), newTranscript()
	o := NewPrefixedOutput(printed, errs, []string{"0", "10", "ü"}, false, func(err error) { panic(err) })
	for _, partition := range []string{"0", "10"} {
		opened, err := o.open(partition, newLastLines(), zap.NewNop())
		require.NoError(t, err)
		_, err = opened.stdout.WriteString("one\n\ntwo\r\nno end")
		require.NoError(t, err)
		_, err = opened.stderr.WriteString(strings.Repeat("x", maxLineSize+1) + "\n" + strings.Repeat("y", 70_000) + "\n")
		require.NoError(t, err)
		opened.closeFiles()
	}
	o.copying.Wait() // Close waits only for a second.
	o.Close()
	require.ElementsMatch(t, []string{
		"0  | one\n", "0  | \n", "0  | two\r\n", "0  | no end\n",
		"10 | one\n", "10 | \n", "10 | two\r\n", "10 | no end\n",
	}, printed.lines())
	long, whole := strings.Repeat("x", maxLineSize)+"\n", strings.Repeat("y", 70_000)+"\n"
	require.True(t, slices.Equal([]string{
		"0  | x\n", "0  | " + long, "0  | " + whole, "10 | x\n", "10 | " + long, "10 | " + whole,
	}, slices.Sorted(slices.Values(errs.lines()))), "lines up to maxLineSize are not split")
}

// Each line becomes a JSON object with the partition, even if it is not JSON.
func TestOutput_JSON(t *testing.T) {
	printed := newTranscript()
	o := NewJSONOutput(printed, printed, func(err error) { panic(err) })
	opened, err := o.open("eu", newLastLines(), zap.NewNop())
	require.NoError(t, err)
	_, err = opened.stdout.WriteString(`{"level":"info","msg":"hello"}` + "\n{}\n" + ` { "partition" : 7 } ` + "\r\n" +
		"plain \"text\"\n{broken\n[1]\n\n\xff")
	require.NoError(t, err)
	opened.closeFiles()
	o.copying.Wait()
	o.Close()

	require.Equal(t, []string{
		`{"partition":"eu","level":"info","msg":"hello"}` + "\n",
		`{"partition":"eu"}` + "\n",
		`{ "partition" : 7 }` + "\n",
		`{"partition":"eu","msg":"plain \"text\""}` + "\n",
		`{"partition":"eu","msg":"{broken"}` + "\n",
		`{"partition":"eu","msg":"[1]"}` + "\n",
		`{"partition":"eu","msg":""}` + "\n",
		`{"partition":"eu","msg":"` + "\ufffd" + `"}` + "\n",
	}, printed.lines())
}

func TestOutput_Colors(t *testing.T) {
	partitions := []string{"a", "b", "c", "d", "e", "f", "g"}
	require.Equal(t, "\x1b[31ma | \x1b[0m", prefix("a", partitions, true))
	require.Equal(t, "\x1b[36mf | \x1b[0m", prefix("f", partitions, true))
	require.Equal(t, "\x1b[31mg | \x1b[0m", prefix("g", partitions, true))
	require.Equal(t, "\x1b[31munknown | \x1b[0m", prefix("unknown", partitions, true))
}

// blockedWriter blocks until the channel is closed.
type blockedWriter struct {
	*transcript

	blocked chan struct{}
}

func (w blockedWriter) Write(line []byte) (int, error) {
	<-w.blocked
	return w.transcript.Write(line)
}

// Workers can log while standard error is not being read. Once it is read again, it reports how many lines are missing.
func TestOutput_DropsLinesWhileStderrIsBlocked(t *testing.T) {
	t.Parallel()
	errs := blockedWriter{newTranscript(), make(chan struct{})}
	o := NewPrefixedOutput(io.Discard, errs, []string{"0"}, false, func(err error) { panic(err) })
	opened, err := o.open("0", newLastLines(), zap.NewNop())
	require.NoError(t, err)
	for range 1000 { // more than a pipe holds
		_, err = opened.stderr.WriteString(strings.Repeat("x", 1000) + "\n")
		require.NoError(t, err)
	}
	opened.closeFiles()
	o.copying.Wait()
	close(errs.blocked)
	errs.await(t, "0 | tenure: 999 lines are missing, because nobody read standard error")
	o.Close()
}

type brokenWriter struct{}

func (brokenWriter) Write([]byte) (int, error) { return 0, io.ErrClosedPipe }

func TestOutput_AfterWriteError(t *testing.T) {
	var failures []error
	o := NewPrefixedOutput(brokenWriter{}, io.Discard, nil, false, func(err error) { failures = append(failures, err) })
	opened, err := o.open("0", newLastLines(), zap.NewNop())
	require.NoError(t, err)
	for range 1000 { // more than a pipe holds, so the lines must still be read
		_, err = opened.stdout.WriteString(strings.Repeat("x", 1000) + "\n")
		require.NoError(t, err)
	}
	opened.closeFiles()
	o.Close()
	require.Equal(t, []error{io.ErrClosedPipe}, failures)
}

// Close does not wait for a process that keeps its output open.
func TestOutput_CloseDoesNotWaitForOpenPipe(t *testing.T) {
	t.Parallel()
	o := NewPrefixedOutput(io.Discard, io.Discard, nil, false, nil)
	opened, err := o.open("0", newLastLines(), zap.NewNop())
	require.NoError(t, err)
	o.Close()
	o.copying.Wait()

	// The read can return before the goroutine that has interrupted it has closed the descriptor.
	require.Eventually(t, func() bool {
		_, err := opened.stdout.WriteString("x\n")
		return err != nil
	}, time.Minute, 10*time.Millisecond)
	require.NoError(t, errors.Join(opened.stdout.Close(), opened.stderr.Close()))
}

// Lines are unchanged, including long and unterminated ones.
func TestOutput_Raw(t *testing.T) {
	reader, writer, err := os.Pipe()
	require.NoError(t, err)
	output := NewRawOutput(writer, io.Discard, func(err error) { panic(err) })
	s := New(options(t, output, "/bin/sh", "-c",
		`printf 'as it\r\n\nis '; head -c 3000000 /dev/zero | tr '\0' x; printf ' too'`))
	printed := make(chan string, 1)
	go func() {
		text, _ := io.ReadAll(reader)
		printed <- string(text)
	}()
	require.NoError(t, s.Handle(t.Context(), newFakePartition("0")))
	s.Close()
	output.copying.Wait()
	output.Close()
	require.NoError(t, writer.Close())
	require.Equal(t, "as it\r\n\nis "+strings.Repeat("x", 3_000_000)+" too", <-printed)
	require.NoError(t, reader.Close())
}

// Workers write at the same time, each line in several pieces. Their lines are not mixed.
func TestOutput_RawLinesDoNotInterleave(t *testing.T) {
	printed := newTranscript()
	o := NewRawOutput(printed, io.Discard, func(err error) { panic(err) })
	want := make(map[string]int)
	var writing sync.WaitGroup
	for _, partition := range []string{"anna", "ben", "cleo"} {
		opened, err := o.open(partition, newLastLines(), zap.NewNop())
		require.NoError(t, err)
		require.NoError(t, opened.stderr.Close())
		long := strings.Repeat(partition, 20_000)
		want[partition+" is "+long+"\n"] = 50
		writing.Go(func() {
			for range 50 {
				for _, piece := range []string{partition, " is ", long, "\n"} {
					if _, err := opened.stdout.WriteString(piece); err != nil {
						t.Errorf("write a piece of a line: %v", err)
					}
				}
			}
			_ = opened.stdout.Close()
		})
	}
	writing.Wait()
	o.copying.Wait()
	o.Close()
	got := make(map[string]int)
	for _, line := range printed.lines() {
		got[line]++
	}
	require.True(t, maps.Equal(want, got), "%d different lines", len(got))
}

// A worker exits with an unterminated line. Another worker's next line is still intact.
func TestOutput_RawLineAfterUnterminatedLine(t *testing.T) {
	var printed bytes.Buffer
	s := &sink{w: &printed}
	for _, write := range []struct {
		worker int64
		text   string
	}{{1, "one"}, {1, " line\n"}, {1, "no end"}, {2, "another line\n"}, {1, "the last"}} {
		require.NoError(t, s.write(write.worker, []byte(write.text)))
	}
	require.Equal(t, "one line\nno end\nanother line\nthe last", printed.String())
}

// A part's ID can be the name of any file, or come from etcd.
func TestOutput_EscapesPartitionID(t *testing.T) {
	const id = "a\x1b\u009b\u202eb"

	require.Equal(t, "a\ufffd\ufffd\ufffdb | ", prefix(id, nil, false))
	require.JSONEq(t, `{"partition":"a\u001b\u009b\u202eb","msg":"text"}`, string(jsonFor(id)([]byte("text"))))
	require.NotContains(t, string(jsonFor(id)([]byte("text"))), "\u009b")
}

// An RSA key of 4,096 bits has 50 lines, which is more than are kept.
func TestLastLines_HideLongPrivateKey(t *testing.T) {
	explain := func(after ...string) string {
		tail := newLastLines()
		tail.add([]byte("-----BEGIN RSA PRIVATE KEY-----"))
		for _, line := range append(slices.Repeat([]string{strings.Repeat("canary00", 8)}, 50), after...) {
			tail.add([]byte(line))
		}

		close(tail.read)
		return tail.explain("exit status 1", redact.NewEnvironment(nil))
	}

	require.NotContains(t, explain("-----END RSA PRIVATE KEY-----"), "canary")
	require.NotContains(t, explain(), "canary")

	// Once the key has scrolled out, its header hides nothing else.
	require.Contains(t, explain(slices.Repeat([]string{"error: no such order"}, lastSearched+1)...), "no such order")
}

func TestLastLines_HidePrivateKeyWithTextAroundEachLine(t *testing.T) {
	key := slices.Concat(
		[]string{"-----BEGIN RSA PRIVATE KEY-----"},
		slices.Repeat([]string{strings.Repeat("canary00", 8)}, 50),
		[]string{"canary==", "-----END RSA PRIVATE KEY-----"},
	)

	for name, format := range map[string]string{
		"Node.js":       `    '%s\n' +`,
		"double quotes": `  "%s\n" +`,
		"a log":         `2027-01-04 12:00:00 error: %s`,
	} {
		tail := newLastLines()
		for _, line := range key {
			tail.add(fmt.Appendf(nil, format, line))
		}

		tail.add([]byte("Error: the key is rejected"))
		close(tail.read)

		explained := tail.explain("exit status 1", redact.NewEnvironment(nil))
		require.NotContains(t, explained, "canary", name)
		require.Contains(t, explained, "exit status 1: Error: the key is rejected", name)
	}
}

func TestLastLines_HidePrivateKeyInOtherLayouts(t *testing.T) {
	for name, test := range map[string]struct {
		header []string
		line   string
	}{
		"short lines": {[]string{"-----BEGIN PRIVATE KEY-----"}, "canary00canary00"},
		"encrypted, in a log": {
			[]string{"- -----BEGIN RSA PRIVATE KEY-----", "- Proc-Type: 4,ENCRYPTED", "- DEK-Info: AES-128-CBC,00", "-"},
			"- " + strings.Repeat("canary00", 8),
		},
		"encrypted": {
			[]string{"-----BEGIN RSA PRIVATE KEY-----", "Proc-Type: 4,ENCRYPTED", "DEK-Info: AES-128-CBC,00", ""},
			strings.Repeat("canary00", 8),
		},
	} {
		tail := newLastLines()
		for _, line := range slices.Concat(test.header, slices.Repeat([]string{test.line}, 50)) {
			tail.add([]byte(line))
		}

		close(tail.read)
		require.NotContains(t, tail.explain("exit status 1", redact.NewEnvironment(nil)), "canary", name)
	}
}

func TestOutcomeOf_HasNoControlCharacters(t *testing.T) {
	_, reason := outcomeOf(errors.New("owned by a\rb\nc"))
	require.Equal(t, "owned by a\ufffdb; c", reason)
}

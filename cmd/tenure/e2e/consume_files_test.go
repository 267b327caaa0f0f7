package e2e

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// consumeFiles starts "tenure consume" for a directory.
func (f *fleet) consumeFiles(dir string, flags ...string) *runner {
	f.t.Helper()
	args := []string{
		"consume", "--source", "files:" + dir, "--group", "orders/billing", "--ttl", f.ttl.String(),
		"--checkpoint-interval", "10ms",
	}

	return f.start(slices.Concat(args, flags)...)
}

// printsNext checks the bodies of the next events that the command prints.
func (r *runner) printsNext(bodies ...string) {
	r.t.Helper()

	for _, want := range bodies {
		line, err := r.stdout.ReadBytes('\n')
		require.NoError(r.t, err)

		var event struct {
			Body string `json:"body"`
		}

		require.NoError(r.t, json.Unmarshal(line, &event))
		require.Equal(r.t, want, event.Body)
	}
}

func appendTo(t *testing.T, path, text string) {
	t.Helper()

	file, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	require.NoError(t, err)

	_, err = file.WriteString(text)
	require.NoError(t, errors.Join(err, file.Close()))
}

func TestConsume_PausesFileThatShrinksWhileRead(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)
	dir := folderWith(t, map[string]string{"a": "one\ntwo\nthree\n"})
	r := f.consumeFiles(dir)
	r.printsNext("one", "two", "three")

	// The file loses two lines. The log and the partition's state have the reason and the next step.
	require.NoError(t, os.Truncate(filepath.Join(dir, "a"), int64(len("one\n"))))
	r.logged("partition paused, it needs an operator", 1)
	r.logged("has shrunk or was replaced since line 2 was read", 1)
	r.logged("balancer released", 1)

	shown := strings.Join(strings.Fields(f.operate("partition show orders/billing a").stdout), " ")
	require.Contains(t, shown, "gone back to sequence number 0")
	require.Contains(t, shown, "tenure checkpoint truncate")

	// The file grows past its former size. After the operator's steps, all new lines are printed, and no old one.
	appendTo(t, filepath.Join(dir, "a"), "new two\nnew three\nnew four\n")
	f.operate("checkpoint truncate orders/billing a --after 0").require(t, exitOK)
	f.operate("partition resume orders/billing a").require(t, exitOK)
	r.printsNext("new two", "new three", "new four")
}

func TestConsume_PausesFileThatShrankWithoutOwner(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)
	dir := folderWith(t, map[string]string{"a": "one\ntwo\n"})

	// A member reads the file, checkpoints it and leaves.
	first := f.consumeFiles(dir)
	first.printsNext("one", "two")
	first.signal(syscall.SIGTERM)
	require.NoError(t, first.ended())

	// The next member finds the file empty.
	require.NoError(t, os.Truncate(filepath.Join(dir, "a"), 0))
	second := f.consumeFiles(dir)
	second.logged("partition paused, it needs an operator", 1)
	second.logged("balancer released", 1)

	// The file grows past the checkpoint. Even a forced resume would miss two lines, so the partition is paused again.
	appendTo(t, filepath.Join(dir, "a"), "new one\nnew two\nnew three\n")
	f.operate("partition resume orders/billing a --force").require(t, exitOK)
	second.logged("partition paused, it needs an operator", 2)
	second.logged("balancer released", 2)

	// The operator states that no line has survived.
	f.operate("checkpoint truncate orders/billing a --after -1").require(t, exitOK)
	f.operate("partition resume orders/billing a").require(t, exitOK)
	second.printsNext("new one", "new two", "new three")
}

func TestConsume_ResetSkipsOversizeLine(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)
	r := f.consumeFiles(folderWith(t, map[string]string{"a": "one\n" + strings.Repeat("x", 2<<20) + "\nthree\n"}))

	// The partition fails at the long line. Its restart does not repeat the line before it.
	r.printsNext("one")
	r.logged("--to sequence:1 --force", 1)
	r.logged("partition claimed", 2)

	// The operator follows the advice. If the partition restarts at that moment, the command asks to be run again.
	require.Eventually(t, func() bool {
		return f.operate("checkpoint reset orders/billing a --to sequence:1 --force").status == exitOK
	}, time.Minute, 100*time.Millisecond)
	r.printsNext("three")
}

func TestConsume_MemberGetsOnlyFilesThatItSees(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)

	// Each member sees a file that the other does not.
	first := f.consumeFiles(folderWith(t, map[string]string{"a": "of a\n"}))
	second := f.consumeFiles(folderWith(t, map[string]string{"b": "of b\n"}))
	first.printsNext("of a")
	second.printsNext("of b")

	// Neither has tried to open the other's file.
	for _, r := range []*runner{first, second} {
		require.NotContains(t, r.stderr.String(), "reading failed")
	}
}

func TestConsume_SaysThatFromHasNoEffect(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)
	dir := folderWith(t, map[string]string{"a": "one\n"})

	first := f.consumeFiles(dir, "--from", "earliest")
	first.printsNext("one")
	first.terminate()
	require.NotContains(t, first.stderr.String(), "--from")

	second := f.consumeFiles(dir, "--from", "earliest")
	second.logged("--from has no effect", 1)
	second.logged("tenure checkpoint reset", 1)
}

func TestConsume_BufferLimitsReadingAhead(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)

	// The file has 16 MiB, which the default buffer would hold.
	const lines, lineSize = 256, 64 << 10
	before := strings.Repeat("a", lineSize-1)
	after := strings.Repeat("b", lineSize-1)
	dir := folderWith(t, map[string]string{"a": strings.Repeat(before+"\n", lines)})

	// We take a quarter of it from the command's output.
	r := f.consumeFiles(dir, "--buffer", "1")
	r.printsNext(slices.Repeat([]string{before}, lines/4)...)

	// The third quarter is overwritten. The command cannot have read that yet, so it prints the new lines.
	file, err := os.OpenFile(filepath.Join(dir, "a"), os.O_WRONLY, 0)
	require.NoError(t, err)

	_, err = file.WriteAt([]byte(strings.Repeat(after+"\n", lines/4)), lines/2*lineSize)
	require.NoError(t, errors.Join(err, file.Close()))

	r.printsNext(slices.Repeat([]string{before}, lines/4)...)
	r.printsNext(slices.Repeat([]string{after}, lines/4)...)
}

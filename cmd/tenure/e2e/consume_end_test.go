package e2e

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

func TestConsumeToEnd_PrintsWhatFilesHaveGained(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes several seconds.
	t.Parallel()
	f := newFleet(t, 1)
	dir := folderWith(t, map[string]string{"a": "one\n", "empty": ""})

	prints := func(bodies ...string) {
		r := f.consumeFiles(dir, "--exit-at-end")
		r.printsNext(bodies...)
		require.Empty(t, r.remainingOutput())
		require.NoError(t, r.ended())
	}

	prints("one")
	prints()
	appendTo(t, filepath.Join(dir, "a"), "two\n")
	prints("two")

	// Another file with as many lines is not at its end.
	require.NoError(t, os.WriteFile(filepath.Join(dir, "a"), []byte("uno\ndos\n"), 0o600))
	f.consumeFiles(dir, "--exit-at-end").requireExit(exitFailure, "was replaced", "tenure checkpoint truncate")

	// The operator follows the advice.
	f.operate("checkpoint truncate orders/billing a --after -1").require(t, exitOK)
	f.operate("partition resume orders/billing a").require(t, exitOK)
	prints("uno", "dos")
}

func TestConsumeToEnd_FailsIfLastLineHasNoNewline(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)
	dir := folderWith(t, map[string]string{"a": "one\ntwo"})

	r := f.consumeFiles(dir, "--exit-at-end")
	r.printsNext("one")
	require.Empty(t, r.remainingOutput())
	r.requireExit(exitFailure, "has no newline, in: a", "append a newline")

	// The operator follows the advice, and gets only that line.
	appendTo(t, filepath.Join(dir, "a"), "\n")
	r = f.consumeFiles(dir, "--exit-at-end")
	r.printsNext("two")
	require.Empty(t, r.remainingOutput())
	require.NoError(t, r.ended())
}

func TestConsumeToEnd_FailsIfStoppedEarlier(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)
	dir := folderWith(t, map[string]string{"a": ""})
	require.NoError(t, f.consumeFiles(dir, "--exit-at-end").ended())

	f.operate("partition pause orders/billing a").require(t, exitOK)
	appendTo(t, filepath.Join(dir, "a"), "one\n")

	r := f.consumeFiles(dir, "--exit-at-end")
	r.logged("joined the group", 1)
	r.signal(syscall.SIGTERM)
	r.requireExit(exitBySignal+int(syscall.SIGINT), `partitions are behind: ["a"] ("a" is at sequence number -1 of 0)`,
		"Run the same command again")
}

func TestConsumeToEnd_ExplainsTooSmallCapacity(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // The warning takes half a minute.
	t.Parallel()
	f := newFleet(t, 1)
	dir := folderWith(t, map[string]string{"a": "one\n", "b": "two\n"})

	r := f.consumeFiles(dir, "--exit-at-end", "--capacity", "1")
	r.logged("waiting for partitions that have no owner", 1)
	r.signal(syscall.SIGTERM)
	r.requireExit(exitBySignal+int(syscall.SIGINT), "would wait for them again", "--capacity")
}

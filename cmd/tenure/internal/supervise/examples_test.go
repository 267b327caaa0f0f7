package supervise

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
)

// The example workers print each line of a file once, even if several workers handle the partition one after the other.
func TestExamples_WorkersPrintEachLineOnce(t *testing.T) {
	for file, interpreter := range map[string]string{
		"worker.sh": "sh", "worker.py": "python3", "worker.mjs": "node",
	} {
		t.Run(file, func(t *testing.T) {
			if interpreter != "sh" {
				testkit.SkipUnlessIntegration(t) // The worker needs another interpreter.
			}
			folder := t.TempDir()
			t.Setenv("EVENTS", folder)
			path, err := filepath.Abs(filepath.Join("..", "..", "..", "..", "docs", "workers", file))
			require.NoError(t, err)
			events, err := os.Create(filepath.Join(folder, "a"))
			require.NoError(t, err)
			defer events.Close() //nolint:errcheck // It was written without error.
			add := func(text string) {
				t.Helper()
				_, err := events.WriteString(text)
				require.NoError(t, err)
			}

			start := tenure.Earliest() // set by "tenure checkpoint reset --to earliest"
			var want []string
			add("first\n\nün ïcode \\ \"quoted\"\nfourth\n")
			for round := range 3 {
				p := newFakePartition("a")
				p.start = start
				w := startHandle(t, p, func(output *Output) Options {
					o := options(t, output, path)
					endless(&o)
					return o
				})
				add("in two pie")
				add(fmt.Sprintf("ces\nline of round %d\n", round))
				w.awaitLine(fmt.Sprintf("line of round %d", round))
				w.drain()
				require.ErrorIs(t, w.result(), ErrStopped)
				want = append(want, w.printed.lines()...)
				start = w.last()
			}
			text, err := os.ReadFile(events.Name())
			require.NoError(t, err)
			var printed strings.Builder
			for _, line := range want {
				printed.WriteString(strings.TrimPrefix(line, "a | "))
			}
			require.Equal(t, string(text), printed.String())
		})
	}
}

// The example of a job is stopped midway, and its next worker does the rest.
func TestExamples_JobResumes(t *testing.T) {
	folder := t.TempDir()
	t.Setenv("EVENTS", folder)
	var text strings.Builder
	for i := range 200 {
		fmt.Fprintln(&text, "line", i)
	}
	require.NoError(t, os.WriteFile(filepath.Join(folder, "a"), []byte(text.String()), 0o600))
	script := "exec " + filepath.Join("..", "..", "..", "..", "docs", "workers", "job.sh")

	first := runScript(t, newFakePartition("a"), script, interruptible)
	first.awaitLine("line 0")
	first.drain()
	if err := first.result(); err != nil { // Otherwise the worker was faster than this test.
		require.ErrorIs(t, err, ErrStopped)
	}
	p := newFakePartition("a")
	p.start = first.last()
	second := runScript(t, p, script, interruptible)
	require.NoError(t, second.result())
	printed := func() string {
		return strings.ReplaceAll(strings.Join(slices.Concat(first.printed.lines(), second.printed.lines()), ""), "a | ", "")
	}
	require.Eventually(t, func() bool { return len(printed()) >= text.Len() }, testTimeout, 10*time.Millisecond)
	require.Equal(t, text.String(), printed())
}

// last returns the stored checkpoint.
func (p *fakePartition) last() tenure.Position {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.stored
}

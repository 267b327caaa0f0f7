//go:build integration

package eventhubs_test

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
)

// Two processes of the example program share a hub, and one continues where the other was stopped.
func TestExampleProgram_SharesHubAndResumes(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 4, AppendRate: 200})
	program := filepath.Join(t.TempDir(), "example")
	compile := testkit.CommandContext(t.Context(), "go", "build", "-o", program,
		"github.com/tenure-go/tenure/examples/printing")
	out, err := compile.CombinedOutput()
	require.NoError(t, err, "%s", out)

	first := s.runExample(program, "first")
	s.awaitShares(map[string]int{"first": 4})
	second := s.runExample(program, "second")
	s.awaitShares(map[string]int{"first": 2, "second": 2})
	first.stop()
	s.awaitShares(map[string]int{"second": 4})
	s.awaitAll()
	second.stop()

	s.mu.Lock()
	defer s.mu.Unlock()
	for partition, handled := range s.handled {
		// The processes have a pipe each, so the test may read a successor's lines before the last ones of its predecessor.
		last := map[string]int64{"first": -1, "second": -1}
		for _, h := range handled {
			require.Greater(t, h.sequence, last[h.by], "partition %s", partition)
			last[h.by] = h.sequence
		}
		slices.SortFunc(handled, func(a, b handledEvent) int { return cmp.Compare(a.sequence, b.sequence) })
		for i, h := range handled {
			require.Equal(t, int64(i), h.sequence, "partition %s", partition)
		}
	}
}

// printingProcess is a running program that prints events.
type printingProcess struct {
	stop func() // sends SIGTERM, and requires a clean exit
	kill func()
}

// runExample starts the program, and records its output as events handled by name.
func (s *hubTest) runExample(program, name string) printingProcess {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 2*awaitTimeout)
	s.t.Cleanup(cancel)
	cmd := testkit.CommandContext(ctx, program)
	cmd.Env = append(os.Environ(),
		"EVENTHUB_CONNECTION_STRING="+s.hub.HubConnectionString(), "TENURE_ENDPOINTS="+strings.Join(s.etcd, ","))
	stderr := &strings.Builder{}
	cmd.Stderr = stderr
	stdout, err := cmd.StdoutPipe()
	require.NoError(s.t, err)
	require.NoError(s.t, cmd.Start())
	var reading sync.WaitGroup
	reading.Go(func() {
		lines := bufio.NewScanner(stdout)
		for lines.Scan() {
			var partition, body string
			var sequence int64
			if _, err := fmt.Sscan(lines.Text(), &partition, &sequence, &body); err != nil {
				s.t.Errorf("%s printed %q: %v", name, lines.Text(), err)
				continue
			}
			s.recordHandled(partition, handledEvent{name, sequence}, false)
		}
	})

	var ended sync.Once
	end := func(signal syscall.Signal) {
		ended.Do(func() {
			// This fails if the process has already exited.
			_ = cmd.Process.Signal(signal)
			reading.Wait()
			if err := cmd.Wait(); err != nil && signal != syscall.SIGKILL {
				s.t.Errorf("%s ended with %v: %s", name, err, stderr)
			}
		})
	}
	s.t.Cleanup(func() { end(syscall.SIGTERM) })

	return printingProcess{stop: func() { end(syscall.SIGTERM) }, kill: func() { end(syscall.SIGKILL) }}
}

var (
	buildArchive = sync.OnceValues(func() (string, error) { return build.Command("examples/archive") })
	buildShipper = sync.OnceValues(func() (string, error) { return build.Command("examples/shipper") })
)

// startExample starts a program in a directory, with the test's hub and etcd, and logs its standard error.
func (s *hubTest) startExample(program, directory string, env ...string) *child.Process {
	s.t.Helper()
	cmd := testkit.Command(program)
	cmd.Dir = directory
	cmd.Env = slices.Concat(os.Environ(), env, []string{
		"EVENTHUB_CONNECTION_STRING=" + s.hub.HubConnectionString(), "TENURE_ENDPOINTS=" + strings.Join(s.etcd, ","),
	})
	stderr, err := cmd.StderrPipe()
	require.NoError(s.t, err)

	logged := child.Stream{From: stderr, Line: func(line []byte) { s.t.Logf("%s", line) }}
	process, err := child.Start(filepath.Base(program), cmd, logged)
	require.NoError(s.t, err)
	s.t.Cleanup(process.Kill)
	return process
}

// The diff that docs/migration.md links to turns a program that compiles into the example program.
func TestExampleProgram_MatchesMigrationDiff(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	read := func(path string) string {
		t.Helper()
		text, err := os.ReadFile(filepath.Join("..", "..", filepath.FromSlash(path)))
		require.NoError(t, err)
		return string(text)
	}
	var before, after strings.Builder
	for line := range strings.Lines(read("examples/printing/from-processor.diff")) {
		mark, text := line[:1], line[1:]
		if mark != "+" {
			before.WriteString(text)
		}
		if mark != "-" {
			after.WriteString(text)
		}
	}
	require.Equal(t, read("examples/printing/main.go"), after.String())
	program := filepath.Join(t.TempDir(), "main.go")
	require.NoError(t, os.WriteFile(program, []byte(before.String()), 0o600))
	out, err := testkit.CommandContext(t.Context(), "go", "vet", program).CombinedOutput()
	require.NoError(t, err, "%s", out)
}

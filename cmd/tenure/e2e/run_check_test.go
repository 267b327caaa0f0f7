package e2e

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/integration/testkit"
)

// checkScript returns a value for --check that runs a shell script.
func checkScript(t *testing.T, script string) string {
	t.Helper()

	path := filepath.Join(t.TempDir(), "check")
	require.NoError(t, os.WriteFile(path, []byte(script), 0o600))

	return "sh " + path
}

// No endpoints are given, so any other result would be an error about those.
func TestRunCheck_IsValidatedBeforeConnecting(t *testing.T) {
	t.Parallel()

	run := func(check string) result {
		return command(t, nil, "run", "--group", "orders/billing", "--partitions", "1", "--check", check, "--", "true")
	}

	run(" ").require(t, exitUsage, "--check must name a program")
	run("pg_isready -h $DB").require(t, exitUsage, "--check", "contains '$'", "script")
	run("no-such-check -h db").require(t, int(problem.NotFound), "--check: program no-such-check not found")
}

func TestRunCheck_FailingProcessGetsNoParts(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()
	f := newFleet(t, 2)

	// A healthy process is busy with one part of a job, and has no capacity for the other.
	job := []string{"--on-exit", "finish", "--capacity", "1", "--", "sh", "-c", "echo started; exec sleep 600"}
	healthy := f.run(append([]string{"--owner-id", "a", "--check", "true"}, job...)...)
	healthy.logged("worker started", 1)

	// Another one joins, whose check fails.
	check := checkScript(t, `echo "$1:5432 - no response"; exit 2`) + " db"
	f.run(append([]string{"--owner-id", "b", "--check", check}, job...)...)

	var list string
	require.Eventually(t, func() bool {
		list = f.operate("member list orders/billing").stdout
		return strings.Contains(list, "check failing")
	}, 2*time.Minute, time.Second)

	// Half a minute later it still has no part, and the operator sees why.
	require.Regexp(t, `(?m)^b +0 .* check failing +sh: exit status 2: db:5432 - no response$`, list)
	require.Contains(t, f.operate("doctor").stdout, "member b keeps failing its check: sh: exit status 2")
}

func TestRunCheck_DiesWithCommand(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out real timeouts.
	t.Parallel()

	// A stopped command cannot kill the check itself, so the time limit is up to the guard.
	for _, signal := range []syscall.Signal{syscall.SIGTERM, syscall.SIGKILL, syscall.SIGSTOP} {
		t.Run(signal.String(), func(t *testing.T) {
			t.Parallel()
			f := newFleet(t, 1)

			// The check's child ignores SIGTERM, and keeps a FIFO open for as long as it lives.
			fifo := filepath.Join(t.TempDir(), "fifo")
			require.NoError(t, syscall.Mkfifo(fifo, 0o600))
			r := f.run("--check", checkScript(t, `trap '' TERM; sleep 600 >"$1" & wait`)+" "+fifo, "--", "sleep", "600")

			child, err := os.Open(fifo)
			require.NoError(t, err)
			defer child.Close() //nolint:errcheck // It was only read.

			r.signal(signal)
			_, err = io.ReadAll(child)
			require.NoError(t, err)
		})
	}
}

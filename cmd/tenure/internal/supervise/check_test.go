package supervise

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// scriptCheck returns the Check of a supervisor whose check is a shell script.
func scriptCheck(t *testing.T, script string, environment ...string) func(context.Context) error {
	t.Helper()

	o := options(t, nil, "/bin/false")
	o.CheckPath = "/bin/sh"
	o.CheckArgs = []string{"sh", "-c", script}
	o.Environment = append(o.Environment, environment...)

	supervisor := New(o)
	t.Cleanup(supervisor.Close)

	return supervisor.Check
}

func timeLimit(t *testing.T, limit time.Duration) context.Context {
	t.Helper()

	ctx, cancel := context.WithTimeout(t.Context(), limit)
	t.Cleanup(cancel)

	return ctx
}

func TestCheck_GetsNoVariablesOfOuterWorker(t *testing.T) {
	t.Parallel()

	check := scriptCheck(t, `[ "$DATABASE" = shop ] && [ -z "$TENURE_WORKER_PARTITION" ]`,
		"DATABASE=shop", "TENURE_WORKER_PARTITION=7")
	require.NoError(t, check(timeLimit(t, testTimeout)))
}

func TestCheck_ReportsStatusAndRedactedOutput(t *testing.T) {
	t.Parallel()

	// Programs such as pg_isready explain a failure on standard output.
	check := scriptCheck(t, `echo "trying $DB_PASSWORD" >&2; echo "db:5432 - no response"; exit 2`,
		"DB_PASSWORD=open-sesame")
	err := check(timeLimit(t, testTimeout))

	require.ErrorContains(t, err, "sh: exit status 2: db:5432 - no response\ntrying ")
	require.NotContains(t, err.Error(), "open-sesame")
}

func TestCheck_EndsAtTimeLimit(t *testing.T) {
	t.Parallel()

	check := scriptCheck(t, `trap '' TERM; sleep 600`)
	require.EqualError(t, check(timeLimit(t, time.Second)), "sh: killed at its time limit")
}

func TestCheck_KillsChildrenWhenCanceled(t *testing.T) {
	t.Parallel()

	// The check's child ignores SIGTERM, and keeps a FIFO open for as long as it lives.
	fifo := filepath.Join(t.TempDir(), "fifo")
	require.NoError(t, syscall.Mkfifo(fifo, 0o600))
	check := scriptCheck(t, `trap '' TERM; sleep 600 >"$FIFO" & wait`, "FIFO="+fifo)

	ctx, cancel := context.WithCancel(timeLimit(t, time.Hour))
	defer cancel()

	result := make(chan error, 1)
	go func() { result <- check(ctx) }()

	child, err := os.Open(fifo)
	require.NoError(t, err)
	defer child.Close() //nolint:errcheck // It was only read.

	// The member stops long before the time limit.
	cancel()
	_, err = io.ReadAll(child)
	require.NoError(t, err)
	require.ErrorContains(t, <-result, "signal 9")
}

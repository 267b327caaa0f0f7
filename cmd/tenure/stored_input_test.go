package main

import (
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// These tests plant harmless records, and check the rules of SECURITY.md for what leaves Tenure.

func TestRunJob_RefusesPlantedPartOutsideItsFolder(t *testing.T) {
	t.Parallel()

	// Another host has added part 2 a moment ago. Another client of the prefix has added a path.
	f := newFleet(t, 0)
	_, err := etcdtest.NewClient(t, []string{f.endpoints}).Put(t.Context(),
		"/tenure/v1/local/orders/billing/control/partitions", `{"partitions":["../private","2"]}`)
	require.NoError(t, err)

	job := f.start("run", "--group", "orders/billing", "--partition-ids", "0,1", "--on-exit", "finish", "--output", "raw",
		"--", "sh", "-c", `echo "$TENURE_WORKER_PARTITION"`)

	require.ElementsMatch(t, []string{"0", "1", "2"}, strings.Fields(job.remainingOutput()))
	require.Error(t, job.ended())
	require.Contains(t, job.stderr.String(), "1 of 4 parts have failed: ../private")
	require.Contains(t, job.stderr.String(), "not in this process's --partition-ids")
}

func TestCompletion_OffersNoShellSyntax(t *testing.T) {
	t.Parallel()

	offered := []string{"7", "2026-05-01T12:00:00Z", "münchen", "orders.csv@eu"}
	omitted := []string{"a;b", "a b", "$HOME", "a'b", "a*", "(a)", "~", "=a", "--force", "a\ab"}

	s := see(t)
	for _, id := range append(omitted, offered...) {
		s.put("/tenure/v1/local/clicks/billing/checkpoint/"+url.PathEscape(id), `{"sequence_number":1}`)
	}

	completed := completeInTime(t, []string{"partition", "--endpoints", s.endpoints, "show", "clicks/billing", ""})
	lines := strings.Split(strings.TrimSpace(completed.stdout), "\n")
	require.ElementsMatch(t, offered, lines[:len(lines)-1])
}

// An export has offsets and the errors of handlers, which may be confidential.
func TestCheckpointExport_KeepsFilePrivate(t *testing.T) {
	t.Parallel()

	file := filepath.Join(t.TempDir(), "billing.jsonl")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	see(t).command("checkpoint", "export", "orders/billing", file).require(t, exitOK)

	info, err := os.Stat(file)
	require.NoError(t, err)
	require.NotZero(t, info.Size())
	require.Equal(t, os.FileMode(0o600), info.Mode().Perm())
}

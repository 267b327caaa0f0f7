package main

import (
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/groups"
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

// No present member lists partition 3, which is reserved, or 4, which is paused. Only the group's list shows that they
// have not been removed.
func TestCheckpointDelete_RemovedNeedsWholeList(t *testing.T) {
	t.Parallel()

	s := see(t)
	s.put(billingKeys+"member/pod-2", `{"owner_id":"pod-2","lacks":["3","4"]}`)
	s.put(billingKeys+"member/pod-10", `{"owner_id":"pod-10","lacks":["3","4"]}`)
	s.put(billingKeys+"checkpoint/3", `{"sequence_number":7}`)
	s.put(billingKeys+"checkpoint/4", `{"sequence_number":7}`)
	s.put(billingKeys+"control/partitions/0", `{"partitions":["0","1","2"]}`)

	digest := groups.DigestPartitions([]string{"0", "1", "2", "3", "4"})
	for damage, head := range map[string]string{
		"a page is missing":     `{"partitions":[],"pages":2}`,
		"a page is too short":   `{"partitions":[],"pages":1,"digest":"` + digest + `"}`,
		"the list is partial":   `{"partitions":[],"pages":1,"partial":true}`,
		"the count is negative": `{"partitions":[],"pages":-1}`,
	} {
		s.put(billingKeys+"control/partitions", head)
		require.NotContains(t, s.command("doctor").stdout, "--removed", damage)

		s.operate("checkpoint delete orders/billing --removed").require(t, exitFailure, "corrupt or incomplete")
		require.NotEmpty(t, s.stored(billingKeys+"checkpoint/3"), damage)
		require.NotEmpty(t, s.stored(billingKeys+"checkpoint/4"), damage)
	}
}

func TestCheckpointDelete_RemovedNeedsWholeRecordOfAbandoned(t *testing.T) {
	t.Parallel()

	// acme has lost its last member, and another page of that record is damaged.
	s := see(t)
	s.put(billingKeys+"checkpoint/acme", `{"sequence_number":7}`)
	s.put(billingKeys+"control/abandoned/0", `{"partitions":["acme"]}`)
	s.put(billingKeys+"control/abandoned/1", `{`)
	s.put(billingKeys+"control/abandoned", `{"partitions":[],"pages":2,"counted":2}`)

	s.operate("partition remove orders/billing --abandoned").require(t, exitFailure, "corrupt or incomplete")
	s.operate("checkpoint delete orders/billing --removed").require(t, exitFailure, "corrupt or incomplete")
	require.NotEmpty(t, s.stored(billingKeys+"checkpoint/acme"))
}

func TestDoctor_ShortensAndEscapesAbandonedIDs(t *testing.T) {
	t.Parallel()

	s := see(t)
	s.put(billingKeys+"control/abandoned",
		`{"partitions":["a\u001b[2Jb","`+strings.Repeat("x", 200_000)+`"],"counted":2}`)

	shown := s.command("doctor").stdout
	require.Contains(t, shown, "last member")
	require.NotContains(t, shown, "\x1b")
	require.Less(t, len(shown), 20_000)
}

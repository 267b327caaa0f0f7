package e2e

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// withTwoGroups returns an etcd that has only two stopped groups, and the name of their export.
func withTwoGroups(t *testing.T) (s *seen, file string) {
	t.Helper()

	s = see(t)
	loseAll(t, s)
	s.put("/tenure/v1/local/orders/billing/checkpoint/0", `{"sequence_number":41}`)
	s.put("/tenure/v1/ns.servicebus.windows.net/clicks/$default/checkpoint/0", `{"sequence_number":7}`)

	file = filepath.Join(t.TempDir(), "backup.jsonl")
	s.command("checkpoint", "export", "--all-groups", file).require(t, exitOK, "2 checkpoints written to")

	return s, file
}

func loseAll(t *testing.T, s *seen) {
	t.Helper()

	_, err := s.client.Delete(t.Context(), "\x00", clientv3.WithFromKey())
	require.NoError(t, err)
}

func requireSequence(t *testing.T, s *seen, group, number string) {
	t.Helper()
	require.Contains(t, s.command("checkpoint", "export", group).stdout, `"sequence_number":`+number+",")
}

func TestAllGroups_ExportHasEachGroup(t *testing.T) {
	t.Parallel()

	s := see(t)
	each := s.command("checkpoint", "export", "orders/billing").stdout +
		s.command("checkpoint", "export", "orders/$default").stdout
	require.Equal(t, each, s.command("checkpoint", "export", "--all-groups").stdout)

	s.command("checkpoint", "export", "--all-groups", "orders/billing", "-").
		require(t, exitUsage, "--all-groups takes [FILE]")
}

func TestAllGroups_ExportIsWholeOrFails(t *testing.T) {
	t.Parallel()

	s, file := withTwoGroups(t)
	backup, err := os.ReadFile(file)
	require.NoError(t, err)

	s.put("/tenure/v1/local/orders/billing/checkpoint/3", "{")
	s.command("checkpoint", "export", "--all-groups", file).require(t, exitFailure, "cannot be read", "checkpoint/3")

	loseAll(t, s)
	s.command("checkpoint", "export", "--all-groups", file).require(t, exitUsage, "there are no groups")

	kept, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, backup, kept)
}

func TestAllGroups_ImportRestoresWhatIsLost(t *testing.T) {
	t.Parallel()

	// etcd loses both groups, and one of them puts a later checkpoint back.
	s, file := withTwoGroups(t)
	loseAll(t, s)
	s.put("/tenure/v1/local/orders/billing/checkpoint/0", `{"sequence_number":50,"offset":"a"}`)

	s.command("checkpoint", "import", "--all-groups", file, "--lost").require(t, exitOK)
	requireSequence(t, s, "orders/billing", "50")
	requireSequence(t, s, "clicks/$default", "7")
}

func TestAllGroups_ImportContinuesAfterRefusal(t *testing.T) {
	t.Parallel()

	// The first group's line is handwritten, and would drop an offset.
	s, file := withTwoGroups(t)
	loseAll(t, s)
	s.put("/tenure/v1/local/orders/billing/checkpoint/0", `{"sequence_number":50,"offset":"a"}`)

	s.command("checkpoint", "import", "--all-groups", file).
		require(t, exitFailure, "would lose their offsets", "failed for 1 of 2 groups: local/orders/billing")
	requireSequence(t, s, "orders/billing", "50")
	requireSequence(t, s, "clicks/$default", "7")
}

func TestAllGroups_OneGroupCanBeImported(t *testing.T) {
	t.Parallel()

	s, file := withTwoGroups(t)
	loseAll(t, s)

	s.command("checkpoint", "import", "orders/other", file).require(t, exitUsage, "has no checkpoints of orders/other")
	s.command("checkpoint", "import", "orders/other", file, "--any-group").require(t, exitUsage, "a file with one group")

	s.command("checkpoint", "import", "clicks/$Default", file).require(t, exitOK)
	requireSequence(t, s, "clicks/$default", "7")
	require.NotContains(t, s.command("group", "list").stdout, "billing")
}

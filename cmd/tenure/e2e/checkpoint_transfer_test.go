package e2e

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit"
)

// An import restores an export, even in an empty etcd. An invalid file changes nothing.
func TestCheckpointImport_RestoresExport(t *testing.T) {
	t.Parallel()
	from, to := see(t), see(t)
	file := filepath.Join(t.TempDir(), "billing.jsonl")
	from.command("checkpoint", "export", "orders/billing", file).require(t, exitOK, "3 checkpoints written to")
	exported, err := os.ReadFile(file)
	require.NoError(t, err)
	testkit.RequireGolden(t, "export.jsonl", times.ReplaceAllString(string(exported), `"TIME"`))
	require.Equal(t, string(exported), from.command("checkpoint", "export", "orders/billing").stdout)

	from.command("checkpoint", "import", "orders/billing", file).require(t, exitFailure, "partition is owned")
	from.put("/tenure/v1/local/orders/billing/checkpoint/3", "{")
	from.command("checkpoint", "export", "orders/billing").require(t, exitFailure, "cannot be read", "checkpoint/3")

	_, err = to.client.Delete(t.Context(), "\x00", clientv3.WithFromKey())
	require.NoError(t, err)
	r := to.command("checkpoint", "import", "orders/billing", file, "1")
	r.require(t, exitOK)
	require.Contains(t, r.stderr, "1 checkpoint set, 0 deleted, 0 unchanged\n")
	to.command("checkpoint", "import", "orders/billing", file, "1", "7").require(t, exitUsage, `no partition "7" in `+file)
	r = to.command("checkpoint", "import", "orders/billing", file)
	r.require(t, exitOK)
	require.Contains(t, r.stderr, "3 checkpoints set, 0 deleted, 5 unchanged\n", "part 5 is finished without one")
	position := regexp.MustCompile(`"partition":"\d+"(,"(sequence_number|offset)":[^,}]+)+`)
	require.Equal(t, position.FindAllString(string(exported), -1),
		position.FindAllString(to.command("checkpoint", "export", "orders/billing").stdout, -1))
	r = to.command("checkpoint", "import", "orders/billing", file)
	r.require(t, exitOK)
	require.Contains(t, r.stderr, "0 checkpoints set, 0 deleted, 8 unchanged\n")

	before, err := to.client.Get(t.Context(), "x")
	require.NoError(t, err)
	to.command("checkpoint", "import", "orders/other", file).require(t, exitUsage,
		"has the checkpoints of local/orders/billing, not of local/orders/other", "--any-group")
	require.NoError(t, os.WriteFile(file, append(exported, "{\n"...), 0o600))
	to.command("checkpoint", "import", "orders/billing", file).
		require(t, exitUsage, "line 9: not a checkpoint", "nothing was changed")
	after, err := to.client.Get(t.Context(), "x")
	require.NoError(t, err)
	require.Equal(t, before.Header.Revision, after.Header.Revision)
}

// A source may not list such an ID, but an earlier version or a program with its own assignment may have stored it.
func TestCheckpoint_UnderLongIDStaysReachable(t *testing.T) {
	t.Parallel()

	s := see(t)
	id := strings.Repeat("x", 200<<10)
	s.put("/tenure/v1/local/orders/long/checkpoint/"+id, `{"sequence_number":"4711"}`)
	require.Contains(t, s.command("partition", "list", "orders/long").stdout, "4711")

	file := filepath.Join(t.TempDir(), "long.jsonl")
	s.command("checkpoint", "export", "orders/long", file).require(t, exitOK, "1 checkpoint written to")
	s.command("checkpoint", "import", "orders/copy", file, "--any-group").require(t, exitOK, "1 checkpoint set")
	require.Contains(t, s.command("checkpoint", "export", "orders/copy").stdout, id)

	s.command("checkpoint", "delete", "orders/long", id).require(t, exitOK, "1 deleted")
}

// A database restore is still detected after an import, except into another group, which has its own database record.
func TestCheckpointImport_KeepsLedgerSummary(t *testing.T) {
	t.Parallel()
	const mark = `"ledger":"record=shop applied=0,42,0"`
	from, to := see(t), see(t)
	file := filepath.Join(t.TempDir(), "all.jsonl")
	from.put("/tenure/v1/local/shop/orders/checkpoint/0", `{"sequence_number":41,`+mark+`}`)
	from.command("checkpoint", "export", "shop/orders", file).require(t, exitOK)
	to.command("checkpoint", "import", "shop/orders", file).require(t, exitOK)
	require.Contains(t, to.command("checkpoint", "import", "shop/orders", file).stderr, "1 unchanged")
	require.Contains(t, to.command("checkpoint", "export", "shop/orders").stdout, mark)

	to.command("checkpoint", "import", "shop/other", file, "--any-group", "--ignore-ledger").require(t, exitOK)
	other := to.command("checkpoint", "export", "shop/other").stdout
	require.Contains(t, other, `"sequence_number":41`)
	require.NotContains(t, other, "ledger")
}

// An event hub's group is imported into an empty etcd under its short name, as docs/etcd/maintenance.md describes.
// Its consumers use the full name, which comes from the file.
func TestCheckpointImport_ResolvesShortGroupName(t *testing.T) {
	t.Parallel()
	from, to := see(t), see(t)
	_, err := to.client.Delete(t.Context(), "\x00", clientv3.WithFromKey())
	require.NoError(t, err)
	const key = "/tenure/v1/ns.servicebus.windows.net/orders/$default/checkpoint/0"
	file := filepath.Join(t.TempDir(), "all.jsonl")
	require.NoError(t, os.WriteFile(file+".part", []byte("another program's"), 0o600))
	from.put(key, `{"sequence_number":41}`)
	from.command("checkpoint", "export", "orders/$Default", file).require(t, exitOK, "1 checkpoint written")
	from.put(key, `{"sequence_number":42}`)
	from.command("checkpoint", "export", "orders/$Default", file).
		require(t, exitOK, "the earlier "+file+" is now "+file+".1")
	require.FileExists(t, file+".part")
	former, err := os.ReadFile(file + ".1")
	require.NoError(t, err)
	require.Contains(t, string(former), `"sequence_number":41`)
	from.command("checkpoint", "export", "orders/$Default", t.TempDir()).require(t, exitUsage, "not a regular file")

	to.command("checkpoint", "import", "orders/$Default", file).
		require(t, exitOK, "using group ns.servicebus.windows.net/orders/$default of "+file)
	moved, err := to.client.Get(t.Context(), key)
	require.NoError(t, err)
	require.Len(t, moved.Kvs, 1)
	require.Contains(t, string(moved.Kvs[0].Value), `"sequence_number":42`)

	// Under another name, the command finds the existing group, or warns that there is none.
	to.put("/tenure/v1/ns.servicebus.windows.net/orders/copy/control/partitions", `{"partitions":["0"]}`)
	to.command("checkpoint", "import", "orders/copy", file, "--any-group").
		require(t, exitOK, "using group ns.servicebus.windows.net/orders/copy for orders/copy")
	to.command("checkpoint", "import", "orders/new", file, "--any-group").require(t, exitOK, "the group is new")
	local, err := to.client.Get(t.Context(), "/tenure/v1/local/orders/new/checkpoint/", clientv3.WithPrefix())
	require.NoError(t, err)
	require.Len(t, local.Kvs, 1)
}

// An export to a container stops before it connects to anything, unless the operator has stated the client's spelling.
func TestExport_RequiresSpellingOfNames(t *testing.T) {
	t.Parallel()
	const container = "https://account.invalid/checkpoints"
	export := func(args ...string) result {
		return command(t, nil, append([]string{"checkpoint", "export"}, args...)...)
	}

	// No spelling suits every client.
	export("ns.example/orders/$Default", container).require(t, exitUsage, "needs lowercase or exact", "Go and Rust")
	export("ns.example/orders/$Default", container, "--names", "go").require(t, exitUsage, `--names is "go"`)

	// A name that was copied from "tenure group list" has lost its capitals, and a short one lacks the namespace.
	export("ns.example/orders/$default", container, "--names", "exact").
		require(t, exitUsage, `GROUP is "ns.example/orders/$default"`, "--names lowercase")
	export("orders/$Default", container, "--names", "exact").require(t, exitUsage, "namespace/hub/group")

	// A file has no blob names.
	export("ns.example/orders/$Default", "--names", "exact").require(t, exitUsage, "only for containers")
}

func TestCheckpointImport_RefusesToDropLedgerSummary(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put("/tenure/v1/local/orders/once/checkpoint/0", `{"sequence_number":7,"ledger":"record=a"}`)
	s.put("/tenure/v1/local/orders/plain/checkpoint/0", `{"sequence_number":9}`)

	once, plain := filepath.Join(t.TempDir(), "once"), filepath.Join(t.TempDir(), "plain")
	s.operate("checkpoint export orders/once "+once).require(t, 0)
	s.operate("checkpoint export orders/plain "+plain).require(t, 0)

	// The summary is in the file, or in the checkpoint that would be replaced.
	for _, args := range []string{"orders/plain " + once, "orders/once " + plain} {
		s.operate("checkpoint import --any-group --force "+args).require(t, exitUsage, "rename-group.md", "--ignore-ledger")
		s.operate("checkpoint import --any-group --ignore-ledger "+args).require(t, 0)
	}

	// The group's own export needs no flag.
	s.operate("checkpoint import orders/once "+once).require(t, 0)
}

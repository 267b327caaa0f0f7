//go:build unix

package e2e

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/tokenhosts"
)

// Any client of etcd can create a group whose namespace is its own host. No command takes the operator's Azure identity
// there, even if it has the group's full name, as advice and lists do.
func TestIdentity_IsNotSentToHostFromEtcd(t *testing.T) {
	t.Parallel()

	s := see(t)
	s.put("/planted/stranger.invalid/orders/billing/checkpoint/0", `{"sequence_number":1}`)
	flags := []string{"--source", "eventhubs", "--prefix", "/planted", "--endpoints", s.endpoints}

	file := filepath.Join(t.TempDir(), "checkpoints.jsonl")
	export := `{"group":"stranger.invalid/orders/billing","partition":"0","sequence_number":5}`
	require.NoError(t, os.WriteFile(file, []byte(export), 0o600))

	const refusal = "must not receive an Azure identity token"
	const otherWay = "set EVENTHUB_CONNECTION_STRING"
	for _, args := range [][]string{
		{"partition", "list", "orders/billing"},
		{"checkpoint", "reset", "orders/billing", "0", "--to", "latest"},
		{"checkpoint", "import", "orders/billing", file},
		{"partition", "list", "stranger.invalid/orders/billing"},
		{"checkpoint", "reset", "stranger.invalid/orders/billing", "0", "--to", "latest"},
		{"consume", "--group", "stranger.invalid/orders/billing"},
		{"peek", "--group", "stranger.invalid/orders/billing"},
	} {
		refused := command(t, nil, append(args, flags...)...)
		refused.require(t, exitUsage, "stranger.invalid", refusal, otherWay, "a proxy that you run", tokenhosts.Variable)
		require.NotContains(t, refused.stderr, tokenhosts.Variable+"=")
	}

	// Without an argument, top takes the whole name from etcd.
	for _, args := range [][]string{{"top", "orders/billing"}, {"top"}} {
		x := onTerminal(t, append(args, flags...)...)
		require.ErrorContains(t, <-x.ended, "exit status 2")
		x.shows(tokenhosts.Variable)
	}
}

func TestIdentity_IsNotSentToUnlistedStorageHost(t *testing.T) {
	t.Parallel()

	see(t).command("checkpoint", "import", "orders/billing", "https://stranger.invalid/checkpoints").
		require(t, exitUsage, "stranger.invalid", "must not receive an Azure identity token", tokenhosts.Variable)
}

func TestIdentity_MayBeSentToListedHost(t *testing.T) {
	t.Parallel()

	s := see(t)
	s.put("/tenure/v1/127.0.0.1/clicks/billing/checkpoint/0", `{"sequence_number":1}`)
	env := map[string]string{tokenhosts.Variable: "hubs.invalid,127.0.0.1"}

	for _, args := range [][]string{
		{"partition", "list", "clicks/billing"},
		{"peek", "--group", "127.0.0.1/clicks/billing"},
	} {
		listed := command(t, env, append(args, "--source", "eventhubs", "--endpoints", s.endpoints)...)
		require.Contains(t, listed.stderr, "nothing listens at 127.0.0.1:5671")
	}
}

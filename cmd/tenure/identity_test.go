//go:build unix

package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// Any client of etcd can create a group whose namespace is its own host. No command that finds such a group by itself
// takes the operator's Azure identity there.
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
	} {
		command(t, nil, append(args, flags...)...).require(t, exitUsage, "stranger.invalid", refusal, otherWay)
	}

	// Without an argument, top takes the whole name from etcd.
	for _, args := range [][]string{{"top", "orders/billing"}, {"top"}} {
		x := onTerminal(t, append(args, flags...)...)
		require.ErrorContains(t, <-x.ended, "exit status 2")
		x.shows("If you trust that host")
	}
}

// If advice completed the name, pasting it would count as naming the host.
func TestIdentity_AdviceNamesNoHostFromEtcd(t *testing.T) {
	t.Parallel()

	s := see(t)
	s.put("/tenure/v1/stranger.invalid/clicks/billing/checkpoint/0", `{"offset":"5"}`)

	s.command("event", "skip", "clicks/billing", "0", "7").
		require(t, exitUsage, "tenure checkpoint reset clicks/billing 0 ", "--source eventhubs")
}

func TestIdentity_MayBeSentToNamedHost(t *testing.T) {
	t.Parallel()

	s := see(t)
	s.put("/tenure/v1/hubs.invalid/clicks/billing/checkpoint/0", `{"sequence_number":1}`)

	const group = "Hubs.invalid/clicks/billing"
	for _, args := range [][]string{{"partition", "list", group}, {"consume", "--group", group}} {
		x := onTerminal(t, append(args, "--source", "eventhubs", "--endpoints", s.endpoints, "--log-level", "info")...)
		x.shows("connecting to Event Hubs")
	}

	// This command reads nothing from etcd, and logs no connection.
	onTerminal(t, "peek", "--group", "127.0.0.1/clicks/billing").shows("nothing listens at 127.0.0.1:5671")
}

package e2e

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// A group can be deleted when it has no members. --dry-run shows what would be deleted.
func TestGroupDelete_RequiresNoMembers(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.command("group", "delete", "orders/billing", "--dry-run").
		require(t, exitFailure, "local/orders/billing is in use by 3ad0f4f2-the-sdks pod-2 pod-3 pod-10", "Stop them first")
	_, err := s.client.Revoke(t.Context(), s.lease)
	require.NoError(t, err)
	const contents = ": 3 checkpoints, 8 listed partitions, 0 skipped events\n"
	r := s.command("group", "delete", "orders/billing", "--dry-run")
	r.require(t, exitOK)
	require.Equal(t, "local/orders/billing would be deleted"+contents, r.stdout)
	r = s.command("group", "delete", "orders/billing")
	r.require(t, exitOK)
	require.Contains(t, r.stderr, "local/orders/billing was deleted"+contents)
	s.command("group", "delete", "orders/billing").require(t, exitUsage, `there is no group "local/orders/billing"`)

	s.put("/tenure/v1/ns.servicebus.windows.net/orders/billing/checkpoint/0", `{"sequence_number":1}`)
	s.command("group", "delete", "orders/billing").
		require(t, exitUsage, "the group's full name", "tenure group delete ns.servicebus.windows.net/orders/billing")
	const foreign = "/tenure/v1/ns.servicebus.windows.net/orders/billing/settings"
	s.put(foreign, "another program's")
	r = s.command("group", "delete", "ns.servicebus.windows.net/orders/billing")
	r.require(t, exitOK)
	require.Contains(t, r.stderr, `except for 1 key that is not a valid record: "`+foreign+`"`)
}

// A program behind the gateway has claimed partitions, and stopped before its first checkpoint, as in a failed
// rehearsal. Only the name of its container remains.
func TestGroupDelete_GroupWithOnlyAControl(t *testing.T) {
	t.Parallel()
	s := see(t)
	const group = "ns.servicebus.windows.net/orders/rehearsal"
	s.put("/tenure/v1/"+group+"/control/container", `{"name":"checkpoints"}`)
	require.Contains(t, s.command("group", "list").stdout, group)

	s.command("partition", "list", group).require(t, exitOK)
	s.command("group", "delete", group).require(t, exitOK)
	require.NotContains(t, s.command("group", "list").stdout, group)
}

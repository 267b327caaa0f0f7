package e2e

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// Each of two zones has a process, which lists only the devices of its zone. One of them is killed.
func TestDoctor_ReportsZoneThatHasDied(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits for a lease to expire.
	t.Parallel()
	f := newFleet(t, 0)

	startZone := func(zone string, ttl time.Duration) *runner {
		return f.start("run", "--group", "devices/poll", "--ttl", ttl.String(),
			"--partition-ids", fmt.Sprintf("%[1]s1,%[1]s2,%[1]s3", zone),
			"--", "sh", "-c", `echo '{"sequence_number":1}' >&3; exec sleep 1000`)
	}

	awaitOutput := func(line, want string) {
		t.Helper()
		require.Eventually(t, func() bool { return strings.Contains(f.operate(line).stdout, want) },
			harness.Timeout, 100*time.Millisecond, want)
	}

	a := startZone("a", runTTL)
	awaitOutput("group show devices/poll", "3 partitions, 3 owned, 3 checkpoints")
	startZone("b", longTTL)
	awaitOutput("group show devices/poll", "6 partitions, 6 owned, 6 checkpoints")

	// Once its lease has expired, doctor warns, and the positions of its devices are safe.
	a.signal(syscall.SIGKILL)
	awaitOutput("group list", "3 ABANDONED")

	report := f.operate("doctor").stdout
	require.Regexp(t, `WARNING +local/devices/poll: 3 of 6 partitions have lost their last member: a1 a2 a3`, report)
	require.NotContains(t, report, "checkpoint delete")
	f.operate("checkpoint delete devices/poll --removed").require(t, exitOK, "0 deleted", "spares", "a1 a2 a3")

	// The zone is gone for good, and the operator says so.
	accepted := f.operate("partition remove devices/poll --abandoned")
	accepted.require(t, exitOK)
	require.Contains(t, accepted.stdout, "removed 3 abandoned partitions from the group")
	require.NotContains(t, f.operate("doctor").stdout, "last member")

	f.operate("checkpoint delete devices/poll --removed").require(t, exitOK, "3 deleted")
}

// The planner has recorded abandoned partitions, of which one has a checkpoint.
func TestPartitionRemove_AcceptsAbandoned(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(billingKeys+"control/abandoned", `{"partitions":["acme","globex","initech"],"counted":3}`)
	s.put(billingKeys+"checkpoint/acme", `{"sequence_number":7}`)

	require.Regexp(t, `(?m)^globex .* abandoned$`, s.command("partition", "list", "orders/billing").stdout)
	require.Contains(t, s.command("partition", "show", "orders/billing", "acme").stdout, "roll it back")
	require.Contains(t, s.command("group", "list").stdout, "3 ABANDONED")

	// Their members may return, so a pause of the whole group includes them.
	s.operate("partition pause orders/billing --all --timeout 0").require(t, exitOK)
	require.NotEmpty(t, s.stored(billingKeys+"control/pause/initech"))
	s.operate("partition resume orders/billing --all").require(t, exitOK)

	// One is accepted by name, and the rest is less than a quarter of the group.
	s.operate("partition remove orders/billing globex").require(t, exitOK)
	require.Contains(t, s.command("group", "list").stdout, "2 abandoned")
	s.operate("checkpoint delete orders/billing --removed").require(t, exitOK, "0 deleted")

	s.operate("partition remove orders/billing --abandoned").require(t, exitOK)
	require.Regexp(t, `(?m)^acme .* removed$`, s.command("partition", "list", "orders/billing").stdout)
	require.Contains(t, s.operate("partition remove orders/billing --abandoned").stdout, "no partition of")

	s.operate("partition remove orders/billing").require(t, exitUsage, "either partitions or --abandoned")
	s.operate("partition remove orders/billing acme --abandoned").require(t, exitUsage, "either partitions or")
}

// A tenant is being migrated, and its position must be there before the source lists it.
func TestCheckpointDelete_SparesImportUntilSourceHasListedIt(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 0)

	runTenants := func(ids string) *runner {
		r := f.start("run", "--group", "tenants/sync", "--ttl", longTTL.String(), "--partition-ids", ids,
			"--", "sleep", "1000")
		r.logged("partition claimed", strings.Count(ids, ",")+1)
		return r
	}

	// The import comes first, even before the group has a list.
	lines := fileWith(t, `{"group":"local/tenants/sync","partition":"acme","sequence_number":7}
		{"group":"local/tenants/sync","partition":"globex","sequence_number":812}`)
	f.operate("checkpoint import tenants/sync "+lines).require(t, exitOK)
	require.NotContains(t, f.operate("partition list tenants/sync").stdout, "abandoned")

	// The source lists only one of them. The regular cleanup spares the other, and no warning counts it.
	first := runTenants("acme")
	f.operate("checkpoint delete tenants/sync --removed").require(t, exitOK, "0 deleted", "spares", "globex")
	require.Contains(t, f.operate("group list").stdout, "1 abandoned")

	// Then the source lists it too, and its worker stores no position.
	first.signal(syscall.SIGTERM)
	require.NoError(t, first.ended())
	runTenants("acme,globex")

	// It is now a tenant like any other.
	client := etcdtest.NewClient(t, strings.Split(f.endpoints, ","))
	require.Eventually(t, func() bool {
		found, err := client.Get(t.Context(), "/tenure/v1/local/tenants/sync/control/abandoned")
		return err == nil && strings.Contains(string(found.Kvs[0].Value), `"partitions":[]`)
	}, harness.Timeout, 100*time.Millisecond)
}

func TestCheckpointDelete_StillDeletesDepartedTenantsAfterImport(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(billingKeys+"checkpoint/departed", `{"sequence_number":7}`)

	line := fileWith(t, `{"group":"local/orders/billing","partition":"arriving","sequence_number":812}`)
	imported := s.succeed("checkpoint import orders/billing " + line)
	imported.require(t, exitOK, "--removed spares them: arriving\n")

	s.succeed("checkpoint delete orders/billing --removed").require(t, exitOK, "1 deleted")
	require.Empty(t, s.stored(billingKeys+"checkpoint/departed"))
	require.NotEmpty(t, s.stored(billingKeys+"checkpoint/arriving"))

	// An undo of the import leaves no trace of the tenant.
	s.succeed("checkpoint import orders/billing " + fileWith(t, imported.stdout))
	require.NotContains(t, s.succeed("partition list orders/billing").stdout, "arriving")
}

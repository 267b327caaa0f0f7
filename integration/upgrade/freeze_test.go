//go:build integration

package upgrade

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/baseline"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/upgrade/internal/program"
)

// freezeEnv is the environment variable that enables TestFreeze.
const freezeEnv = "TENURE_FREEZE"

// TestFreeze adds the set of the baseline. No code of this tree writes any of its records.
func TestFreeze(t *testing.T) {
	if os.Getenv(freezeEnv) == "" {
		t.Skip("run make freeze: this adds a set to testdata/frozen")
	}

	commit := baseline.Commit(t)
	set := frozenSet(filepath.Join(frozenFolder, commit))
	require.NoDirExists(t, string(set), "a set is never written again: move BASELINE in the Makefile first")

	// These groups have stopped by the time of the dump.
	c := newCluster(t)
	db := newDatabase(t, program.EffectsTable)

	continued := []*fleet{freezeConsumer(c), freezeJob(c), freezeControls(c)}
	freezeExactlyOnce(c, db)

	// These are still running, so the dump has the records on their leases.
	continued = append(continued, freezeTenants(c))
	freezeReports(c)
	freezeStoreAndLock(c)
	freezeGateway(c)
	freezeRareRecords(c)

	dumped := parseRecords(t, scrub(t, c.read("/").String()))
	requireEachField(t, dumped)

	files := map[string]string{"records.txt": dumped.String(), "postgres.sql": db.dump()}
	for _, f := range continued {
		f.journal.catchUp()
		files[journalFile(f.group)] = f.journal.String()
	}

	// The running groups may have changed since the dump, so export from a copy.
	copied := newCluster(t)
	copied.write(dumped)

	for _, group := range dumped.groupsWith("checkpoint/") {
		files[exportFile(group)] = copied.export(earlier, group)
	}

	set.create(t, files)
	t.Logf("add this line to frozenDigests:\n%q: %q,", commit, set.digest(t))
}

func freezeConsumer(c *cluster) *fleet {
	f := c.newFleet(consumerGroup)
	f.consumeUntilStuck(earlier)
	f.stopAll()

	return f
}

func freezeJob(c *cluster) *fleet {
	f := c.newFleet(jobGroup)
	f.runHalfOfJob(earlier)

	return f
}

func freezeControls(c *cluster) *fleet {
	f := c.newFleet(controlsGroup)
	operate := func(noun, verb string, args ...string) {
		c.tenure(earlier, slices.Concat([]string{noun, verb, f.group}, args)...)
	}

	// Each tenant gets a checkpoint.
	all := tenants(0, controlledTenants)
	f.list(all)
	f.startTenantsAs(pinnedMember, earlier)
	f.startTenantsAs(drainedMember, earlier)
	f.awaitBalanced(all)

	// An operator sets each kind of control. One of them is on a lease.
	operate("partition", "pause", tenant(0), "--reason", "moves to Zürich")
	operate("partition", "pause", tenant(1), "--for", "24h")
	operate("partition", "pin", append(tenants(firstPinned, firstUnpinned), "--to", pinnedMember)...)
	operate("member", "drain", drainedMember)
	operate("member", "cordon", cordonedMember, "--force")
	operate("group", "stuck-after", "26h")
	f.stopAll()

	// No owner has started at this position yet.
	last := tenant(controlledTenants - 1)
	f.journal.noteReset(last, 812)
	operate("checkpoint", "reset", last, "--to", "sequence:812", "--no-offset")

	return f
}

func freezeExactlyOnce(c *cluster, db *database) {
	f := c.newFleet(onceConsumerGroup)
	consume := func() {
		f.start(earlier, "consumer", "-count", strconv.Itoa(frozenEvents), "-postgres", db.url)
		f.awaitCheckpointsAt(frozenEvents - 1)
		f.stopAll()
	}
	reapply := func(partition string) {
		position := fmt.Sprint("sequence:", reappliedAfter)
		c.tenure(earlier, "checkpoint", "reset", f.group, partition, "--to", position, "--no-offset", "--reapply")
	}

	// The database remembers a request that was carried out.
	consume()
	reapply("2")
	consume()

	// Another request is pending, and so is a reset that must repeat nothing.
	reapply("0")
	c.tenure(earlier, "checkpoint", "reset", f.group, "1", "--to", "earliest")

	c.newFleet(onceJobGroup).runHalfOfJob(earlier, "-postgres", db.url)
}

func freezeTenants(c *cluster) *fleet {
	f := c.newFleet(tenantsGroup)

	// One member has so many tenants that its assignment has pages too.
	f.list(tenants(0, frozenTenants))
	f.startTenantsAs("pod-0", earlier, "-grace", "30s")
	f.awaitRecords("checkpoint/", frozenTenants)

	// Some tenants depart, and keep their checkpoints.
	remaining := tenants(firstFrozenTenant, frozenTenants)
	f.list(remaining)
	f.awaitBalanced(remaining)

	for _, id := range tenants(0, firstFrozenTenant) {
		f.awaitUnlisted(id)
	}

	return f
}

// freezeReports leaves a consumer running that has reported its failures and lags.
func freezeReports(c *cluster) {
	f := c.newFleet("local/orders/failing")
	f.consumeUntilStuck(earlier)
	f.awaitRecords("report/failure/", 2)
	f.awaitRecords("report/lag/", 1)
}

func freezeStoreAndLock(c *cluster) {
	store := c.newFleet(storeGroup)
	store.start(earlier, "store")
	store.awaitRecords("checkpoint/", len(program.EdgeCases))

	lock := c.newFleet(lockGroup)
	lock.start(earlier, "lock")
	lock.await("the lock is held", func() bool { return len(lock.journal.ownerOf) == 1 })
}

// freezeRareRecords has the baseline's encoders write what only faults or long runs produce. The files in
// testdata/encoders become part of its packages, so they must follow its internal types when it moves.
func freezeRareRecords(c *cluster) {
	encoders := testkit.Command(baseline.Program(c.t, "encoders", map[string]string{
		"added/cmd/encoders": "testdata/encoders/main",
		"internal/groups":    "testdata/encoders/groups",
		"lease":              "testdata/encoders/lease",
	}))
	encoders.Env = c.environment()

	out, err := encoders.CombinedOutput()
	require.NoError(c.t, err, "%s", out)
}

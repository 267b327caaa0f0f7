package e2e

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// Partitions that a stream no longer has can be removed when they have no owner.
func TestPartitionRemove_RequiresUnownedPartitions(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes several seconds.
	t.Parallel()
	s := see(t)
	s.put(billingKeys+"member/pod-2", `{"owner_id":"pod-2","lacks":["0","4"]}`)
	s.put(billingKeys+"member/pod-10", `{"owner_id":"pod-10","leaving":true,"lacks":["0","4"]}`)
	s.command("partition", "remove", "orders/billing", "4", "0").
		require(t, exitFailure, `partition is owned: "0" by "pod-2"`, "Repeat the command when they are unowned")
	r := s.command("partition", "remove", "orders/billing", "4")
	r.require(t, exitOK)
	require.Equal(t, "partition 4 is removed from the group\n", r.stdout)
	require.NotContains(t, s.command("partition", "list", "orders/billing").stdout, "\n4 ")
	s.command("partition", "remove", "orders/billing", "4").require(t, exitUsage, `there is no partition "4"`)

	// If it still has a checkpoint, it is shown as removed and not as unowned.
	s.put("/tenure/v1/local/orders/billing/checkpoint/4", `{"sequence_number":7}`)
	require.Regexp(t, `(?m)^4 .* removed$`, s.command("partition", "list", "orders/billing").stdout)
	require.Contains(t, s.command("checkpoint", "reset", "orders/billing", "--all", "--to=earliest", "--dry-run").stderr,
		"--all omits the partitions that the stream no longer lists: 4.")
	require.Regexp(t, `(?m)^local/orders/billing +7 `, s.command("group", "list").stdout)
	var about []string
	for _, finding := range findings(t, s.command("doctor", "-o", "json"))["local/orders/billing"] {
		about = append(about, string(finding.Severity)+": "+finding.What)
	}
	require.Contains(t, about, "problem: partition 11 is unowned: pod-2 is cordoned, pod-10 is leaving")
	require.Contains(t, about, "note: partition 4 is removed")
	require.Contains(t, s.command("partition", "remove", "orders/billing", "4").stdout,
		"tenure checkpoint delete local/orders/billing 4\n")
	s.command("checkpoint", "delete", "orders/billing", "4").require(t, exitOK)
}

func TestPartitionRemove_RefusesWhatWouldRunAgain(t *testing.T) {
	t.Parallel()
	s := see(t)

	// Partition 4 is paused and unowned, but one member would add it back.
	s.put(billingKeys+"member/pod-10", `{"owner_id":"pod-10","lacks":["4"]}`)
	s.operate("partition remove orders/billing 4").require(t, exitFailure, "partition 4 is still listed by pod-2\n")
	require.NotEmpty(t, s.stored(billingKeys+"control/pause/4"))

	// No member lists it now, but its pause is one that must outlast a return to the stream.
	s.put(billingKeys+"member/pod-2", `{"owner_id":"pod-2","lacks":["4"]}`)
	s.put(billingKeys+"control/pause/4", `{"failed":true,"survived":"812"}`)
	s.operate("partition remove orders/billing 4").require(t, exitFailure, "partition 4 was paused by its owner")
}

// The operator does what "group show" advises, and the note about the partitions that have left is gone.
func TestCheckpointDelete_RemovedDeletesOnlyThose(t *testing.T) {
	t.Parallel()
	s := see(t)
	before := s.command("checkpoint", "export", "orders/billing").stdout

	// The group's list no longer has these.
	for i := range 20 {
		s.put(fmt.Sprint(billingKeys, "checkpoint/tenant-", i), `{"sequence_number":7}`)
	}

	require.Contains(t, s.command("group", "show", "orders/billing").stdout,
		"tenure checkpoint delete local/orders/billing --removed\n")
	s.operate("checkpoint delete orders/billing --removed").require(t, exitOK, "20 deleted")

	require.Equal(t, before, s.command("checkpoint", "export", "orders/billing").stdout)
	require.NotContains(t, s.command("group", "show", "orders/billing").stdout, "removed")

	// A nightly run may find none.
	s.operate("checkpoint delete orders/billing --removed").require(t, exitOK, "0 deleted")
	s.operate("checkpoint delete orders/billing 0 --removed").
		require(t, exitUsage, "either partitions, --all or --removed")
}

// No present member lists these partitions, but the planner has kept them in the group's list.
func TestCheckpointDelete_RemovedSparesPausedAndReserved(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(billingKeys+"member/pod-2", `{"owner_id":"pod-2","lacks":["3","4"]}`)
	s.put(billingKeys+"member/pod-10", `{"owner_id":"pod-10","lacks":["3","4"]}`)
	s.put(billingKeys+"checkpoint/3", `{"sequence_number":7}`)
	s.put(billingKeys+"checkpoint/4", `{"sequence_number":7}`)

	s.operate("checkpoint delete orders/billing --removed").require(t, exitOK, "0 deleted")
}

func TestPartitionRemove_IsAdvisedForPausedPartition(t *testing.T) {
	t.Parallel()
	s := see(t)

	// Partition 4 is paused, so it has stayed in the group's list.
	s.put(billingKeys+"member/pod-2", `{"owner_id":"pod-2","lacks":["4"]}`)
	s.put(billingKeys+"member/pod-10", `{"owner_id":"pod-10","lacks":["4"]}`)
	require.Contains(t, s.command("group", "show", "orders/billing").stdout,
		"tenure partition remove local/orders/billing 4\n")

	s.operate("partition remove orders/billing 4").require(t, exitOK)
	require.NotContains(t, s.command("group", "show", "orders/billing").stdout, "removed")
}

// Only a job's list and a member's lacks have no pages.
func TestDoctor_ReportsRecordsThatAreHalfFull(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.
	t.Parallel()
	s := see(t)

	ids := make([]string, 1000)
	for i := range ids {
		ids[i] = fmt.Sprintf("%0900d", i)
	}

	s.put(billingKeys+"control/kind", `{"kind":"job"}`)
	s.put(billingKeys+"control/partitions", string(groups.EncodePartitions(ids)))
	s.put(billingKeys+"member/pod-2", string(record.Encode(groups.MemberRecord{OwnerID: "pod-2", Lacks: ids})))

	var about []string
	for _, finding := range findings(t, s.command("doctor", "-o", "json"))["local/orders/billing"] {
		about = append(about, string(finding.Severity)+": "+finding.What)
	}

	require.Contains(t, about,
		"note: its list of 1,000 partitions takes 57% of the request size that etcd allows by default")
	require.Contains(t, about, "warning: member pod-2 does not list at least 1,000 of its partitions, "+
		"whose IDs take 57% of the request size that etcd allows by default")
}

func TestPartitionPause_AllNamesWhatItOmits(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put("/tenure/v1/local/shop/sync/checkpoint/us", `{"sequence_number":7}`)
	s.put("/tenure/v1/local/shop/sync/control/partitions", `{"partitions":["eu"]}`)

	require.Contains(t, s.operate("partition pause shop/sync --all").stderr,
		"--all omits the partitions that the stream no longer lists: us.")
}

func TestCommands_ReadAllPages(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // Each run of doctor takes 8 s.
	t.Parallel()
	s := see(t)

	// A stopped group has two tenants, each on a page of its own, and one that has left.
	const keys = "/tenure/v1/local/shop/sync/"
	for _, id := range []string{"acme", "globex", "gone"} {
		s.put(keys+"checkpoint/"+id, `{"sequence_number":7}`)
	}

	s.put(keys+"control/partitions/0", `{"partitions":["globex"]}`)
	s.put(keys+"control/partitions/1", `{"partitions":["acme"]}`)
	s.put(keys+"control/partitions", `{"partitions":[],"pages":2}`)
	s.operate("checkpoint delete shop/sync --removed").require(t, exitOK, "1 deleted")

	// If a page is missing, its tenants do not count as removed.
	s.put(keys+"checkpoint/initech", `{"sequence_number":7}`)
	s.put(keys+"control/partitions", `{"partitions":[],"pages":3}`)
	s.operate("checkpoint delete shop/sync --removed").require(t, exitFailure, "nothing was changed")
	require.Contains(t, s.command("doctor").stdout, "page 2 of 3 is missing")

	// The pages are deleted with the group.
	s.operate("group delete shop/sync").require(t, exitOK)
	require.NotContains(t, s.command("doctor").stdout, "shop/sync")
}

package e2e

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

func TestMemberDrain_FailsUntilOthersOwnPartitions(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes several seconds.
	t.Parallel()
	f := newFleet(t, 2)

	// Two members are full.
	f.run("--owner-id", "a", "--capacity", "1", "--", "sh", "-c", beater)
	f.run("--owner-id", "b", "--capacity", "1", "--", "sh", "-c", beater)
	f.awaitBeats(nil)

	id := "0"
	if f.owners()[id] != "a" {
		id = "1"
	}

	// Member a releases its partition, but b cannot take it. The command keeps waiting.
	why := "partition " + id + " is unowned: a is drained, b is full"
	first := f.startOperator("member drain orders/billing a")
	first.logged("draining: 1 left ("+id+"): "+why, 1)

	// A second command never sees a own the partition, and does not succeed either.
	f.operate("member drain orders/billing a --timeout 1ms").
		require(t, exitFailure, why, "The drain was not undone",
			"\n    tenure member uncordon local/orders/billing a --endpoints "+f.endpoints+"\n")

	// A new member takes the partition.
	f.run("--owner-id", "c", "--", "sh", "-c", beater)
	require.NoError(t, first.ended())
	require.Equal(t, "c", f.owners()[id])
}

func TestMemberDrain_LetsPartWaitOnlyForMemberThatAcceptsIt(t *testing.T) {
	t.Parallel()
	s := see(t)

	// Both members of a job are drained, and have released their parts.
	const job = "/tenure/v1/local/invoices/may/"
	s.put(job+"control/kind", `{"kind":"job"}`)
	s.put(job+"control/partitions", `{"partitions":["eu","us"]}`)
	for _, member := range []string{"a", "b"} {
		s.put(job+"member/"+member, `{"owner_id":"`+member+`","capacity":1}`)
		s.put(job+"control/drain/"+member, `{}`)
	}

	s.operate("member drain invoices/may a b --timeout 1ms").require(t, exitFailure, "a is drained, b is drained")

	// Member b returns and takes one part. The other waits for it, which may take hours.
	s.operate("member uncordon invoices/may b").require(t, exitOK)
	s.put(job+"ownership/eu", `{"owner_id":"b"}`)

	s.operate("member drain invoices/may a").require(t, exitOK)
}

func TestMemberDrain_WaitsOnlyForPartitionsOfMember(t *testing.T) {
	t.Parallel()
	s := see(t)

	// Partition 11 is unowned, but not because of this member, which has none.
	s.put(billingKeys+"member/spare", `{"owner_id":"spare"}`)
	s.operate("member drain orders/billing spare").require(t, exitOK)

	// An absent member owns nothing either, but partition 3 is reserved for it.
	s.operate("member drain orders/billing pod-3 --timeout 1ms").require(t, exitFailure, "still draining: 3;")
}

func TestMemberDrain_OfOnlyMemberOfJobFails(t *testing.T) {
	t.Parallel()
	s := see(t)

	// The member is between two parts, so it owns none.
	const job = "/tenure/v1/local/invoices/may/"
	s.put(job+"control/kind", `{"kind":"job"}`)
	s.put(job+"control/partitions", `{"partitions":["eu"]}`)
	s.put(job+"member/a", `{"owner_id":"a","capacity":1}`)

	s.operate("member drain invoices/may a --timeout 1ms").require(t, exitFailure, "a is drained")
}

func TestMemberDrain_IgnoresPausedPartitionOfAbsentMember(t *testing.T) {
	t.Parallel()
	s := see(t)

	// Partition 3 is reserved for pod-3.
	s.put(billingKeys+"control/pause/3", `{}`)
	s.operate("member drain orders/billing pod-3").require(t, exitOK)
}

func TestMemberCordon_LetsNewMemberStartIdle(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes several seconds.
	t.Parallel()
	f := newFleet(t, 6)
	f.run("--owner-id", "blue", "--", "sh", "-c", beater)
	f.awaitBeats(nil)

	// An unknown name is usually a typing error.
	f.operate("member cordon orders/billing green").require(t, exitUsage, "before it joins, add --force")
	f.operate("member cordon orders/billing green --force").require(t, 0)

	// Green gets nothing, even in a plan that is made after it has joined.
	green := f.run("--owner-id", "green", "--", "sh", "-c", beater)
	green.logged("joined", 1)
	f.run("--owner-id", "gray", "--", "sh", "-c", beater).logged("joined", 1)
	f.operate("member drain orders/billing blue").require(t, 0)
	require.Equal(t, map[string]int{"gray": 6}, f.shares())

	f.operate("member uncordon orders/billing green").require(t, 0)
	f.operate("member drain orders/billing gray").require(t, 0)
	require.Equal(t, map[string]int{"green": 6}, f.shares())
}

func TestMemberDrain_ExplainsOnlyLongWait(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes several seconds.
	t.Parallel()

	// The only member is drained, so its partition cannot move.
	f := newFleet(t, 1)
	f.run("--owner-id", "a", "--", "sh", "-c", beater)
	f.awaitBeats(nil)

	// At first, the progress names no obstacle.
	brief := f.operate("member drain orders/billing a --timeout 1ms")
	brief.require(t, exitFailure, "draining: waiting for 1 partition\n")
	require.NotContains(t, brief.stderr, "1 left")

	// A command that keeps waiting explains why, even if the group does not change.
	long := f.startOperator("member drain orders/billing a")
	long.logged("draining: 1 left (0): partition 0 is unowned: a is drained", 1)

	f.run("--owner-id", "b", "--", "sh", "-c", beater)
	require.NoError(t, long.ended())
}

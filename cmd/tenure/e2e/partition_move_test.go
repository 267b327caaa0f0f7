package e2e

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

// If a worker does not exit, the drain times out and the command reports that. --force still moves the partition, and
// the next owner resumes from the last checkpoint.
func TestPartitionRelease_ForceMovesStuckPartition(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes several seconds.
	t.Parallel()
	f := newFleet(t, 1)

	// The worker hangs when it is told to drain. --force does not wait for its owner, so one that kept working could
	// outlast the start of its successor.
	a := f.run("--owner-id", "a", "--drain-timeout", "10m", "--", "sh", "-c",
		strings.Replace(beater, "draining=yes", "echo the drain hangs >&2; sleep 600", 1))
	f.awaitBeats(nil)
	r := f.operate("partition release orders/billing 0")
	r.require(t, exitFailure, "there is no other member", "\n    tenure partition release local/orders/billing 0 --force")
	f.run("--owner-id", "b", "--", "sh", "-c", beater)
	require.Eventually(t, func() bool {
		return strings.Contains(f.operate("member list orders/billing").stdout, "\nb ")
	}, time.Minute, 50*time.Millisecond)
	r = f.operate("member drain orders/billing a --timeout 1s")
	r.require(t, exitFailure, "after 1s, the command is still draining: 0",
		"\n    tenure partition release local/orders/billing 0 --force")
	a.logged("the drain hangs", 1)

	r = f.operate("partition release orders/billing 0 --force")
	r.require(t, exitOK)
	require.Contains(t, r.stdout, "partition 0: a -> b\n")
	a.logged("worker stopped", 1)

	r = f.operate("partition release orders/billing 0 --force") // a is drained and excluded
	r.require(t, exitOK)
	require.Contains(t, r.stdout, "partition 0: b owns it again\n")
	require.Eventually(t, func() bool {
		beats := f.read("0")
		return beats[len(beats)-1].fence != beats[0].fence
	}, time.Minute, 20*time.Millisecond)
	f.requireOneAtATime()
	beats := f.read("0")
	for i := 1; i < len(beats); i++ {
		require.LessOrEqual(t, beats[i].n, beats[i-1].n+1, "no event is lost")
	}
}

func TestPartitionReleaseAndPin_SucceedWhenPartIsDone(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes several seconds.
	t.Parallel()
	f := newFleet(t, 1)

	// Member a works on the only part, and b is idle.
	f.runJob(payment, "--owner-id", "a").awaitPayment()
	f.runJob(payment, "--owner-id", "b").logged("joined the group", 1)

	// Both commands wait for the worker.
	release := f.startOperator("partition release orders/billing 0")
	pin := f.startOperator("partition pin orders/billing 0 --to b")
	release.logged("releasing: 1 left (0): partition 0 is still owned by a, whose handler has not finished", 1)
	pin.logged("pinning: 1 left (0): partition 0 is still owned by a, whose handler has not finished", 1)

	// It finishes the part, which then never has another owner.
	f.proceed()
	release.says("partition 0: a -> finished")
	require.NoError(t, release.ended())
	require.NoError(t, pin.ended())
}

// Until the planner notices that a part has ended, the member that it was moving to can claim it. That member releases
// it again, so the command must not report a move.
func TestPartitionRelease_ReportsEndOfPartThatIsClaimedAgain(t *testing.T) {
	t.Parallel()

	for outcome, control := range map[string]string{"finished": `{}`, "failed": `{"failed":true}`} {
		t.Run(outcome, func(t *testing.T) {
			t.Parallel()
			s := see(t)
			f := &fleet{t: t, endpoints: s.endpoints}

			// The command waits for pod-2.
			release := f.startOperator("partition release orders/billing 0")
			release.logged("releasing: waiting for 1 partition", 1)

			// The part ends there, and pod-10 claims it.
			s.put(billingKeys+"control/finished/0", control)
			s.put(billingKeys+"ownership/0", `{"owner_id":"pod-10"}`)

			require.Equal(t, "partition 0: pod-2 -> "+outcome+"\n", release.remainingOutput())
			require.NoError(t, release.ended())
		})
	}
}

func TestPartitionRelease_FailsWhilePartitionLacksOwner(t *testing.T) {
	t.Parallel()
	s := see(t)

	// A paused partition and a finished one need no owner.
	s.operate("partition release orders/billing 4 5").require(t, exitOK)

	// The others do, even if they had none when the command began.
	s.operate("partition release orders/billing 11 --timeout 1ms").require(t, exitFailure,
		"partition 11 is unowned: pod-2 is cordoned, pod-10 is leaving", "tenure member list local/orders/billing")
	s.operate("partition release orders/billing 3 --timeout 1ms").require(t, exitFailure,
		"partition 3 is reserved for pod-3", "tenure member drain local/orders/billing pod-3")
}

func TestPartitionPin_FailsEarlyIfOnlyOperatorCanHelp(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(billingKeys+"control/finished/11", `{"failed":true}`)
	s.put(billingKeys+"control/cordon/pod-3", `{}`)
	s.put(billingKeys+"control/drain/pod-10", `{}`)
	s.put(billingKeys+"checkpoint/12", `{"sequence_number":1}`)

	for args, why := range map[string][]string{
		"0 4 --to pod-3": {"cannot move to pod-3, which is cordoned", "tenure member uncordon local/orders/billing pod-3"},
		"2 --to pod-10":  {"cannot move to pod-10, which is drained"},
		"2 4 --to pod-2": {"partition 4 is paused", "tenure partition resume local/orders/billing 4"},
		"11 --to pod-2":  {"partition 11 has failed permanently", "tenure partition retry local/orders/billing 11"},
		"12 --to pod-2":  {"partition 12 is no longer in the stream"},
	} {
		r := s.operate("partition pin orders/billing " + args)
		r.require(t, exitFailure, append(why, "The pin was not undone")...)
		require.NotContains(t, r.stderr, "still pinning", args)
	}

	// The cordon of pod-2 expires, so the command waits for that. And pod-2 keeps what it has.
	s.operate("partition pin orders/billing 2 --to pod-2 --timeout 1ms").require(t, exitFailure, "still pinning")
	s.operate("partition pin orders/billing 0 --to pod-2").require(t, exitOK)

	// A command that does not wait only reports its request.
	r := s.operate("partition pin orders/billing 4 --to pod-2 --timeout 0")
	require.Equal(t, "partition 4 was asked to move to pod-2\n", r.stdout)
}

// A part has failed while it was moving, and pod-2 has claimed it before the planner noticed. It will not run there.
func TestPartitionPin_FailsForFailedPartThatIsClaimedAgain(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(billingKeys+"control/finished/0", `{"failed":true}`)

	s.operate("partition pin orders/billing 0 --to pod-2").require(t, exitFailure, "partition 0 has failed permanently")
}

func TestPartitionPause_FailsWhileHandlerMayRun(t *testing.T) {
	t.Parallel()
	s := see(t)

	// An SDK client will never obey.
	r := s.operate("partition pause orders/billing 10")
	r.require(t, exitFailure, "partition 10 is read by an SDK client")
	require.NotContains(t, r.stderr, "still pausing")

	// Partition 11 is unowned, but a member is about to claim it.
	s.put(billingKeys+"assignment/pod-2", `{"partitions":["11"]}`)
	s.operate("partition pause orders/billing 11 --timeout 1ms").require(t, exitFailure, "still pausing: 11")
}

func TestPartitionPauseAndResume_AllStopAndRestartFleet(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 2)
	f.run("--", "sh", "-c", beater)
	fences := f.awaitBeats(nil)

	f.operate("partition pause orders/billing --all").require(t, exitOK)
	require.Equal(t, map[string]int{"": 2}, f.shares())

	f.operate("partition resume orders/billing --all").require(t, exitOK)
	f.awaitBeats(fences)
}

func TestPartitionPauseAndResume_KeepPauseOfOwner(t *testing.T) {
	t.Parallel()
	s := see(t)

	// The owner of partition 11 has found its stream truncated. An operator has paused partition 4.
	const truncated = `{"reason":"the stream has gone back","failed":true,"survived":"812"}`
	s.put(billingKeys+"control/pause/11", truncated)

	// No pause replaces the owner's, and one of the whole group does not replace the operator's either.
	s.operate("partition pause orders/billing 11 --for 1h").require(t, exitOK)
	r := s.operate("partition pause orders/billing --all --for 1h --timeout 0")
	require.Contains(t, r.stdout, "partition 3 was asked to pause\npartition 4 keeps its earlier pause\n")
	require.Contains(t, s.stored(billingKeys+"control/pause/4"), "poisoned event")
	require.JSONEq(t, truncated, s.stored(billingKeys+"control/pause/11"))

	// The group is resumed, except for that partition.
	r = s.operate("partition resume orders/billing --all")
	r.require(t, exitFailure, "have paused them: 11\n", "tenure partition show local/orders/billing 11")
	require.Empty(t, s.stored(billingKeys+"control/pause/4"))
	require.JSONEq(t, truncated, s.stored(billingKeys+"control/pause/11"))

	// The operator has to name it, and to overrule the owner.
	s.operate("partition resume orders/billing 11 --force").require(t, exitOK)
	require.Empty(t, s.stored(billingKeys+"control/pause/11"))
}

func TestPartitionPause_AllPausesRunningPartitionsLast(t *testing.T) {
	t.Parallel()
	s := see(t)

	// Partition 0 has an owner. More partitions than fit into a transaction have none, such as 11.
	var ids []string
	for i := range 150 {
		ids = append(ids, strconv.Itoa(i))
	}

	s.put(billingKeys+"control/partitions", `{"partitions":["`+strings.Join(ids, `","`)+`"]}`)
	s.operate("partition pause orders/billing --all --timeout 0").require(t, exitOK)

	pausedAt := func(id string) int64 {
		response, err := s.client.Get(t.Context(), billingKeys+"control/pause/"+id)
		require.NoError(t, err)

		return response.Kvs[0].ModRevision
	}

	require.Less(t, pausedAt("11"), pausedAt("0"))
}

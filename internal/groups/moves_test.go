package groups

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/record"
)

// TestListMoves_ReturnsRetainedHistory claims, steals and releases a partition, and reads its history.
func TestListMoves_ReturnsRetainedHistory(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	a, b := startMember(t, client, 10*time.Second), startMember(t, client, 10*time.Second)
	looking := startStore(t, client, nil, nil)

	_, err := looking.Watch(harness.Context(t), group, nil) // on the same connection
	require.NoError(t, err)

	moves, since, err := looking.ListMoves(harness.Context(t), group, "a/1")
	require.NoError(t, err)
	require.Empty(t, moves)
	require.Equal(t, int64(1), since)

	first := recordsOf(claimAll(t, a, harness.Claims(group, "a", []string{"a/1"})))
	taken, err := b.Claim(harness.Context(t), group, "b", []string{"a/1"}, &etcdstore.ClaimOptions{
		Steal: first, Explain: func(string) (string, string) { return "to balance", "" },
	})
	require.NoError(t, err)
	second := recordsOf(taken)
	require.NoError(t, b.Release(harness.Context(t), taken...))
	gone := revisionNow(t, client)

	want := []Move{
		{Revision: revisionOf(t, first[0]), Ownership: first[0]},
		{Revision: revisionOf(t, second[0]), Ownership: second[0]},
		{Revision: gone, Ownership: tenure.Ownership{Group: group, PartitionID: "a/1"}},
	}
	compare := func(want []Move) {
		t.Helper()
		moves, since, err = looking.ListMoves(harness.Context(t), group, "a/1")
		require.NoError(t, err)
		require.Len(t, moves, len(want))
		for i := range want {
			require.WithinDuration(t, want[i].LastModifiedTime, moves[i].LastModifiedTime, 0)
			moves[i].LastModifiedTime = want[i].LastModifiedTime
		}
		require.Equal(t, want, moves)
	}
	compare(want)
	require.Equal(t, "a", moves[1].PreviousOwner)
	require.Equal(t, "to balance", moves[1].Reason)

	_, err = client.Put(
		harness.Context(t),
		looking.Keys.Key(group, record.KindOwnership, "a/1"),
		"{",
		clientv3.WithLease(leaseOf(t, a)),
	)
	require.NoError(t, err)
	corrupt := revisionNow(t, client)
	want = append(want, Move{Revision: corrupt, Ownership: tenure.Ownership{
		Group: group, PartitionID: "a/1", ETag: record.FormatETag(corrupt),
	}})
	compare(want)

	_, err = client.Compact(harness.Context(t), gone)
	require.NoError(t, err)
	compare(want[2:])
	require.Equal(t, gone, since)

	_, _, err = looking.ListMoves(harness.Context(t), group, "")
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	require.ErrorContains(t, err, "partitionID.PartitionID")
}

// An operator takes a partition away twice and pauses it, and then the owner loses its lease.
func TestListMoves_ReportsWhoEndedOwnership(t *testing.T) {
	t.Parallel()
	r := newRewriting(t, 1)
	latest := func() Move {
		moves, _, err := r.looking.ListMoves(harness.Context(t), r.group, "0")
		require.NoError(t, err)
		return moves[len(moves)-1]
	}
	take := func(c tenure.Checkpoint) {
		owned := awaitMirror(t, r.mirror, func(s *Snapshot) bool { return s.Ownerships["0"].OwnerID != "" })
		require.NoError(t, r.looking.RewriteCheckpoints(harness.Context(t), owned, []tenure.Checkpoint{c},
			&RewriteOptions{TakeAway: true}))
		awaitMirror(t, r.mirror, func(s *Snapshot) bool { return len(s.Ownerships) == 0 })
	}
	owner := r.owned.Record().OwnerID
	var claimed []*etcdstore.Claim
	claim := func() { claimed = claimAll(t, r.owner, harness.Claims(r.group, owner, []string{"0"})) }
	replay := r.at(0, 5)
	replay.OwnerID = "ann@laptop"
	take(replay)
	require.Equal(t, "an operator has reset it: ann@laptop set its checkpoint to sequence:5", latest().Reason)
	require.WithinDuration(t, time.Now(), latest().LastModifiedTime, time.Minute)
	claim()
	take(tenure.Checkpoint{Group: r.group, PartitionID: "0"})
	require.Equal(t, "an operator has reset it: its checkpoint was deleted", latest().Reason)
	claim()
	pause := Control{SetBy: "ann", Reason: "import finished: wait"}
	require.NoError(t, r.looking.SetControl(harness.Context(t), r.group, Pause, pause, "0"))
	require.NoError(t, r.owner.Release(harness.Context(t), claimed...))
	require.Equal(t, "paused by ann: import finished: wait", latest().Reason)
	require.WithinDuration(t, time.Now(), latest().LastModifiedTime, time.Minute)
	unowned := awaitMirror(t, r.mirror, func(s *Snapshot) bool { return len(s.Ownerships) == 0 })
	skip := r.at(0, 9)
	skip.OwnerID = "bob@laptop"
	require.NoError(t, r.looking.RewriteCheckpoints(harness.Context(t), unowned, []tenure.Checkpoint{skip}, nil))
	claim()
	require.Equal(t, "it was unowned, after bob@laptop had set its checkpoint to sequence:9", latest().Reason)
	_, err := r.client.Revoke(harness.Context(t), leaseOf(t, r.owner))
	require.NoError(t, err)
	require.Equal(t, "the lease of "+owner+" ended", latest().Reason)
}

func revisionOf(t *testing.T, o tenure.Ownership) int64 {
	t.Helper()
	revision, ok := record.ParseETag(o.ETag)
	require.True(t, ok)
	return revision
}

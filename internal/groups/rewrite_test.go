package groups

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/record"
)

// rewriting is a group of many partitions whose checkpoints are at 100, with an observer.
type rewriting struct {
	t       *testing.T
	client  *clientv3.Client
	group   tenure.Group
	owner   *stores // of partition 0
	owned   *etcdstore.Claim
	looking *stores
}

func newRewriting(t *testing.T, partitions int) *rewriting {
	t.Helper()
	client := etcdtest.Start(t).Client(t)
	r := &rewriting{
		t: t, client: client, group: harness.Group(t), owner: startMember(t, client, 10*time.Second),
		looking: startStore(t, client, nil, nil),
	}
	for i := range partitions {
		c := r.at(i, 100)
		c.State.Arrivals = new(int64(5))
		require.NoError(t, r.looking.SetCheckpoint(harness.Context(t), c))
	}
	join(t, r.owner, r.group, memberNamed("a", "1"))
	r.owned = claimAll(t, r.owner, harness.Claims(r.group, "a", []string{"0"}))[0]
	return r
}

// read returns a snapshot of the group.
func (r *rewriting) read() *Snapshot {
	r.t.Helper()
	snapshot, err := r.looking.Read(harness.Context(r.t), r.group)
	require.NoError(r.t, err)
	return snapshot
}

func (r *rewriting) at(partition int, sequence int64) tenure.Checkpoint {
	return tenure.Checkpoint{Group: r.group, PartitionID: strconv.Itoa(partition), Position: tenure.At(sequence)}
}

// stored returns the sequence numbers that are stored, by partition.
func (r *rewriting) stored() map[string]int64 {
	r.t.Helper()
	all, err := r.looking.ListCheckpoints(harness.Context(r.t), r.group)
	require.NoError(r.t, err)
	stored := make(map[string]int64)
	for _, c := range all {
		stored[c.PartitionID] = c.Position.SequenceNumber()
	}
	return stored
}

// TestRewriteCheckpoints_RewindsAndDeletes rewinds many checkpoints and deletes some, while one partition is owned.
func TestRewriteCheckpoints_RewindsAndDeletes(t *testing.T) {
	t.Parallel()
	const partitions = 150
	r := newRewriting(t, partitions)
	var wanted []tenure.Checkpoint
	for i := range partitions {
		if i%10 == 9 {
			wanted = append(wanted, tenure.Checkpoint{Group: r.group, PartitionID: strconv.Itoa(i)})
		} else {
			wanted = append(wanted, r.at(i, int64(i)))
		}
	}
	before := revisionNow(t, r.client)
	err := r.looking.RewriteCheckpoints(harness.Context(t), r.read(), wanted, nil)
	require.ErrorIs(t, err, ErrOwned)
	require.ErrorContains(t, err, `partition is owned: "0" by "a"`)
	require.Equal(t, before, revisionNow(t, r.client))

	var told []int
	require.NoError(t, r.looking.RewriteCheckpoints(harness.Context(t), r.read(), wanted, &RewriteOptions{
		TakeAway: true, Progress: func(written []PartitionRecords) { told = append(told, len(written)) },
	}))
	require.Equal(t, []int{64, 64, 22}, told, "two operations each, of at most 128")
	require.Equal(t, before+3, revisionNow(t, r.client))
	stored := r.stored()
	require.Len(t, stored, partitions-partitions/10)
	for id, sequence := range stored {
		require.Equal(t, id, strconv.FormatInt(sequence, 10))
	}

	require.ErrorIs(t, r.owned.WriteCheckpoint(harness.Context(t), at(101)), tenure.ErrOwnershipLost,
		"the previous owner cannot overwrite the new checkpoint")
	start, found, err := claimAll(t, r.owner, harness.Claims(r.group, "b", []string{"0"}))[0].StartCheckpoint()
	require.NoError(t, err)
	require.True(t, found)
	require.Zero(t, start.Position.SequenceNumber(), "the next owner starts at the new checkpoint")
	require.Equal(t, int64(5), *start.State.Arrivals, "the arrival rate is unchanged")
}

// TestRewriteCheckpoints_RejectsOutdatedSnapshot claims a partition and writes a checkpoint after the snapshot.
func TestRewriteCheckpoints_RejectsOutdatedSnapshot(t *testing.T) {
	t.Parallel()
	r := newRewriting(t, 3)
	looked := r.read()
	require.NoError(t, r.looking.SetCheckpoint(harness.Context(t), r.at(1, 101)))
	err := r.looking.RewriteCheckpoints(harness.Context(t), looked, []tenure.Checkpoint{r.at(2, 1), r.at(1, 1)}, nil)
	require.ErrorIs(t, err, tenure.ErrCheckpointConflict)
	require.ErrorContains(t, err, `0 of 2 checkpoints were rewritten`)
	require.ErrorContains(t, err, `partition "1" has another checkpoint at revision`)

	takeAway := &RewriteOptions{TakeAway: true}
	require.NoError(t, r.owned.WriteCheckpoint(harness.Context(t), at(101)))
	err = r.looking.RewriteCheckpoints(harness.Context(t), looked, []tenure.Checkpoint{r.at(0, 1)}, takeAway)
	require.ErrorContains(t, err, `partition "0" has another checkpoint at revision`)

	takeAway.Overwrite = true
	require.NoError(t, r.looking.RewriteCheckpoints(harness.Context(t), looked, []tenure.Checkpoint{r.at(0, 1)}, takeAway),
		"an owner that goes on writing does not keep it from being taken away")
	err = r.looking.RewriteCheckpoints(harness.Context(t), looked, []tenure.Checkpoint{r.at(2, 1), r.at(0, 2)}, takeAway)
	require.ErrorIs(t, err, tenure.ErrCheckpointConflict, "but only once")
	require.ErrorContains(t, err, `partition "0" no longer has its owner`)

	looked = r.read()
	require.Zero(t, looked.Ownerships.Len())
	claimed := claimAll(t, r.owner, harness.Claims(r.group, "a", []string{"1"}))
	err = r.looking.RewriteCheckpoints(harness.Context(t), looked, []tenure.Checkpoint{r.at(2, 1), r.at(1, 1)}, nil)
	require.ErrorIs(t, err, tenure.ErrCheckpointConflict)
	require.ErrorContains(t, err, `partition "1" was claimed at revision`)
	require.Equal(t, map[string]int64{"0": 1, "1": 101, "2": 100}, r.stored(), "nothing else has changed")

	require.NoError(t, r.owner.Release(harness.Context(t), claimed...))
	require.NoError(t,
		r.looking.RewriteCheckpoints(harness.Context(t), looked, []tenure.Checkpoint{r.at(2, 1), r.at(1, 1)}, nil),
		"that it was claimed and is free again does no harm")
}

// TestRewriteCheckpoints_RejectsSDKOwnedPartition rewrites a partition that an Event Hubs SDK Processor owns. The
// Processor would claim it again, and continue from the position of its existing reader.
func TestRewriteCheckpoints_RejectsSDKOwnedPartition(t *testing.T) {
	t.Parallel()
	r := newRewriting(t, 3)
	claimAll(t, r.owner, harness.Claims(r.group, "a-processor", []string{"1"}))
	looked := r.read()
	require.Equal(t, 2, looked.Ownerships.Len())
	wanted := []tenure.Checkpoint{r.at(0, 1), r.at(1, 1)}
	err := r.looking.RewriteCheckpoints(harness.Context(t), looked, wanted, &RewriteOptions{TakeAway: true})
	require.ErrorIs(t, err, ErrOwned)
	require.ErrorContains(t, err, `partition is owned: "1" by "a-processor"`)
	require.Equal(t, map[string]int64{"0": 100, "1": 100, "2": 100}, r.stored())
}

// TestRewriteCheckpoints_RetriesWrite drops the response to a rewrite that etcd has applied. The retry recognizes the
// first copy.
func TestRewriteCheckpoints_RetriesWrite(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	looked, err := d.Read(harness.Context(t), d.group)
	require.NoError(t, err)
	batch := []tenure.Checkpoint{{Group: d.group, PartitionID: "1", Position: tenure.At(7)}}
	key := d.Store.Session.Keys.Key(d.group, record.KindCheckpoint, "1")
	d.road.Proxy.CutToClient()
	rewritten := make(chan error, 1)
	go func() { rewritten <- d.RewriteCheckpoints(harness.Context(t), looked, batch, nil) }()
	awaitRecord(t, d.direct, key, func(kv *mvccpb.KeyValue) bool { return kv != nil })
	d.road.LoseConnection()
	require.NoError(t, <-rewritten)
	require.EqualValues(t, 1, recordAt(t, d.direct, key).Version, "it is applied once")
	require.ErrorIs(t, d.RewriteCheckpoints(harness.Context(t), looked, batch, nil), tenure.ErrCheckpointConflict)
}

// TestRewriteCheckpoints_RetriesDeletion takes a partition away and deletes its checkpoint, which leaves no record with
// an id. etcd applies that, but the answer is lost.
func TestRewriteCheckpoints_RetriesDeletion(t *testing.T) {
	t.Parallel()
	d := startDistant(t)
	join(t, d.near, d.group, memberNamed("a", "1"))
	owned := claimAll(t, d.near, harness.Claims(d.group, "a", []string{"1"}))[0]
	require.NoError(t, owned.WriteCheckpoint(harness.Context(t), at(7)))
	looked, err := d.Read(harness.Context(t), d.group)
	require.NoError(t, err)
	batch := []tenure.Checkpoint{{Group: d.group, PartitionID: "1"}}
	d.road.Proxy.CutToClient()
	rewritten := make(chan error, 1)
	go func() {
		rewritten <- d.RewriteCheckpoints(harness.Context(t), looked, batch, &RewriteOptions{TakeAway: true})
	}()
	awaitRecord(t, d.direct, d.Store.Session.Keys.Key(d.group, record.KindCheckpoint, "1"),
		func(kv *mvccpb.KeyValue) bool {
			return kv == nil
		})
	d.road.LoseConnection()
	require.NoError(t, <-rewritten)
}

// TestRewriteCheckpoints_SplitsLargeRequests writes more bytes than fit in one request, on a server with a lowered
// limit.
func TestRewriteCheckpoints_SplitsLargeRequests(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t, func(cfg *embed.Config) {
		cfg.MaxTxnOps, cfg.MaxRequestBytes = 10, 300<<10
	}).Client(t), harness.Group(t)
	s := startStore(t, client, nil, nil)
	looked, err := s.Read(harness.Context(t), group)
	require.NoError(t, err)
	var wanted []tenure.Checkpoint
	for i := range 30 {
		offset := strings.Repeat(strconv.Itoa(i%10), 100<<10)
		wanted = append(wanted, tenure.Checkpoint{Group: group, PartitionID: strconv.Itoa(i),
			Position: tenure.AtOffset(offset)})
	}
	require.NoError(t, s.RewriteCheckpoints(harness.Context(t), looked, wanted, nil))
	stored, err := s.ListCheckpoints(harness.Context(t), group)
	require.NoError(t, err)
	require.Len(t, stored, len(wanted))
}

func TestRewriteCheckpoints_RejectsInvalidArguments(t *testing.T) {
	t.Parallel()
	r := newRewriting(t, 1)
	before := revisionNow(t, r.client)
	other := r.at(1, 1)
	other.Name = "other"
	err := r.looking.RewriteCheckpoints(harness.Context(t), r.read(),
		[]tenure.Checkpoint{r.at(1, 1), r.at(1, 2), other, {Group: r.group}}, nil)
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	require.ErrorContains(t, err, `checkpoints[1].PartitionID is "1", want each partition once`)
	require.ErrorContains(t, err, `checkpoints[2].Group`)
	require.ErrorContains(t, err, `checkpoints[3].PartitionID is ""`)
	require.Equal(t, before, revisionNow(t, r.client))
}

package etcdstore

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/lease"
)

func TestMain(m *testing.M) {
	etcdtest.Main(m)
}

// startStore starts a store that sends its requests through client. The keeper renews the lease through its own client,
// so that a test can break only the store's.
func startStore(t *testing.T, client *clientv3.Client, keeper *lease.Keeper, options ...*Options) *Store {
	t.Helper()
	s, err := NewWithKeeper(client, keeper, append(options, nil)[0])
	require.NoError(t, err)

	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), harness.Timeout)
		defer cancel()
		require.NoError(t, s.Close(ctx))
	})

	return s
}

// startWithKeeper starts a store that can claim.
func startWithKeeper(t *testing.T, client *clientv3.Client) *Store {
	t.Helper()
	return startStore(t, client, harness.StartKeeper(t, client, 10*time.Second))
}

// keep returns the options of an owner that claims its partitions again and again.
func keep() *ClaimOptions { return &ClaimOptions{Keep: true} }

// claimAll claims partitions and requires that the owner wins all of them.
func claimAll(
	t *testing.T, s *Store, group tenure.Group, owner string, partitions []string, options ...*ClaimOptions,
) []*Claim {
	t.Helper()
	owned, err := s.Claim(harness.Context(t), group, owner, partitions, append(options, keep())[0])
	require.NoError(t, err)
	require.Equal(t, partitions, idsOf(owned))
	return owned
}

// take steals partitions for an owner.
func take(t *testing.T, s *Store, owner string, from ...*Claim) []*Claim {
	t.Helper()
	options := &ClaimOptions{}
	for _, claim := range from {
		options.Steal = append(options.Steal, claim.Record())
	}

	return claimAll(t, s, from[0].record.Group, owner, idsOf(from), options)
}

// at returns a checkpoint for a claim, which fills in the group and the partition.
func at(sequence int64) tenure.Checkpoint { return tenure.Checkpoint{Position: tenure.At(sequence)} }

// atOf returns a checkpoint for a store that does not own the partition.
func atOf(group tenure.Group, partition string, sequence int64) tenure.Checkpoint {
	return tenure.Checkpoint{Group: group, PartitionID: partition, Position: tenure.At(sequence)}
}

// idsOf returns the partitions of claims.
func idsOf(owned []*Claim) []string {
	ids := make([]string, len(owned))
	for i, claim := range owned {
		ids[i] = claim.record.PartitionID
	}

	return ids
}

// kept returns the group's partitions whose records the store keeps for their owners, with their cached ModRevisions.
func kept(s *Store, group tenure.Group) map[string]int64 {
	s.mu.Lock()
	defer s.mu.Unlock()

	revisions := map[string]int64{}
	for _, known := range s.entries {
		if known.mustStay() && known.claim.record.Group == group {
			revisions[known.claim.record.PartitionID] = known.revision
		}
	}

	return revisions
}

// requireKept requires that the store keeps the records of exactly these partitions, and that they exist in etcd.
func requireKept(t *testing.T, s *Store, group tenure.Group, partitions ...string) {
	t.Helper()
	all := kept(s, group)
	require.Len(t, all, len(partitions))
	for _, id := range partitions {
		require.Contains(t, all, id)
	}

	requireStoreMatchesEtcd(t, s, group)
}

// requireStoreMatchesEtcd requires that the store and etcd agree on the group's ownerships.
func requireStoreMatchesEtcd(t *testing.T, s *Store, group tenure.Group) {
	t.Helper()
	listed, err := s.ListOwnership(harness.Context(t), group)
	require.NoError(t, err)

	stored := map[string]int64{}
	for _, ownership := range listed {
		stored[ownership.PartitionID], _ = record.ParseETag(ownership.ETag)
	}

	require.Equal(t, kept(s, group), stored, "the records that the store keeps, and those in etcd")
}

// awaitOwnerships waits until a group has that many records.
func awaitOwnerships(t *testing.T, s *Store, group tenure.Group, n int) {
	t.Helper()
	require.Eventually(t, func() bool {
		listed, err := s.ListOwnership(harness.Context(t), group)
		return err == nil && len(listed) == n
	}, harness.Timeout, 10*time.Millisecond)
}

// sequences returns the sequence numbers of a group's checkpoints by partition, and the ModRevision of each.
func sequences(
	t *testing.T, client *clientv3.Client, s *Store, group tenure.Group,
) (numbers, revisions map[string]int64) {
	t.Helper()
	prefix := s.session.Keys.Key(group, record.KindCheckpoint, "")
	resp, err := client.Get(harness.Context(t), prefix, clientv3.WithPrefix())
	require.NoError(t, err)

	numbers = map[string]int64{}
	revisions = map[string]int64{}
	for _, kv := range resp.Kvs {
		_, _, id, err := s.session.Keys.Parse(string(kv.Key))
		require.NoError(t, err)
		checkpoint, err := record.ReadCheckpoint(group, id, kv)
		require.NoError(t, err)

		numbers[id] = checkpoint.Position.SequenceNumber()
		revisions[id] = kv.ModRevision
	}

	return numbers, revisions
}

// awaitPipeline polls the store's pipeline until done returns true. The pipeline has no signal for queued writes.
func awaitPipeline(t *testing.T, s *Store, done func(*pipeline) bool) {
	t.Helper()
	require.Eventually(t, func() bool {
		s.pipeline.mu.Lock()
		defer s.pipeline.mu.Unlock()
		return done(s.pipeline)
	}, harness.Timeout, time.Millisecond)
}

// awaitSent waits until a checkpoint of the claim is in flight and the given number of others are queued.
func (c *Claim) awaitSent(t *testing.T, waiting int) {
	t.Helper()
	awaitPipeline(t, c.store, func(*pipeline) bool { return c.queue.busy && len(c.queue.waiting) == waiting })
}

// requireAtRest requires that the pipeline has no writes and no senders.
func requireAtRest(t *testing.T, s *Store) {
	t.Helper()
	awaitPipeline(t, s, func(p *pipeline) bool { return p.inFlight == 0 })

	s.pipeline.mu.Lock()
	defer s.pipeline.mu.Unlock()
	require.Zero(t, s.pipeline.active)
	require.Empty(t, s.pipeline.ready)
}

// revokeLease revokes a keeper's lease and waits until the keeper has noticed it.
func revokeLease(t *testing.T, client *clientv3.Client, keeper *lease.Keeper) {
	t.Helper()
	term, err := keeper.Term(harness.Context(t))
	require.NoError(t, err)

	_, err = client.Revoke(harness.Context(t), term.ID())
	require.NoError(t, err)
	<-term.Done()
}

// delayCheckpointCopy delays the next request that writes a checkpoint at a sequence number.
func (s simulatedStore) delayCheckpointCopy(sequence int64) *lateRequest {
	return s.late.hold(fmt.Sprintf(`"sequence_number":%d`, sequence))
}

// concurrentCheckpoints are calls of [Claim.Checkpoint] in the background, one for each claim.
type concurrentCheckpoints struct {
	claims []*Claim
	errs   []error
	calls  sync.WaitGroup
}

// checkpointEach starts a checkpoint at a sequence number for each claim.
func checkpointEach(ctx context.Context, claims []*Claim, sequence int64) *concurrentCheckpoints {
	c := &concurrentCheckpoints{claims: claims, errs: make([]error, len(claims))}
	for i, claim := range claims {
		c.calls.Go(func() { c.errs[i] = claim.Checkpoint(ctx, tenure.At(sequence)) })
	}

	return c
}

// awaitFailures waits for all calls, and returns the errors of those that have failed, by partition.
func (c *concurrentCheckpoints) awaitFailures() map[string]error {
	c.calls.Wait()

	failures := map[string]error{}
	for i, err := range c.errs {
		if err != nil {
			failures[c.claims[i].record.PartitionID] = err
		}
	}

	return failures
}

// writerFixture is a store that owns partitions 0 to n-1 on a real etcd, and writes their checkpoints.
type writerFixture struct {
	t      *testing.T
	direct *clientv3.Client // the client of the keeper and the test
	store  *Store
	group  tenure.Group
	claims []*Claim // indexed by partition
}

// startWriter starts a store that owns this many partitions. The changes apply only to the store's client.
func startWriter(t *testing.T, endpoints []string, partitions int, changes ...func(*clientv3.Config)) *writerFixture {
	t.Helper()
	return startWriterOn(t, etcdtest.NewClient(t, endpoints, changes...), etcdtest.NewClient(t, endpoints), partitions)
}

// startWriterOn is like startWriter, for a store that sends its requests through client.
func startWriterOn(t *testing.T, client, direct *clientv3.Client, partitions int) *writerFixture {
	t.Helper()
	s := startStore(t, client, harness.StartKeeper(t, direct, 30*time.Second))
	group := harness.Group(t)
	claims := claimAll(t, s, group, "owner", harness.Partitions(partitions))

	return &writerFixture{t: t, direct: direct, store: s, group: group, claims: claims}
}

// stored returns the sequence numbers of the checkpoints in etcd, by partition.
func (f *writerFixture) stored() map[string]int64 {
	f.t.Helper()
	numbers, _ := sequences(f.t, f.direct, f.store, f.group)
	return numbers
}

package etcdstore

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/record"
)

// rules are the guarantees of every store, on any etcd. The files rules_*_test.go define them. Package storetest covers
// the stores for the Event Hubs SDKs.
var rules = []struct {
	name string
	test func(*rulesTest)
}{
	{"Claim_KeepsOwnersClaims", (*rulesTest).claimKeepsOwnersClaims},
	{"Claim_SkipsOtherOwnersPartitions", (*rulesTest).claimSkipsOtherOwnersPartitions},
	{"Claim_DetectsStolenPartition", (*rulesTest).claimDetectsStolenPartition},
	{"Claim_RecreatesDeletedRecord", (*rulesTest).claimRecreatesDeletedRecord},
	{"Claim_StealsOnlyUnchangedRecords", (*rulesTest).claimStealsOnlyUnchangedRecords},
	{"Claim_StealsNothingWithoutETag", (*rulesTest).claimStealsNothingWithoutETag},
	{"Claim_ReplacesRecordsWithoutOwner", (*rulesTest).claimReplacesRecordsWithoutOwner},
	{"Claim_HasOneWinner", (*rulesTest).claimHasOneWinner},
	{"Claim_HandlesThousandPartitions", (*rulesTest).claimHandlesThousandPartitions},
	{"Claim_RestartFencesPreviousRun", (*rulesTest).restartFencesPreviousRun},
	{"Claim_RestartKeepsReasonOfLastMove", (*rulesTest).restartKeepsReasonOfLastMove},
	{"Fence_GuardsCallersTransaction", (*rulesTest).fenceGuardsCallersTransaction},

	{"Checkpoint_LastCallWins", (*rulesTest).checkpointLastCallWins},
	{"Checkpoint_RejectsFormerOwner", (*rulesTest).checkpointRejectsFormerOwner},
	{"Checkpoint_RejectsFormerClaimOfSameOwner", (*rulesTest).checkpointRejectsFormerClaimOfSameOwner},
	{"Checkpoint_ConflictsWithTool", (*rulesTest).checkpointConflictsWithTool},
	{"Checkpoint_ValidatesPartitionAndPosition", (*rulesTest).checkpointValidatesPartitionAndPosition},
	{"Checkpoint_ConcurrentCallsAllReturn", (*rulesTest).checkpointConcurrentCallsAllReturn},
	{"StartCheckpoint_ReportsCorruptRecord", (*rulesTest).startReportsCorruptRecord},

	{"Release_WritesLastCheckpointAtomically", (*rulesTest).releaseWritesLastCheckpointAtomically},
	{"Release_RejectsOperationsWithoutPosition", (*rulesTest).releaseRejectsOperationsWithoutPosition},
	{"Release_HappensIfCheckpointIsRejected", (*rulesTest).releaseHappensIfCheckpointIsRejected},
	{"Release_LeavesOtherOwnersRecords", (*rulesTest).releaseLeavesOtherOwnersRecords},
}

// The rules hold regardless of etcd's size and request limits, of the key prefix, and of a namespace in the client.
func TestRules(t *testing.T) {
	t.Parallel()

	lowLimits := func(c *embed.Config) {
		c.MaxTxnOps = 16
		c.MaxRequestBytes = 8 << 10
	}

	for _, etcd := range []struct {
		name      string
		nodes     int
		prefix    string
		namespace string // to which etcd's namespace package confines the clients
		options   []etcdtest.Option
	}{
		{name: "one node", nodes: 1},
		{name: "three nodes", nodes: 3, prefix: record.DefaultPrefix},
		{name: "low limits", nodes: 1, prefix: "/a%2Fb/ü", options: []etcdtest.Option{lowLimits}},
		{name: "a namespace", nodes: 1, namespace: "team-a/"},
	} {
		t.Run(etcd.name, func(t *testing.T) {
			t.Parallel()
			cluster := etcdtest.StartCluster(t, etcd.nodes, etcd.options...)

			testRules(t, etcd.prefix, func() *clientv3.Client {
				client := cluster.Client(t)
				if etcd.namespace != "" {
					client.KV = namespace.NewKV(client.KV, etcd.namespace)
					client.Watcher = namespace.NewWatcher(client.Watcher, etcd.namespace)
					client.Lease = namespace.NewLease(client.Lease, etcd.namespace)
				}

				return client
			})
		})
	}
}

// The simulated etcd must follow the same rules as a real one, or the tests that use it would prove nothing.
func TestRules_SimulatedEtcd(t *testing.T) { //nolint:tparallel // Its subtests share two stores.
	t.Parallel()
	etcd := etcdsim.New(t, 1)

	testRules(t, "", func() *clientv3.Client {
		client, _ := etcd.Client()
		return client
	})
}

// testRules runs each rule as a subtest. They share two stores, and each has its own group.
func testRules(t *testing.T, prefix string, newClient func() *clientv3.Client) {
	t.Helper()

	// The leases outlast the pauses of a busy machine.
	open := func() *Store {
		client := newClient()
		return startStore(t, client, harness.StartKeeper(t, client, 20*time.Second), &Options{Prefix: prefix})
	}
	a := open()
	b := open()
	client := newClient()

	for i, rule := range rules {
		t.Run(rule.name, func(t *testing.T) {
			rule.test(&rulesTest{T: t, client: client, a: a, b: b, group: tenure.NewGroup("rules", strconv.Itoa(i))})
		})
	}
}

// rulesTest has two stores, like two processes, and its own group. Unless a rule says otherwise, the owner Ann uses
// store a, and Bob uses store b.
type rulesTest struct {
	*testing.T

	client *clientv3.Client // another client, such as an operator's
	a, b   *Store
	group  tenure.Group
}

// claim claims partitions, and returns the claims that the owner has afterwards.
func (t *rulesTest) claim(s *Store, owner string, partitions ...string) []*Claim {
	t.Helper()
	owned, err := s.Claim(t.Context(), t.group, owner, partitions, keep())
	require.NoError(t, err)

	return owned
}

// own claims partitions, and requires that the owner has all of them afterwards.
func (t *rulesTest) own(s *Store, owner string, partitions ...string) []*Claim {
	t.Helper()
	return claimAll(t.T, s, t.group, owner, partitions)
}

// restart replaces Ann's claim of a partition with a new one.
func (t *rulesTest) restart(partition string) *Claim {
	t.Helper()
	return claimAll(t.T, t.a, t.group, "ann", []string{partition}, &ClaimOptions{Restart: true})[0]
}

func (t *rulesTest) key(kind record.Kind, partition string) string {
	return t.a.session.Keys.Key(t.group, kind, partition)
}

// put writes a record without a lease, bypassing the stores.
func (t *rulesTest) put(kind record.Kind, partition, value string) {
	t.Helper()
	_, err := t.client.Put(t.Context(), t.key(kind, partition), value)
	require.NoError(t, err)
}

// deleteOwnership deletes an ownership record, bypassing the stores.
func (t *rulesTest) deleteOwnership(partition string) {
	t.Helper()
	_, err := t.client.Delete(t.Context(), t.key(record.KindOwnership, partition))
	require.NoError(t, err)
}

// effectKey returns a key for a caller's own operations, which only this rule uses.
func (t *rulesTest) effectKey() string { return "/effect/" + t.group.String() }

// modRevision returns the ModRevision of a key, which must exist.
func (t *rulesTest) modRevision(key string) int64 {
	t.Helper()
	found, err := t.client.Get(t.Context(), key)
	require.NoError(t, err)
	require.Len(t, found.Kvs, 1, key)

	return found.Kvs[0].ModRevision
}

// positions returns the sequence numbers of the stored checkpoints, by partition.
func (t *rulesTest) positions() map[string]int64 {
	t.Helper()
	positions, _ := sequences(t.T, t.client, t.a, t.group)

	return positions
}

package etcdstore

import (
	"fmt"
	"strconv"
	"sync"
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
	"github.com/tenure-go/tenure/lease"
)

// rules are the guarantees of every store, on any etcd. Package storetest covers the stores for the Event Hubs SDKs.
var rules = []struct {
	name string
	test func(*rulesTest)
}{
	{"a claim returns what the owner has afterwards", func(t *rulesTest) {
		ids := []string{"2", "0", "1"}
		first := claimAll(t.T, t.a, t.group, "ann", ids)
		again := claimAll(t.T, t.a, t.group, "ann", append(ids, "3"))
		for i, o := range first {
			require.Same(t, o, again[i])
		}
		require.Empty(t, t.claim(t.b, "bob", ids...))
		require.Empty(t, t.claim(t.a, "bob", ids...), "owners that share a store are others to each other")

		take(t.T, t.b, "bob", first[1])
		require.NoError(t, first[1].Err(), "nobody has asked etcd yet")
		left := t.claim(t.a, "ann", ids...)
		require.Equal(t, []*Claim{first[0], first[2]}, left)
		<-first[1].Context().Done()
		require.ErrorIs(t, first[1].Err(), tenure.ErrOwnershipLost)
	}},
	{"a partition whose record was deleted is claimed again", func(t *rulesTest) {
		first := claimAll(t.T, t.a, t.group, "ann", []string{"0", "1"})
		t.delete(record.KindOwnership, "0")
		again := claimAll(t.T, t.a, t.group, "ann", []string{"0", "1"})
		require.NotSame(t, first[0], again[0])
		require.Same(t, first[1], again[1])
		require.ErrorIs(t, first[0].Err(), tenure.ErrOwnershipLost)
	}},
	{"a claim takes what has not changed since it was listed", func(t *rulesTest) {
		old := claimAll(t.T, t.a, t.group, "ann", harness.Partitions(4))
		listed, err := t.b.ListOwnership(t.Context(), t.group)
		require.NoError(t, err)
		claimAll(t.T, t.a, t.group, "ann", []string{"1"}, &ClaimOptions{Restart: true})
		require.NoError(t, old[2].Release(t.Context(), tenure.Position{}))
		listed[3].ETag = "0" + listed[3].ETag
		taken, err := t.b.Claim(t.Context(), t.group, "bob", harness.Partitions(4), &ClaimOptions{Steal: listed})
		require.NoError(t, err)
		require.Equal(t, []string{"0", "2"}, idsOf(taken), "as listed, and unowned since")
		require.Equal(t, "ann", taken[0].Record().PreviousOwner)
		require.Equal(t, "taken from its owner", taken[0].Record().Reason)

		exact := &ClaimOptions{Steal: []tenure.Ownership{{Group: t.group, PartitionID: "0"}}}
		lost, err := t.a.Claim(t.Context(), t.group, "ann", []string{"0"}, exact)
		require.NoError(t, err)
		require.Empty(t, lost, "there is a record")
	}},
	{"records without an owner are unowned", func(t *rulesTest) {
		take(t.T, t.a, "", claimAll(t.T, t.a, t.group, "ann", []string{"relinquished"})...)
		t.put(record.KindOwnership, "without a lease", `{"owner_id": "ann", "last_modified_time": "2026-01-02T03:04:05Z"}`)
		t.put(record.KindOwnership, "corrupt", `{`)
		claimAll(t.T, t.b, t.group, "bob", []string{"relinquished", "without a lease", "corrupt"})
	}},
	{"one of many concurrent claims wins", func(t *rulesTest) {
		const callers = 20
		won := make([][]*Claim, callers)
		var claiming sync.WaitGroup
		for i := range callers {
			claiming.Go(func() {
				s := []*Store{t.a, t.b}[i%2]
				won[i], _ = s.Claim(t.Context(), t.group, fmt.Sprint("owner ", i), harness.Partitions(8), nil)
			})
		}
		claiming.Wait()
		all := map[string]bool{}
		for _, owned := range won {
			for _, o := range owned {
				require.False(t, all[o.record.PartitionID], "partition %s has two owners", o.record.PartitionID)
				all[o.record.PartitionID] = true
			}
		}
		require.Len(t, all, 8)
	}},
	{"a thousand partitions are claimed in one call", func(t *rulesTest) {
		ids := harness.Partitions(1100)
		claimAll(t.T, t.a, t.group, "ann", ids)
		claimAll(t.T, t.a, t.group, "ann", ids)
		requireKept(t.T, t.a, t.group, ids...)
	}},
	{"an owner writes, and nobody else", func(t *rulesTest) {
		first := claimAll(t.T, t.a, t.group, "ann", []string{"0"})[0]
		for _, n := range []int64{1, 2, 5, 3} { // An owner may go back.
			require.NoError(t, first.Checkpoint(t.Context(), tenure.At(n)))
			require.Equal(t, map[string]int64{"0": n}, t.positions())
		}
		second := take(t.T, t.b, "bob", first)[0]
		for range 2 {
			require.ErrorIs(t, first.Checkpoint(t.Context(), tenure.At(4)), tenure.ErrOwnershipLost)
		}
		start, found, err := second.StartCheckpoint()
		require.NoError(t, err)
		require.True(t, found)
		require.Equal(t, "ann", start.OwnerID)
		require.EqualValues(t, 3, start.Position.SequenceNumber())
		third := take(t.T, t.a, "ann", second)[0]
		require.NoError(t, third.Checkpoint(t.Context(), tenure.At(6)))
		require.ErrorIs(t, first.Checkpoint(t.Context(), tenure.At(4)), tenure.ErrOwnershipLost,
			"it is not the owner that follows")
		require.ErrorIs(t, second.Checkpoint(t.Context(), tenure.At(4)), tenure.ErrOwnershipLost)
		require.Equal(t, map[string]int64{"0": 6}, t.positions())
	}},
	{"a restart ends what the last run has left behind", func(t *rulesTest) {
		first := claimAll(t.T, t.a, t.group, "ann", []string{"0"}, &ClaimOptions{
			Explain: func(string) (string, string) { return "ann has joined", "bob" },
		})[0]
		require.NoError(t, first.Checkpoint(t.Context(), tenure.At(1)))
		second := claimAll(t.T, t.a, t.group, "ann", []string{"0"}, &ClaimOptions{Restart: true})[0]
		require.ErrorIs(t, first.Err(), tenure.ErrOwnershipLost)
		require.ErrorIs(t, first.Checkpoint(t.Context(), tenure.At(2)), tenure.ErrOwnershipLost)
		start, _, err := second.StartCheckpoint()
		require.NoError(t, err)
		require.EqualValues(t, 1, start.Position.SequenceNumber())
		require.NoError(t, second.Checkpoint(t.Context(), tenure.At(3)))
		require.Equal(t, "ann has joined", second.Record().Reason, "the partition has not moved")
		require.Equal(t, "bob", second.Record().PreviousOwner)
		require.True(t, first.Record().Since.Equal(second.Record().Since))
	}},
	{"an owner notices that a tool has written its checkpoint", func(t *rulesTest) {
		owned := claimAll(t.T, t.a, t.group, "ann", []string{"none", "some"})
		require.NoError(t, owned[1].Checkpoint(t.Context(), tenure.At(1)))
		for _, o := range owned {
			require.NoError(t, t.b.SetCheckpoint(t.Context(), atOf(t.group, o.record.PartitionID, 50)))
			for range 2 {
				require.ErrorIs(t, o.Checkpoint(t.Context(), tenure.At(60)), tenure.ErrCheckpointConflict)
			}
			require.ErrorIs(t, o.Err(), tenure.ErrCheckpointConflict)
		}
		require.Equal(t, map[string]int64{"none": 50, "some": 50}, t.positions())
		for _, o := range claimAll(t.T, t.a, t.group, "ann", []string{"none", "some"}) {
			start, _, err := o.StartCheckpoint()
			require.NoError(t, err)
			require.EqualValues(t, 50, start.Position.SequenceNumber())
			require.NoError(t, o.Checkpoint(t.Context(), tenure.At(51)))
		}
	}},
	{"a checkpoint names its own partition, or none", func(t *rulesTest) {
		o := claimAll(t.T, t.a, t.group, "ann", []string{"0"})[0]
		require.NoError(t, o.WriteCheckpoint(t.Context(), atOf(t.group, "0", 1)))
		require.ErrorIs(t, o.WriteCheckpoint(t.Context(), atOf(t.group, "1", 1)), tenure.ErrInvalidArgument)
		elsewhere := t.group
		elsewhere.Stream = "invoices"
		require.ErrorIs(t, o.WriteCheckpoint(t.Context(), atOf(elsewhere, "0", 1)), tenure.ErrInvalidArgument)
		require.ErrorIs(t, o.WriteCheckpoint(t.Context(), tenure.Checkpoint{}), tenure.ErrInvalidArgument)
	}},
	{"the last checkpoint and the release are one", func(t *rulesTest) {
		o, last := claimAll(t.T, t.a, t.group, "ann", []string{"0"})[0], at(7)
		effect := "/effect/" + t.group.String()
		require.ErrorIs(t, o.Release(t.Context(), tenure.Position{}, clientv3.OpPut(effect, "")), tenure.ErrInvalidArgument)
		require.NoError(t, o.ReleaseWithCheckpoint(t.Context(), last, clientv3.OpPut(effect, "")))
		require.ErrorIs(t, o.Err(), tenure.ErrOwnershipLost)
		revisions := map[int64]bool{}
		for _, key := range []string{effect, t.key(record.KindCheckpoint, "0")} {
			found, err := t.client.Get(t.Context(), key)
			require.NoError(t, err)
			revisions[found.Kvs[0].ModRevision] = true
		}
		require.Len(t, revisions, 1)
		require.ErrorIs(t, o.Checkpoint(t.Context(), tenure.At(8)), tenure.ErrOwnershipLost)
		start, _, err := claimAll(t.T, t.b, t.group, "bob", []string{"0"})[0].StartCheckpoint()
		require.NoError(t, err)
		require.EqualValues(t, 7, start.Position.SequenceNumber())
	}},
	{"a release counts, also if its last checkpoint is rejected", func(t *rulesTest) {
		owned, last := claimAll(t.T, t.a, t.group, "ann", harness.Partitions(3)), at(7)
		require.NoError(t, t.b.SetCheckpoint(t.Context(), atOf(t.group, "0", 50)))
		require.ErrorIs(t, owned[0].ReleaseWithCheckpoint(t.Context(), last), tenure.ErrCheckpointConflict)
		never := clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.Version("/never"), ">", 0)}, nil, nil)
		require.ErrorIs(t, owned[1].ReleaseWithCheckpoint(t.Context(), last, never), tenure.ErrCompareFailed)
		require.ErrorIs(t, owned[2].ReleaseWithCheckpoint(t.Context(), tenure.Checkpoint{}), tenure.ErrInvalidArgument)
		claimAll(t.T, t.b, t.group, "bob", harness.Partitions(3))
		require.Equal(t, map[string]int64{"0": 50}, t.positions())
	}},
	{"a release takes nothing from another owner", func(t *rulesTest) {
		owned := claimAll(t.T, t.a, t.group, "ann", harness.Partitions(200))
		taken := take(t.T, t.b, "bob", owned[:50]...)
		for range 2 { // Releasing again does nothing.
			require.NoError(t, t.a.Release(t.Context(), owned[:150]...))
		}
		require.NoError(t, t.a.Release(t.Context()))
		require.Len(t, kept(t.b, t.group), len(taken))
		claimAll(t.T, t.b, t.group, "bob", harness.Partitions(150))
		claimAll(t.T, t.a, t.group, "ann", idsOf(owned[150:]))
	}},
	{"a fence guards a transaction of one's own", func(t *rulesTest) {
		holds := func(o *Claim) bool {
			answer, err := t.client.Txn(t.Context()).If(o.Fence()).Then(clientv3.OpPut("/effect/"+t.group.String(), "")).Commit()
			require.NoError(t, err)
			return answer.Succeeded
		}
		first := claimAll(t.T, t.a, t.group, "ann", []string{"0"})[0]
		require.True(t, holds(first))
		second := take(t.T, t.b, "bob", first)[0]
		require.False(t, holds(first))
		require.True(t, holds(second))
		require.NoError(t, second.Release(t.Context(), tenure.Position{}))
		require.False(t, holds(second))
	}},
	{"an owner does not start at an unreadable checkpoint", func(t *rulesTest) {
		t.put(record.KindCheckpoint, "0", "{")
		_, found, err := claimAll(t.T, t.a, t.group, "ann", []string{"0"})[0].StartCheckpoint()
		require.False(t, found)
		var corrupt *tenure.RecordError
		require.ErrorAs(t, err, &corrupt)
		require.Equal(t, t.key(record.KindCheckpoint, "0"), corrupt.Key)
		_, err = t.a.ListCheckpoints(t.Context(), t.group)
		require.ErrorIs(t, err, tenure.ErrCorruptRecord)
	}},
	{"checkpoints that wait together all return", func(t *rulesTest) {
		const callers = 64
		o := claimAll(t.T, t.a, t.group, "ann", []string{"0"})[0]
		write := func() []error {
			errs := make([]error, callers)
			var writing sync.WaitGroup
			for i := range callers {
				writing.Go(func() { errs[i] = o.Checkpoint(t.Context(), tenure.At(int64(i))) })
			}
			writing.Wait()
			return errs
		}
		require.Equal(t, make([]error, callers), write())
		take(t.T, t.b, "bob", o)
		for _, err := range write() {
			require.ErrorIs(t, err, tenure.ErrOwnershipLost)
		}
	}},
}

// rulesTest has two stores, like two processes, and its own group.
type rulesTest struct {
	*testing.T

	client *clientv3.Client
	a, b   *Store
	group  tenure.Group
}

func TestRules(t *testing.T) {
	t.Parallel()
	for _, etcd := range []struct {
		name    string
		members int
		prefix  string
		part    string // of etcd, to which the client is confined by etcd's namespace package
		options []etcdtest.Option
	}{
		{name: "one member", members: 1},
		{name: "three members", members: 3, prefix: record.DefaultPrefix},
		{name: "low limits", members: 1, prefix: "/a%2Fb/ü", options: []etcdtest.Option{func(c *embed.Config) {
			c.MaxTxnOps = 16
			c.MaxRequestBytes = 8 << 10
		}}},
		{name: "a namespace", members: 1, part: "team-a/"},
	} {
		t.Run(etcd.name, func(t *testing.T) {
			t.Parallel()
			cluster := etcdtest.StartCluster(t, etcd.members, etcd.options...)
			testRules(t, etcd.prefix, func() *clientv3.Client {
				client := cluster.Client(t)
				if etcd.part != "" {
					client.KV = namespace.NewKV(client.KV, etcd.part)
					client.Watcher = namespace.NewWatcher(client.Watcher, etcd.part)
					client.Lease = namespace.NewLease(client.Lease, etcd.part)
				}
				return client
			})
		})
	}
}

// The simulated etcd must follow the same rules as a real one.
func TestRules_SimulatedEtcd(t *testing.T) { //nolint:tparallel // Its subtests share two stores.
	t.Parallel()
	etcd := etcdsim.New(t, 1)
	testRules(t, "", func() *clientv3.Client {
		client, _ := etcd.Client()
		return client
	})
}

func testRules(t *testing.T, prefix string, newClient func() *clientv3.Client) {
	t.Helper()
	open := func() *Store { // Its lease outlasts pauses of a busy machine.
		client := newClient()
		return startStore(t, client, harness.StartKeeper(t, client, 20*time.Second), &Options{Prefix: prefix})
	}
	a, b, client := open(), open(), newClient()
	for i, rule := range rules {
		t.Run(rule.name, func(t *testing.T) {
			rule.test(&rulesTest{T: t, client: client, a: a, b: b, group: tenure.NewGroup("rules", strconv.Itoa(i))})
		})
	}
}

// claim claims partitions, and returns the owner's claims.
func (t *rulesTest) claim(s *Store, owner string, partitions ...string) []*Claim {
	t.Helper()
	owned, err := s.Claim(t.Context(), t.group, owner, partitions, keep())
	require.NoError(t, err)
	return owned
}

func (t *rulesTest) key(kind record.Kind, partition string) string {
	return t.a.session.Keys.Key(t.group, kind, partition)
}

func (t *rulesTest) put(kind record.Kind, partition, value string) {
	t.Helper()
	_, err := t.client.Put(t.Context(), t.key(kind, partition), value)
	require.NoError(t, err)
}

func (t *rulesTest) delete(kind record.Kind, partition string) {
	t.Helper()
	_, err := t.client.Delete(t.Context(), t.key(kind, partition))
	require.NoError(t, err)
}

func (t *rulesTest) positions() map[string]int64 {
	t.Helper()
	positions, _ := sequences(t.T, t.client, t.a, t.group)
	return positions
}

func TestNewWithKeeper_RejectsKeeperInUse(t *testing.T) {
	t.Parallel()
	client := etcdtest.NewClient(t, etcdtest.Shared())
	keeper := harness.StartKeeper(t, client, 10*time.Second)
	s := startStore(t, client, keeper)
	_, err := NewWithKeeper(client, keeper, nil)
	require.ErrorIs(t, err, lease.ErrInUse)

	require.NoError(t, s.Close(t.Context()))
	require.NoError(t, s.Close(t.Context()), "closing again does nothing")
	_, err = s.ListOwnership(t.Context(), harness.Group(t))
	require.ErrorIs(t, err, tenure.ErrClosed)
	_, err = NewWithKeeper(client, keeper, nil)
	require.ErrorIs(t, err, lease.ErrKeeperClosed, "a store closes its keeper")
}

func TestStore_WithoutKeeper(t *testing.T) {
	t.Parallel()
	s, group := startStore(t, etcdtest.NewClient(t, etcdtest.Shared()), nil), harness.Group(t)
	_, err := s.Claim(t.Context(), group, "ann", []string{"0"}, nil)
	require.ErrorIs(t, err, ErrNoKeeper)
	require.NoError(t, s.SetCheckpoint(t.Context(), atOf(group, "0", 7)))
	listed, err := s.ListCheckpoints(t.Context(), group)
	require.NoError(t, err)
	require.Len(t, listed, 1)
}

func TestNew_ReportsAllInvalidOptions(t *testing.T) {
	t.Parallel()
	client := etcdtest.NewClient(t, etcdtest.Shared())
	_, err := New(t.Context(), client, &Options{LeaseTTL: 1500 * time.Millisecond})
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)

	_, err = New(t.Context(), client, &Options{Prefix: "//", LeaseTTL: -time.Second})
	require.ErrorContains(t, err, "Prefix")
	require.ErrorContains(t, err, `Options.LeaseTTL is "-1s"`)
}

func TestNewWithKeeper_ReportsAllInvalidOptions(t *testing.T) {
	t.Parallel()
	_, err := NewWithKeeper(nil, nil, &Options{Prefix: "//"})
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	require.ErrorContains(t, err, "Prefix")
	require.ErrorContains(t, err, "client")
	_, err = NewWithKeeper(etcdtest.NewClient(t, etcdtest.Shared()), nil, &Options{Prefix: "\xff"})
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
}

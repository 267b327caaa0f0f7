package admin

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/lease"
)

// Each scenario reads from top to bottom: what processes do, and then all keys of their group in etcd.

// scenario is a group on a dedicated etcd.
type scenario struct {
	t      *testing.T
	client *clientv3.Client
	group  tenure.Group
	leases map[clientv3.LeaseID]string // whose it is
}

// process is a process with a lease and a store.
type process struct {
	*scenario

	name   string
	keeper *lease.Keeper
	store  *stores
}

func newScenario(t *testing.T) *scenario {
	t.Helper()
	t.Parallel()
	return &scenario{
		t,
		etcdtest.Start(t).Client(t),
		tenure.NewGroup("orders", "billing"),
		make(map[clientv3.LeaseID]string),
	}
}

func (s *scenario) process(name string) *process {
	s.t.Helper()
	keeper := harness.StartKeeper(s.t, s.client, 10*time.Second)
	term, err := keeper.Term(harness.Context(s.t))
	require.NoError(s.t, err)
	s.leases[term.ID()] = name
	return &process{s, name, keeper, startStore(s.t, s.client, keeper, nil)}
}

// claim claims a partition by the etag of its present record, empty if there is none.
func (p *process) claim(partition, etag string) *etcdstore.Claim {
	p.t.Helper()
	claim := tenure.Ownership{Group: p.group, PartitionID: partition, OwnerID: p.name, ETag: etag}
	return claimAll(p.t, p.store, []tenure.Ownership{claim})[0]
}

// changing matches the values that differ from run to run.
var changing = regexp.MustCompile(`,?"(last_modified_time|claim_id|write_id|set_at|started_at)":"[^"]*"`)

// requireKeys compares the group's keys and values, one per line, ignoring times and identifiers.
func (s *scenario) requireKeys(want string) {
	s.t.Helper()
	prefix := "/tenure/v1/local/orders/billing/"
	found, err := s.client.Get(harness.Context(s.t), prefix, clientv3.WithPrefix())
	require.NoError(s.t, err)
	var got []string
	for _, kv := range found.Kvs {
		line := strings.TrimPrefix(string(kv.Key), prefix) + " " + changing.ReplaceAllString(string(kv.Value), "")
		if kv.Lease != 0 {
			line += " on the lease of " + s.leases[clientv3.LeaseID(kv.Lease)]
		}
		got = append(got, line)
	}
	var lines []string
	for line := range strings.Lines(strings.TrimSpace(want)) {
		lines = append(lines, strings.TrimSpace(line))
	}
	require.Equal(s.t, lines, got)
}

func TestScenario_PartitionHandover(t *testing.T) {
	s := newScenario(t)
	a, b := s.process("a"), s.process("b")

	owned := a.claim("0", "")
	s.requireKeys(`
		ownership/0 {"owner_id":"a","reason":"it was unowned"} on the lease of a
	`)

	require.NoError(t, owned.WriteCheckpoint(harness.Context(t), at(41)))
	s.requireKeys(`
		checkpoint/0 {"sequence_number":41,"owner_id":"a"}
		ownership/0 {"owner_id":"a","reason":"it was unowned"} on the lease of a
	`)

	require.NoError(t, a.store.Release(harness.Context(t), owned))
	s.requireKeys(`
		checkpoint/0 {"sequence_number":41,"owner_id":"a"}
	`)

	start, found, err := b.claim("0", "").StartCheckpoint()
	require.NoError(t, err)
	require.True(t, found)
	require.Equal(t, int64(41), start.Position.SequenceNumber())
	s.requireKeys(`
		checkpoint/0 {"sequence_number":41,"owner_id":"a"}
		ownership/0 {"owner_id":"b","reason":"it was unowned"} on the lease of b
	`)
}

func TestScenario_LateCheckpointIsRejected(t *testing.T) {
	s := newScenario(t)
	a, b := s.process("a"), s.process("b")

	old := a.claim("0", "")
	require.NoError(t, old.WriteCheckpoint(harness.Context(t), at(41)))
	owned := b.claim("0", old.Record().ETag) // b has listed the group and takes the partition
	require.NoError(t, owned.WriteCheckpoint(harness.Context(t), at(50)))

	require.ErrorIs(t, old.WriteCheckpoint(harness.Context(t), at(42)), tenure.ErrOwnershipLost)
	s.requireKeys(`
		checkpoint/0 {"sequence_number":50,"owner_id":"b"}
		ownership/0 {"owner_id":"b"} on the lease of b
	`)
}

func TestScenario_ProcessDies(t *testing.T) {
	s := newScenario(t)
	a, b := s.process("a"), s.process("b")

	require.NoError(t, a.claim("0", "").WriteCheckpoint(harness.Context(t), at(41)))
	b.claim("1", "")
	require.NoError(t, a.keeper.Close(harness.Context(t))) // as when its lease expires
	s.requireKeys(`
		checkpoint/0 {"sequence_number":41,"owner_id":"a"}
		ownership/1 {"owner_id":"b","reason":"it was unowned"} on the lease of b
	`)
}

func TestScenario_OperatorDrainsMember(t *testing.T) {
	s := newScenario(t)
	a := s.process("a")
	_, err := a.store.Join(harness.Context(t), s.group, groups.Stream,
		groups.MemberRecord{OwnerID: "a", Instance: "1", Weight: 1})
	require.NoError(t, err)
	require.NoError(t, a.store.AddPartitions(harness.Context(t), s.group, []string{"1", "0"}))

	operator := startStore(t, s.client, nil, nil)
	require.NoError(t,
		SetControl(harness.Context(t), operator.Store, s.group, groups.Drain,
			groups.Control{Reason: "kernel update", SetBy: "ann"}, "a"))
	s.requireKeys(`
		control/changes {}
		control/drain/a {"reason":"kernel update","set_by":"ann"}
		control/kind {"kind":"stream"}
		control/partitions {"partitions":["0","1"]}
		control/program {"name":""}
		member/a {"owner_id":"a","instance":"1","weight":1,"capacity":0} on the lease of a
	`)

	require.NoError(t, RemoveControl(harness.Context(t), operator.Store, s.group, groups.Drain, "a"))
	s.requireKeys(`
		control/changes {}
		control/kind {"kind":"stream"}
		control/partitions {"partitions":["0","1"]}
		control/program {"name":""}
		member/a {"owner_id":"a","instance":"1","weight":1,"capacity":0} on the lease of a
	`)
}

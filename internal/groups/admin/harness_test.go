package admin

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/lease"
)

func TestMain(m *testing.M) {
	etcdtest.Main(m)
}

var aTime = time.Date(2026, 3, 1, 12, 34, 56, 789012345, time.UTC)

// stores holds both stores of a process, which share one session.
type stores struct {
	*groups.Store
	*ownerships
}

type ownerships = etcdstore.Store

func (s *stores) Close(ctx context.Context) error { return s.ownerships.Close(ctx) }

// startStore starts the stores of a process, on the given client. Without a keeper they cannot claim.
func startStore(
	t *testing.T, client *clientv3.Client, keeper *lease.Keeper, options ...*etcdstore.Options,
) *stores {
	t.Helper()
	s, err := etcdstore.NewWithKeeper(client, keeper, append(options, nil)[0])
	require.NoError(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), harness.Timeout)
		defer cancel()
		require.NoError(t, s.Close(ctx))
	})
	return &stores{groups.New(s.Session()), s}
}

// claimAll claims partitions for one owner, with their etags if they have any, and requires that all claims win.
func claimAll(t *testing.T, s *stores, claims []tenure.Ownership) []*etcdstore.Claim {
	t.Helper()
	ids, records := make([]string, len(claims)), make([]tenure.Ownership, len(claims))
	for i, o := range claims {
		ids[i], records[i] = o.PartitionID, tenure.Ownership{Group: o.Group, PartitionID: o.PartitionID, ETag: o.ETag}
	}
	won, err := s.Claim(harness.Context(t), claims[0].Group, claims[0].OwnerID, ids,
		&etcdstore.ClaimOptions{Steal: records, Restart: true})
	require.NoError(t, err)
	require.Len(t, won, len(claims))
	return won
}

// recordsOf returns the records of ownerships.
func recordsOf(owned []*etcdstore.Claim) []tenure.Ownership {
	records := make([]tenure.Ownership, len(owned))
	for i, o := range owned {
		records[i] = o.Record()
	}
	return records
}

// at returns a position in a partition.
func at(sequence int64) tenure.Checkpoint { return tenure.Checkpoint{Position: tenure.At(sequence)} }

// awaitMirror waits until done returns true for the mirror's snapshot.
func awaitMirror(t *testing.T, m *Mirror, done func(*groups.Snapshot) bool) *groups.Snapshot {
	t.Helper()
	ctx := harness.Context(t)
	for {
		snapshot := m.Snapshot()
		if done(snapshot) {
			return snapshot
		}
		select {
		case <-snapshot.Changed():
			require.NoError(t, m.Err())
		case <-ctx.Done():
			t.Fatalf("the mirror stays at %+v", snapshot)
		}
	}
}

func memberNamed(owner, instance string) groups.MemberRecord {
	return groups.MemberRecord{OwnerID: owner, Instance: instance, Weight: 1, StartedAt: aTime}
}

// startMember starts a store that can join, with a separate lease.
func startMember(t *testing.T, client *clientv3.Client) *stores {
	t.Helper()
	return startStore(t, client, harness.StartKeeper(t, client, 10*time.Second), nil)
}

func join(t *testing.T, s *stores, group tenure.Group, member groups.MemberRecord) *groups.Presence {
	t.Helper()
	p, err := s.Join(harness.Context(t), group, groups.Stream, member)
	require.NoError(t, err)
	return p
}

// recordAt returns the record at a key, nil if there is none.
func recordAt(t *testing.T, client *clientv3.Client, key string) *mvccpb.KeyValue {
	t.Helper()
	resp, err := client.Get(harness.Context(t), key)
	require.NoError(t, err)
	if len(resp.Kvs) == 0 {
		return nil
	}
	return resp.Kvs[0]
}

func leaseOf(t *testing.T, s *stores) clientv3.LeaseID {
	t.Helper()
	term, err := s.Store.Session.Keeper.Term(harness.Context(t))
	require.NoError(t, err)
	return term.ID()
}

// revisionNow returns etcd's revision, which changes only with writes.
func revisionNow(t *testing.T, client *clientv3.Client) int64 {
	t.Helper()
	resp, err := client.Get(harness.Context(t), "/now")
	require.NoError(t, err)
	return resp.Header.Revision
}

// becomePlanner elects a planner. Tests that write as the planner run in virtual time: on a busy machine, its lease of
// two seconds could expire, or a slow write could be retried, which both result in ErrNotPlanner.
func becomePlanner(t *testing.T, s *stores, group tenure.Group, who string) *groups.Planner {
	t.Helper()
	p, err := s.BecomePlanner(harness.Context(t), group, who, "")
	require.NoError(t, err)
	return p
}

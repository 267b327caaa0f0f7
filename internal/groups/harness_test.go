package groups

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/network"
	"github.com/tenure-go/tenure/lease"
)

func TestMain(m *testing.M) {
	etcdtest.Main(m)
}

var aTime = time.Date(2026, 3, 1, 12, 34, 56, 789012345, time.UTC)

// stores holds both stores of a process, which share one session.
type stores struct {
	*Store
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
	return &stores{New(s.Session()), s}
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

// distant is a process behind a bad network.
type distant struct {
	*stores

	road   *network.Route
	sent   *network.TxnCounter
	direct *clientv3.Client
	near   *stores // another one, on a good network
	group  tenure.Group
}

func startDistant(t *testing.T) *distant {
	t.Helper()
	cluster, _ := network.StartEtcd(t)
	d := &distant{sent: network.NewTxnCounter(), direct: cluster.Client(t), group: harness.Group(t)}
	d.road = network.NewRoute(t, cluster, d.sent.OnClient)
	d.stores = startStore(t, d.road.Client, harness.StartKeeper(t, d.direct, 10*time.Second))
	d.near = startStore(t, d.direct, harness.StartKeeper(t, d.direct, 10*time.Second))
	return d
}

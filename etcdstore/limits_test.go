package etcdstore

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/network"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/txn"
)

func opsLimit(s *Store) int {
	ops, _ := s.session.Txn.Limits.Get()
	return ops
}

func bytesLimit(s *Store) int {
	_, bytes := s.session.Txn.Limits.Get()
	return bytes
}

// TestLimits_AdaptToServer runs every operation with 1,000 partitions on servers whose request limits are below etcd's
// defaults. The first requests are rejected, and later ones fit.
func TestLimits_AdaptToServer(t *testing.T) { //nolint:gocognit // One sequential scenario.
	t.Parallel()
	for _, test := range []struct {
		ops, bytes uint
	}{{ops: 6}, {ops: 16, bytes: 4 << 10}} {
		t.Run(fmt.Sprintf("%d operations, %d bytes", test.ops, test.bytes), func(t *testing.T) {
			t.Parallel()
			group := harness.Group(t)
			client := etcdtest.Start(t, func(cfg *embed.Config) {
				if test.ops > 0 {
					cfg.MaxTxnOps = test.ops
				}
				if test.bytes > 0 {
					cfg.MaxRequestBytes = test.bytes
				}
			}).Client(t)
			s := startStore(t, client, harness.StartKeeper(t, client, 10*time.Second))
			won := claimAll(t, s, group, "owner", harness.Partitions(1000))

			// Of these, another store claims some and releases others.
			other := startStore(t, client, harness.StartKeeper(t, client, 10*time.Second))
			var stolen, gone []*Claim
			for i, o := range won {
				switch i % 5 {
				case 1:
					stolen = append(stolen, o)
				case 2:
					gone = append(gone, o)
				}
			}
			take(t, other, "other", stolen...)
			require.NoError(t, other.Release(harness.Context(t), take(t, other, "other", gone...)...))
			owned, err := s.Claim(harness.Context(t), group, "owner", harness.Partitions(1000), keep())
			require.NoError(t, err)
			lost := idsOf(stolen)
			notLost := slices.DeleteFunc(idsOf(won), func(id string) bool { return slices.Contains(lost, id) })
			require.Equal(t, notLost, idsOf(owned))

			errs := make([]error, len(won))
			var writing sync.WaitGroup
			for i, o := range won {
				writing.Go(func() { errs[i] = o.Checkpoint(harness.Context(t), tenure.At(1)) })
			}
			writing.Wait()
			for i := range won {
				if i%5 == 1 || i%5 == 2 {
					require.ErrorIs(t, errs[i], tenure.ErrOwnershipLost)
					errs[i] = nil
				}
			}
			for i, o := range owned {
				writing.Go(func() { errs[i] = errors.Join(errs[i], o.Checkpoint(harness.Context(t), tenure.At(2))) })
			}
			writing.Wait()
			require.NoError(t, errors.Join(errs...))
			numbers, _ := sequences(t, client, s, group)
			require.Len(t, numbers, len(owned))
			if test.ops > 0 {
				require.LessOrEqual(t, uint64(opsLimit(s)), uint64(test.ops)) //nolint:gosec // positive
			}
			if test.bytes > 0 {
				require.LessOrEqual(t, uint64(bytesLimit(s)), uint64(test.bytes)) //nolint:gosec // positive
			}
			require.GreaterOrEqual(t, bytesLimit(s), 1<<10)
			require.NoError(t, s.Release(harness.Context(t), owned...))
			require.Empty(t, kept(s, group))
			listed, err := s.ListOwnership(harness.Context(t), group)
			require.NoError(t, err)
			require.Len(t, listed, len(stolen))
		})
	}
}

// TestLimits_NotLoweredByCallerOperations makes etcd reject a caller's own operations. That must not lower the batch
// limits.
func TestLimits_NotLoweredByCallerOperations(t *testing.T) {
	t.Parallel()
	client := etcdtest.Start(t).Client(t)
	s := startStore(t, client, harness.StartKeeper(t, client, 10*time.Second))
	o := claimAll(t, s, harness.Group(t), "owner", []string{"0"})[0]
	large := []clientv3.Op{clientv3.OpPut("/large", strings.Repeat("x", 3<<20))}
	err := o.Checkpoint(harness.Context(t), tenure.At(1), large...)
	require.ErrorContains(t, err, "larger than max")
	require.NotErrorIs(t, err, tenure.ErrOutcomeUnknown)
	many := make([]clientv3.Op, 10_000)
	for i := range many {
		many[i] = clientv3.OpPut(fmt.Sprint("/many/", i), "")
	}
	s.session.Txn.AssumeSlow() // A busy machine takes long to send and to reject so many.
	err = o.Checkpoint(harness.Context(t), tenure.At(1), many...)
	require.ErrorContains(t, err, "too many operations")
	require.NotErrorIs(t, err, tenure.ErrOutcomeUnknown)
	twice := []clientv3.Op{clientv3.OpPut("/twice", ""), clientv3.OpPut("/twice", "")}
	err = o.Checkpoint(harness.Context(t), tenure.At(1), twice...)
	require.ErrorContains(t, err, "duplicate key")
	require.NoError(t, o.Checkpoint(harness.Context(t), tenure.At(2), twice[:1]...))
	require.Equal(t, txn.DefaultMaxOps, opsLimit(s))
	require.Equal(t, txn.DefaultMaxBytes, bytesLimit(s))
}

// TestStore_DeniedPartitionFailsAlone gives a user access to every partition but one.
func TestStore_DeniedPartitionFailsAlone(t *testing.T) {
	t.Parallel()
	cluster, group := etcdtest.Start(t), harness.Group(t)
	root := cluster.Client(t)
	keys, err := record.NewKeys("")
	require.NoError(t, err)
	const n, denied = 30, "17"
	ctx := harness.Context(t)
	_, err = root.UserAdd(ctx, "root", "secret")
	require.NoError(t, err)
	_, err = root.UserGrantRole(ctx, "root", "root")
	require.NoError(t, err)
	_, err = root.RoleAdd(ctx, "consumer")
	require.NoError(t, err)
	grant := func(from, to string, kind clientv3.PermissionType) {
		_, err := root.RoleGrantPermission(ctx, "consumer", from, to, kind)
		require.NoError(t, err)
	}
	all := keys.Prefix + "/"
	grant(all, clientv3.GetPrefixRangeEnd(all), clientv3.PermissionType(clientv3.PermRead))
	for _, kd := range []record.Kind{record.KindOwnership, record.KindCheckpoint} {
		before, after := keys.Key(group, kd, ""), keys.Key(group, kd, denied)
		grant(before, after, clientv3.PermissionType(clientv3.PermReadWrite))
		grant(after+"\x00", clientv3.GetPrefixRangeEnd(before), clientv3.PermissionType(clientv3.PermReadWrite))
	}
	_, err = root.UserAdd(ctx, "consumer", "secret")
	require.NoError(t, err)
	_, err = root.UserGrantRole(ctx, "consumer", "consumer")
	require.NoError(t, err)
	_, err = root.AuthEnable(ctx)
	require.NoError(t, err)

	client := cluster.Client(t, func(cfg *clientv3.Config) { cfg.Username, cfg.Password = "consumer", "secret" })
	s := startStore(t, client, harness.StartKeeper(t, client, 10*time.Second))
	won, err := s.Claim(harness.Context(t), group, "owner", harness.Partitions(n), nil)
	require.ErrorIs(t, err, tenure.ErrPermissionDenied)
	require.NotErrorIs(t, err, tenure.ErrOutcomeUnknown)
	require.Equal(t, slices.DeleteFunc(harness.Partitions(n), func(id string) bool { return id == denied }), idsOf(won))

	errs := make([]error, n)
	var writing sync.WaitGroup
	for i, id := range harness.Partitions(n) {
		writing.Go(func() { errs[i] = s.SetCheckpoint(harness.Context(t), atOf(group, id, 1)) })
	}
	writing.Wait()
	for i, err := range errs {
		if harness.Partitions(n)[i] == denied {
			require.ErrorIs(t, err, tenure.ErrPermissionDenied)
			require.NotErrorIs(t, err, tenure.ErrOutcomeUnknown)
			continue
		}
		require.NoError(t, err)
	}
	require.Equal(t, txn.DefaultMaxOps, opsLimit(s))
	require.NoError(t, s.Release(harness.Context(t), won...))
}

// TestClaim_LeaseRevokedInFlight revokes the lease while claims are in flight.
func TestClaim_LeaseRevokedInFlight(t *testing.T) {
	t.Parallel()
	d := startDistantFor(t, 3*time.Second)
	claimAll(t, d.Store, d.group, "owner", []string{"kept"})
	term, err := d.session.Keeper.Term(harness.Context(t))
	require.NoError(t, err)
	before := d.sent.IDs()
	d.cut()
	var won []*Claim
	var claiming error
	var returned sync.WaitGroup
	ids := append(harness.Partitions(10), "kept")
	returned.Go(func() { won, claiming = d.Claim(harness.Context(t), d.group, "owner", ids, nil) })
	d.sent.Wait(t, "the claims",
		func(counts map[string]network.TxnCount) bool { return len(counts) >= len(before)+len(ids)-1 })
	d.road.AwaitHeld(t, slices.DeleteFunc(d.sent.IDs(), func(id string) bool { return slices.Contains(before, id) }))
	_, err = d.direct.Revoke(harness.Context(t), term.ID())
	require.NoError(t, err)
	d.road.Deliver()
	returned.Wait()
	require.NoError(t, claiming)
	require.Equal(t, ids, idsOf(won), "under the next lease")
	require.Error(t, term.Err())
	requireKept(t, d.Store, d.group, ids...)
}

// TestLimits_OnlyDecrease reduces the limits from many goroutines concurrently.
func TestLimits_OnlyDecrease(t *testing.T) {
	t.Parallel()
	client := etcdtest.Start(t, func(cfg *embed.Config) { cfg.MaxTxnOps = 5 }).Client(t)
	group := harness.Group(t)
	s := startStore(t, client, harness.StartKeeper(t, client, 10*time.Second))
	var claiming sync.WaitGroup
	for call := range 8 {
		claiming.Go(func() {
			ids := harness.Partitions(100)
			for i := range ids {
				ids[i] = fmt.Sprintf("%d-%s", call, ids[i])
			}
			won, err := s.Claim(context.Background(), group, "owner", ids, nil)
			require.NoError(t, err)
			require.Equal(t, ids, idsOf(won))
		})
	}
	claiming.Wait()
	require.LessOrEqual(t, opsLimit(s), 5)
	require.GreaterOrEqual(t, opsLimit(s), 2)
	requireNobodyIdle(t, s, group)
}

// TestClaim_BatchesDifferentReasons checks that claims with different reasons are batched like claims with the same
// one.
func TestClaim_BatchesDifferentReasons(t *testing.T) {
	t.Parallel()
	sent := network.NewTxnCounter()
	client := etcdtest.Start(t).Client(t, sent.OnClient)
	s := startStore(t, client, harness.StartKeeper(t, client, 10*time.Second))
	const transactions = 8
	group, ids := harness.Group(t), harness.Partitions(transactions*txn.DefaultMaxOps)
	explain := func(id string) (reason, previousOwner string) {
		number, _ := strconv.Atoi(id)
		return fmt.Sprintf("left by %d", number%36), ""
	}
	var counting sync.Mutex
	requests, seen := map[bool]int{}, map[string]bool{} // requests with and without reasons
	withReasons := false
	sent.SetHooks(func(req *pb.TxnRequest) { // a busy machine may have some of them sent again
		counting.Lock()
		defer counting.Unlock()
		before := len(seen)
		maps.Copy(seen, network.IDsIn(req))
		if len(seen) > before {
			requests[withReasons]++
		}
	}, nil)
	require.NoError(t, s.Release(harness.Context(t), claimAll(t, s, group, "owner", ids)...))
	counting.Lock()
	withReasons = true
	counting.Unlock()
	won := claimAll(t, s, group, "owner", ids, &ClaimOptions{Explain: explain})
	require.Equal(t, requests[false], requests[true])
	listed, err := s.ListOwnership(harness.Context(t), group)
	require.NoError(t, err)
	reasons := make(map[string]string, len(listed))
	for _, o := range listed {
		reasons[o.PartitionID] = o.Reason
	}
	for i, o := range won {
		reason, _ := explain(ids[i])
		require.Equal(t, reason, o.Record().Reason)
		require.Equal(t, reason, reasons[ids[i]])
	}
}

package etcdstore

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/network"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/txn"
)

// lateCopies is how many late copies each of these tests makes by default.
const lateCopies = 100

// TestClaim_LateCopiesLeaveNoOrphans delays the first copy of each claim in the network until the call has returned,
// either canceled or won by a second copy. Whatever the first copy then does, it must not leave an orphaned claim.
func TestClaim_LateCopiesLeaveNoOrphans(t *testing.T) {
	t.Parallel()
	cluster, reached := network.StartEtcd(t)
	for _, kind := range []struct {
		name string
		free bool // the claim requires that there is no record, which can become true again
	}{
		{name: "of unowned partitions", free: true},
		{name: "of partitions with another owner"},
	} {
		t.Run(kind.name, func(t *testing.T) {
			t.Parallel()
			late := func(t *testing.T) *lateClaims {
				l := newLateClaims(t, cluster, reached)
				if !kind.free {
					for _, o := range claimAll(t, l.other, l.group, "other", l.ids) {
						l.options.Steal = append(l.options.Steal, o.Record())
					}
				}
				return l
			}
			t.Run("given up", func(t *testing.T) {
				t.Parallel()
				l := late(t)
				l.begin(t)
				l.road.DropWrites()
				l.cancel()
				l.returned.Wait()
				for i, err := range l.errs {
					require.ErrorIs(t, err, tenure.ErrOutcomeUnknown, "claim %d", i)
					require.ErrorIs(t, err, context.Canceled, "claim %d", i)
					require.Empty(t, l.won[i])
				}
				l.road.LoseConnection()
				landed := l.deliver(t)
				require.GreaterOrEqual(t, landed, len(l.ids), "copies that won")
				l.awaitReleased(t, landed)
			})
			t.Run("settled and kept", func(t *testing.T) {
				t.Parallel()
				l := late(t)
				l.begin(t)
				l.road.LoseConnection()
				won := l.settled(t)
				require.Zero(t, l.deliver(t), "copies that won")
				requireKept(t, l.store, l.group, idsOf(won)...)
			})
			t.Run("settled and released", func(t *testing.T) {
				t.Parallel()
				l := late(t)
				l.begin(t)
				l.road.LoseConnection()
				require.NoError(t, l.store.Release(harness.Context(t), l.settled(t)...))
				landed := l.deliver(t)
				if kind.free {
					require.GreaterOrEqual(t, landed, len(l.ids), "copies that won")
				} else {
					require.Zero(t, landed, "copies that won")
				}
				l.awaitReleased(t, landed)
			})
		})
	}
}

// lateClaims is a set of claims whose first copies the network delays.
type lateClaims struct {
	road    *network.Route
	sent    *network.TxnCounter
	reached *network.TxnCounter
	direct  *clientv3.Client
	store   *Store
	other   *Store
	group   tenure.Group
	ids     []string
	options ClaimOptions

	cancel   context.CancelFunc
	returned sync.WaitGroup
	won      [][]*Claim
	errs     []error
	first    []string // claim_ids
	from     int64    // revision before the copies were delivered
}

func newLateClaims(t *testing.T, cluster *etcdtest.Cluster, reached *network.TxnCounter) *lateClaims {
	t.Helper()
	l := &lateClaims{
		sent: network.NewTxnCounter(), reached: reached, direct: cluster.Client(t), group: harness.Group(t),
		ids: harness.Partitions(testkit.SoakTrials(t, lateCopies)),
	}
	l.road = network.NewRoute(t, cluster, l.sent.OnClient)
	l.store = startStore(t, l.road.Client, harness.StartKeeper(t, l.direct, 10*time.Second))
	l.other = startStore(t, l.direct, harness.StartKeeper(t, l.direct, 10*time.Second))
	return l
}

// begin makes each claim in a separate call, and returns when all of them are held.
func (l *lateClaims) begin(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithCancel(harness.Context(t))
	t.Cleanup(cancel)
	l.cancel = cancel
	l.won, l.errs = make([][]*Claim, len(l.ids)), make([]error, len(l.ids))
	l.road.Hold(l.store.session.Txn)
	for i, id := range l.ids {
		l.returned.Go(func() { l.won[i], l.errs[i] = l.store.Claim(ctx, l.group, "owner", []string{id}, &l.options) })
	}
	l.sent.Wait(t, "claims", func(counts map[string]network.TxnCount) bool { return len(counts) == len(l.ids) })
	l.first = l.sent.IDs()
	l.road.AwaitHeld(t, l.first)
}

// settled waits for the claims, which a second copy has won.
func (l *lateClaims) settled(t *testing.T) (won []*Claim) {
	t.Helper()
	l.returned.Wait()
	for i, err := range l.errs {
		require.NoError(t, err)
		require.Len(t, l.won[i], 1, "a claim that was sent twice is won once")
		won = append(won, l.won[i]...)
	}
	l.reached.Wait(t, "all claims to be counted", func(counts map[string]network.TxnCount) bool {
		applied := 0
		for _, id := range l.first {
			applied += counts[id].Applied
		}
		require.LessOrEqual(t, applied, len(l.ids), "none is applied twice")
		return applied == len(l.ids)
	})
	return won
}

// deliver delivers the first copies and returns how many of them won, once all that was sent has reached etcd.
func (l *lateClaims) deliver(t *testing.T) (landed int) {
	t.Helper()
	before := l.reached.Sum(l.first)
	resp, err := l.direct.Get(harness.Context(t), "/now")
	require.NoError(t, err)
	l.from = resp.Header.Revision + 1
	l.road.Deliver()
	l.reached.AwaitCopies(t, l.sent, l.road, l.first)
	after := l.reached.Sum(l.first)
	require.GreaterOrEqual(t, after.Copies-before.Copies, len(l.first))
	landed = after.Applied - before.Applied
	fmt.Printf("%s: %d of %d late copies arrived, %d won\n", t.Name(), after.Copies-before.Copies, len(l.first), landed)
	return landed
}

// awaitReleased waits until every record that the late copies have written is deleted.
func (l *lateClaims) awaitReleased(t *testing.T, landed int) {
	t.Helper()
	prefix := l.store.session.Keys.Key(l.group, record.KindOwnership, "")
	ctx, cancel := context.WithCancel(harness.Context(t))
	defer cancel()
	written, deleted := 0, 0
	if landed > 0 {
		for resp := range l.direct.Watch(ctx, prefix, clientv3.WithPrefix(), clientv3.WithRev(l.from)) {
			require.NoError(t, resp.Err())
			for _, e := range resp.Events {
				if e.Type == mvccpb.PUT {
					written++
				} else {
					deleted++
				}
			}
			if deleted == landed {
				break
			}
		}
		require.Equal(t, landed, deleted, "records of late copies that were deleted")
		require.Equal(t, landed, written)
	}
	requireNobodyIdle(t, l.store, l.group)
	listed, err := l.store.ListOwnership(harness.Context(t), l.group)
	require.NoError(t, err)
	require.Empty(t, listed)
}

// TestCheckpoint_LateCopiesAreRejected delays the first copy of each checkpoint until a newer one is acknowledged. As a
// control, a key that is written without any compare regresses every time.
func TestCheckpoint_LateCopiesAreRejected(t *testing.T) { //nolint:gocognit // One sequential scenario.
	t.Parallel()
	cluster, reached := network.StartEtcd(t)
	for _, kind := range []struct {
		name   string
		giveUp bool
	}{{name: "settled"}, {name: "given up", giveUp: true}} {
		t.Run(kind.name, func(t *testing.T) {
			t.Parallel()
			sent, direct, group := network.NewTxnCounter(), cluster.Client(t), harness.Group(t)
			road := network.NewRoute(t, cluster, sent.OnClient)
			// A store has only a few requests in flight at a time, so the test needs several stores.
			var stores []*Store
			var clients []*txn.Client
			var owned [][]*Claim
			for len(stores)*writesInFlight < testkit.SoakTrials(t, lateCopies) {
				s := startStore(t, road.Client, harness.StartKeeper(t, direct, 10*time.Second))
				ids := harness.Partitions(writesInFlight)
				for i := range ids {
					ids[i] = fmt.Sprintf("%d-%s", len(stores), ids[i])
				}
				stores, clients = append(stores, s), append(clients, s.session.Txn)
				owned = append(owned, claimAll(t, s, group, "owner", ids))
			}
			write := func(ctx context.Context, sequence int64) (wait func() []error) {
				var mu sync.Mutex
				var errs []error
				var writing sync.WaitGroup
				for _, all := range owned {
					for _, o := range all {
						writing.Go(func() {
							err := o.Checkpoint(ctx, tenure.At(sequence))
							mu.Lock()
							defer mu.Unlock()
							errs = append(errs, err)
						})
					}
				}
				return func() []error { writing.Wait(); return errs }
			}
			for _, err := range write(harness.Context(t), 1)() {
				require.NoError(t, err)
			}
			for _, all := range owned {
				require.NoError(t, all[0].Checkpoint(harness.Context(t), tenure.At(1)))
			}
			before := sent.IDs()

			ctx, cancel := context.WithCancel(harness.Context(t))
			defer cancel()
			road.Hold(clients...)
			wait := write(ctx, 2)
			writes := len(stores) * writesInFlight
			sent.Wait(t, "checkpoints", func(counts map[string]network.TxnCount) bool {
				return len(counts) >= len(before)+writes
			})
			late := slices.DeleteFunc(sent.IDs(), func(id string) bool { return slices.Contains(before, id) })
			require.Len(t, late, writes)
			road.AwaitHeld(t, late)
			if kind.giveUp {
				road.DropWrites() // Otherwise etcd could get the cancellations with the late copies, and ignore these.
				cancel()
				for _, err := range wait() {
					require.ErrorIs(t, err, tenure.ErrOutcomeUnknown)
				}
			}
			road.LoseConnection()
			for _, err := range wait() {
				if !kind.giveUp {
					require.NoError(t, err)
				}
			}
			for _, err := range write(harness.Context(t), 3)() {
				require.NoError(t, err)
			}
			_, was := sequences(t, direct, stores[0], group)
			second := reached.Sum(late)
			require.Equal(t, writes, second.Applied, "the second copies")

			road.Deliver()
			reached.AwaitCopies(t, sent, road, late)
			fmt.Printf("%s: %d of %d late copies arrived\n", t.Name(), reached.Sum(late).Copies-second.Copies, writes)
			require.GreaterOrEqual(t, reached.Sum(late).Copies-second.Copies, writes)
			require.Equal(t, writes, reached.Sum(late).Applied, "no late copy was applied")
			numbers, is := sequences(t, direct, stores[0], group)
			require.Len(t, numbers, writes)
			for id, sequence := range numbers {
				require.Equal(t, int64(3), sequence, "partition %s", id)
			}
			require.Equal(t, was, is)
		})
	}

	t.Run("unprotected", func(t *testing.T) {
		t.Parallel()
		direct, group := cluster.Client(t), harness.Group(t)
		road := network.NewRoute(t, cluster)
		s := startStore(t, direct, nil)
		ctx, cancel := context.WithCancel(harness.Context(t))
		defer cancel()
		value := func(sequence int64, id string) (key, value string) {
			c := tenure.Checkpoint{Position: tenure.At(sequence)}
			return s.session.Keys.Key(group, record.KindCheckpoint, id), string(record.EncodeCheckpoint(c, id))
		}
		var ids []string
		var writing sync.WaitGroup
		road.Hold()
		for i := range testkit.SoakTrials(t, lateCopies) {
			id := fmt.Sprintf("unprotected-%d.", i)
			ids = append(ids, id)
			writing.Go(func() {
				key, value := value(1, id)
				_, err := road.Client.Txn(ctx).Then(clientv3.OpPut(key, value)).Commit()
				require.ErrorIs(t, err, context.Canceled)
			})
		}
		road.AwaitHeld(t, ids)
		road.DropWrites()
		cancel()
		writing.Wait()
		for _, id := range ids {
			key, value := value(2, id)
			_, err := direct.Put(harness.Context(t), key, value)
			require.NoError(t, err)
		}
		road.Deliver()
		reached.Wait(t, "late copies", func(counts map[string]network.TxnCount) bool {
			return !slices.ContainsFunc(ids, func(id string) bool { return counts[id].Copies < 1 })
		})
		numbers, _ := sequences(t, direct, s, group)
		back := 0
		for _, sequence := range numbers {
			if sequence == 1 {
				back++
			}
		}
		fmt.Printf("%s: %d of %d checkpoints went back\n", t.Name(), back, len(ids))
		require.Equal(t, len(ids), back)
	})
}

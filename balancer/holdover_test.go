package balancer

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/holdovertest"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/identity"
	"github.com/tenure-go/tenure/internal/record"
)

func TestHoldover_KeepsHandlersApart(t *testing.T) {
	parallelUnlessRealEtcd(t)
	holdovertest.RunFaults(t, memberWithGrace(0))
}

func TestHoldover_CostsMembersLittle(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.

	holdovertest.RunCosts(t, memberWithGrace(0))
}

// A member with a grace deletes its record before it drains, and its grace may be revoked with its lease.
func TestHoldover_KeepsHandlersApartWithGrace(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It repeats all scenarios.
	holdovertest.RunFaults(t, memberWithGrace(2*time.Second))
}

// memberWithGrace returns a program that runs a member of a group with six partitions.
func memberWithGrace(grace time.Duration) holdovertest.Program {
	return func(ctx context.Context, client *clientv3.Client, ownerID string, work holdovertest.Work) {
		handler := func(ctx context.Context, p *Partition) error {
			work(ctx, p.Owned(), p.ID())
			return nil
		}

		member, err := New(client, tenure.NewGroup("orders", "billing"), Fixed(harness.Partitions(6)...), handler, &Options{
			OwnerID:  ownerID,
			LeaseTTL: holdovertest.TTL,
			Grace:    grace,
			Logger:   zap.NewNop(),
			Driver:   &driver.Config{Clock: testkit.Clock(), Lock: new(identity.Lock)},
		})
		if err != nil {
			panic(err)
		}

		// A member that is cut off cannot leave cleanly.
		_ = member.Run(ctx)
	}
}

// The members are all well, and come back within seconds. So the planner moves nothing.
func TestHoldover_ReservesPartitions(t *testing.T) {
	for seed := range uint64(4) {
		holdovertest.Play(t, memberWithGrace(0), seed, func(f *holdovertest.Fleet) {
			require.NotEmpty(t, f.Elect().Resume(nil))

			<-time.After(time.Minute)
			require.Zero(t, f.Moves())
		})
	}
}

// A member that waits for a holdover starts no handler, so it has no reason to finish the wait before it leaves.
func TestHoldover_DoesNotDelayLeaving(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		first := f.putHoldover("gone")
		_, err := f.client.Revoke(t.Context(), first)
		require.NoError(t, err)

		// The member wins its claims.
		warnings, logs := observer.New(zap.WarnLevel)
		a := f.start("a", func(context.Context, *Partition) error {
			t.Error("a handler has started")
			return nil
		}, func(o *Options) { o.Logger = zap.New(warnings) })
		f.awaitOwned("a", 2)

		// It releases them, without a warning about requests that it has given up on.
		a.leave()
		require.Empty(t, logs.FilterMessage("releases not confirmed").All())
	})
}

// A copy from another etcd has no lease, and would never expire.
func TestHoldover_WithoutLeaseIsIgnored(t *testing.T) {
	run(t, 2, func(_ *testing.T, f *fleet) {
		f.put("holdover", record.HoldoverName(1, 2), `{"owner_id":"gone"}`)

		f.awaitHandlerOf("a")
		f.await("the planner has deleted the copy", func(s *groups.Snapshot) bool { return len(s.Unleased) == 0 })
	})
}

// If another client deletes only the anchor, the holdover of a healthy member seems to be in force forever.
func TestHoldover_WithDeletedAnchorEndsWait(t *testing.T) {
	run(t, 2, func(_ *testing.T, f *fleet) {
		first := f.putHoldover("well")
		f.deleteKey("holdover", record.AnchorName(int64(first)))

		f.awaitHandlerOf("a")
		f.await("the anchor is back", func(s *groups.Snapshot) bool { return len(s.HeldOver()) == 0 })
	})
}

// putHoldover puts an anchor and a holdover, on leases that outlast the test, and returns the anchor's.
func (f *fleet) putHoldover(ownerID string) clientv3.LeaseID {
	f.t.Helper()

	grant := func() clientv3.LeaseID {
		granted, err := f.client.Grant(f.t.Context(), int64(24*time.Hour/time.Second))
		require.NoError(f.t, err)

		return granted.ID
	}

	first := grant()
	second := grant()
	value := string(record.Encode(record.Holdover{OwnerID: ownerID}))
	f.put("holdover", record.AnchorName(int64(first)), value, clientv3.WithLease(first))
	f.put("holdover", record.HoldoverName(int64(first), int64(second)), value, clientv3.WithLease(second))

	return first
}

// awaitHandlerOf starts a member, and waits until one of its handlers runs.
func (f *fleet) awaitHandlerOf(ownerID string) {
	f.t.Helper()

	ctx, started := context.WithCancel(harness.Context(f.t))
	f.start(ownerID, func(ctx context.Context, p *Partition) error {
		started()
		return idleHandler(ctx, p)
	})

	<-ctx.Done()
	require.ErrorIs(f.t, ctx.Err(), context.Canceled, "no handler has started")
}

package job

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/groupstest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/holdovertest"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/identity"
)

func TestHoldover_KeepsCallsApart(t *testing.T) {
	t.Parallel()
	holdovertest.RunFaults(t, endlessJob(tenure.NewGroup("job", "parts"), 6))
}

// Each call begins with a record of its attempt, so it may seem that a claim of a part without that record can skip the
// holdovers. But an operator can delete the record while the call still runs.
func TestHoldover_OutlastsResetOfPart(t *testing.T) {
	group := tenure.NewGroup("job", "parts")

	for seed := range uint64(5) {
		holdovertest.Play(t, endlessJob(group, 1), seed, func(f *holdovertest.Fleet) {
			// The context of t is from outside the bubble of virtual time.
			ctx := context.Background()
			client, _ := f.Etcd.Client()
			operator, err := groupstest.New(client, nil, nil)
			require.NoError(t, err)
			defer func() { require.NoError(t, operator.Close(ctx)) }()

			// A former leader revokes the lease of the only member, which is cut off, and still runs its call.
			f.Stop("b")
			f.Stop("c")
			former := f.Elect()
			f.CutOff("a")
			require.NotEmpty(t, former.Resume(nil))

			// The part looks unowned, so a reset needs no force. It deletes the part's attempts.
			snapshot, err := operator.Read(ctx, group)
			require.NoError(t, err)

			reset := []tenure.Checkpoint{{Group: group, PartitionID: "0", Position: tenure.At(7)}}
			require.NoError(t, operator.RewriteCheckpoints(ctx, snapshot, reset, nil))

			// A drain ends the part's reservation for that member. The next owner must still wait for the holdover.
			require.NoError(t, admin.SetControl(ctx, operator.Store, group, groups.Drain, groups.Control{}, "a"))
			f.Start("d")
		})
	}
}

// endlessJob returns a program that runs a member of a job whose parts never finish.
func endlessJob(group tenure.Group, parts int) holdovertest.Program {
	return func(ctx context.Context, client *clientv3.Client, ownerID string, work holdovertest.Work) {
		handler := Interruptible(func(owned context.Context, part Part, call *Call) (bool, error) {
			// Without progress, a part whose owners keep losing their leases would run in isolation, and block the others.
			if err := call.Checkpoint(tenure.At(call.Position().SequenceNumber() + 1)); err != nil {
				return false, tenure.Transient(err)
			}

			draining, cancel := context.WithCancel(owned)
			defer cancel()

			go func() {
				select {
				case <-call.Draining():
					cancel()
				case <-draining.Done():
				}
			}()

			work(draining, owned, part.ID)
			return false, nil
		})

		j, err := New(client, group, balancer.Fixed(harness.Partitions(parts)...), handler, &Options{
			MaxAttempts: 1000,
			OwnerID:     ownerID,
			LeaseTTL:    holdovertest.TTL,
			Capacity:    3,
			StallLimit:  time.Hour,
			Logger:      zap.NewNop(),
			Driver:      &driver.Config{Clock: testkit.Clock(), Lock: new(identity.Lock)},
		})
		if err != nil {
			panic(err)
		}

		// A member that is cut off cannot leave cleanly.
		_ = j.Run(ctx)
	}
}

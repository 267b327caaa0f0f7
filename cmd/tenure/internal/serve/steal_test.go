package serve

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/internal/background"
	"github.com/tenure-go/tenure/internal/driver"
)

// startIdleMember starts a member whose handlers write no checkpoints. It returns the number of those that are running.
func (f *fleet) startIdleMember(partitions ...string) *atomic.Int64 {
	f.Helper()

	var running atomic.Int64
	handle := func(ctx context.Context, _ *balancer.Partition) error {
		running.Add(1)
		defer running.Add(-1)

		<-ctx.Done()
		return nil
	}

	member, err := balancer.New(f.connect(), testGroup, balancer.Fixed(partitions...), handle, &balancer.Options{
		OwnerID: "member", Logger: f.options.Logger, Driver: &driver.Config{Clock: f.options.Clock},
	})
	require.NoError(f, err)

	f.Cleanup(background.Start(context.WithoutCancel(f.ctx), func(ctx context.Context) {
		if err := member.Run(ctx); err != nil {
			f.Error(err)
		}
	}))

	return &running
}

// A client attaches its link as soon as it has won a claim. Event Hubs refuses that while a member is still reading.
func TestSteal_StopsMemberBeforeResponse(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		running := f.startIdleMember("0", "1", "2", "3")
		pass(15 * time.Second)
		require.EqualValues(t, 4, running.Load())

		// The group's first SDK client steals a partition. Only that handler stops.
		bob := f.start("bob", "js")
		bob.take("0")
		require.EqualValues(t, 3, running.Load())

		// The member's other links are older than the client, so the same applies to the next steal.
		bob.take("1")
		require.EqualValues(t, 2, running.Load())

		pass(roundTime)
		require.Equal(t, map[string][]string{"bob": {"0", "1"}, "member": {"2", "3"}}, f.owners())
		require.EqualValues(t, 2, running.Load())
	})
}

// SDK clients have the same owner level, so their links replace each other.
func TestSteal_FromClientDoesNotWait(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		f.start("ann", "js").take("0")

		// Neither a steal, nor its renewal, nor a claim of an unowned partition waits.
		bob := f.start("bob", "js")
		began := time.Now()
		bob.take("0", "1")
		bob.take("0", "1")
		require.Less(t, time.Since(began), linkCloseTime)
	})
}

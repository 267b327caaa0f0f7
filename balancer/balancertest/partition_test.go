package balancertest_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/balancertest"
)

var errBroken = errors.New("broken")

// count marks an event every 900 ms.
func count(ctx context.Context, p *balancer.Partition) error {
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(900 * time.Millisecond):
			p.Mark(tenure.At(p.Position().SequenceNumber() + 1))
		}
	}
}

func stored(p *balancertest.Partition) (numbers []int64) {
	for _, c := range p.Checkpoints() {
		numbers = append(numbers, c.Position.SequenceNumber())
	}
	return numbers
}

func TestPartition_Drain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := balancertest.NewPartition("0", &balancertest.Options{Start: tenure.At(41)})
		time.AfterFunc(7*time.Second, p.Drain)
		require.NoError(t, p.Run(count))
		require.Equal(t, []int64{46, 48}, stored(p), "after the interval, and at the end")
		require.ErrorContains(t, p.Run(count), "use Next")
	})
}

// Without the ownership, nothing more is stored.
func TestPartition_EndTrustAndLose(t *testing.T) {
	for cause, end := range map[error]func(*balancertest.Partition){
		balancer.ErrTrustEnded: (*balancertest.Partition).EndTrust, tenure.ErrOwnershipLost: (*balancertest.Partition).Lose,
	} {
		synctest.Test(t, func(t *testing.T) {
			p := balancertest.NewPartition("0", nil)
			time.AfterFunc(7*time.Second, func() { end(p) })
			require.NoError(t, p.Run(func(ctx context.Context, p *balancer.Partition) error {
				_ = count(ctx, p)
				require.ErrorIs(t, context.Cause(ctx), cause)
				require.ErrorIs(t, context.Cause(p.Owned()), cause)
				err := p.Checkpoint(tenure.At(100))
				require.ErrorIs(t, err, tenure.ErrOwnershipLost)
				return err
			}))
			require.Equal(t, []int64{4}, stored(p))
		})
	}
}

// Marks from before a drain timeout are stored, and later ones are ignored.
func TestPartition_DrainTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := balancertest.NewPartition("0", &balancertest.Options{CheckpointInterval: time.Hour})
		p.Drain()
		began := time.Now()
		require.ErrorIs(t, p.Run(func(_ context.Context, p *balancer.Partition) error {
			p.Mark(tenure.At(1))
			<-p.Owned().Done()
			p.Mark(tenure.At(2))
			return nil
		}), balancer.ErrDrainTimeout)
		require.Equal(t, 25*time.Second, time.Since(began))
		require.Equal(t, []int64{1}, stored(p))
	})
}

// A handler that fails continues from its last mark.
func TestPartition_FailedHandlerKeepsLastMark(t *testing.T) {
	for want, fail := range map[string]func() error{
		"broken":                          func() error { return errBroken },
		"the handler panicked: boo":       func() error { panic("boo") },
		"before its context was canceled": func() error { return nil },
		"context canceled":                func() error { return context.Canceled },
	} {
		p := balancertest.NewPartition("0", nil)
		require.ErrorContains(t, p.Run(func(_ context.Context, p *balancer.Partition) error {
			p.Mark(tenure.At(3))
			return fail()
		}), want)
		require.Equal(t, tenure.At(3), p.Last())
	}
}

// The next owner continues where this one has stopped, with a higher fencing token.
func TestPartition_Next(t *testing.T) {
	var tokens []int64
	p := balancertest.NewPartition("0", nil)
	for n := range int64(3) {
		p.Drain()
		require.NoError(t, p.Run(func(_ context.Context, p *balancer.Partition) error {
			tokens = append(tokens, p.FencingToken())
			return p.Checkpoint(tenure.At(p.Position().SequenceNumber()+1), clientv3.OpPut("a", "b"))
		}))
		require.Equal(t, tenure.At(n), p.Last())
		require.Len(t, p.Checkpoints()[0].Ops, 1)
		p = p.Next()
	}
	require.IsIncreasing(t, tokens)
}

// failingWithOps returns a partition whose checkpoints with operations fail.
func failingWithOps(err error) *balancertest.Partition {
	return balancertest.NewPartition("0", &balancertest.Options{
		OnCheckpoint: func(_ context.Context, c balancertest.Checkpoint) error {
			if len(c.Ops) > 0 {
				return err
			}
			return nil
		},
	})
}

func TestCheckpoint_FailedCompareChangesNothing(t *testing.T) {
	partition := failingWithOps(tenure.ErrCompareFailed)
	require.NoError(t, partition.Run(func(ctx context.Context, p *balancer.Partition) error {
		p.Mark(tenure.At(1))
		require.ErrorIs(t, p.Checkpoint(tenure.At(2), clientv3.OpPut("a", "b")), tenure.ErrCompareFailed)
		require.ErrorIs(t, p.Checkpoint(tenure.Position{}), tenure.ErrInvalidArgument)
		require.Equal(t, tenure.At(1), p.Position())
		require.NoError(t, ctx.Err())
		partition.Drain()
		return nil
	}))
	require.Equal(t, []int64{1}, stored(partition))
}

// If the checkpoint was stored, an earlier mark would make the next owner repeat its operations.
func TestMark_IsNotStoredAfterUnknownOutcome(t *testing.T) {
	p := failingWithOps(fmt.Errorf("%w: %w", tenure.ErrOutcomeUnknown, errBroken))
	require.ErrorIs(t, p.Run(func(ctx context.Context, p *balancer.Partition) error {
		p.Mark(tenure.At(1))
		err := p.Checkpoint(tenure.At(2), clientv3.OpPut("a", "b"))
		require.Error(t, ctx.Err())
		return err
	}), tenure.ErrOutcomeUnknown)
	require.Empty(t, stored(p))
}

func TestMark_NeverOvertakesCheckpoint(t *testing.T) {
	for name, checkpointAt := range map[string]time.Duration{
		"the mark is in flight": 6 * time.Second, "the checkpoint is in flight": 4 * time.Second,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := balancertest.NewPartition("0", &balancertest.Options{
					OnCheckpoint: func(_ context.Context, c balancertest.Checkpoint) error {
						<-time.After(time.Duration(8-3*c.Position.SequenceNumber()) * time.Second) // The mark is slower.
						return nil
					},
				})
				time.AfterFunc(time.Minute, p.Drain)
				require.NoError(t, p.Run(func(ctx context.Context, p *balancer.Partition) error {
					p.Mark(tenure.At(1))
					<-time.After(checkpointAt)
					require.NoError(t, p.Checkpoint(tenure.At(2)))
					<-ctx.Done()
					return nil
				}))
				require.Equal(t, tenure.At(2), p.Last())
			})
		})
	}
}

func TestMark_DuringCheckpointIsKept(t *testing.T) {
	var handled *balancer.Partition
	partition := balancertest.NewPartition("0", &balancertest.Options{
		OnCheckpoint: func(context.Context, balancertest.Checkpoint) error {
			handled.Mark(tenure.At(9))
			return nil
		},
	})
	partition.Drain()
	require.NoError(t, partition.Run(func(_ context.Context, p *balancer.Partition) error {
		handled = p
		require.NoError(t, p.Checkpoint(tenure.At(5)))
		require.Equal(t, tenure.At(9), p.Position())
		return nil
	}))
	require.Equal(t, []int64{5, 9}, stored(partition))
}

func TestMark_StoreErrorFailsHandler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := balancertest.NewPartition("0", &balancertest.Options{
			OnCheckpoint: func(context.Context, balancertest.Checkpoint) error { return errBroken },
		})
		require.ErrorIs(t, p.Run(count), errBroken)
	})
}

// An empty page token must not make a handler read its last page forever.
func TestMark_RejectsReturnToZeroPosition(t *testing.T) {
	p := balancertest.NewPartition("0", nil)
	require.ErrorIs(t, p.Run(func(ctx context.Context, p *balancer.Partition) error {
		p.Mark(p.Position())
		require.NoError(t, ctx.Err(), "it has no position yet")
		p.Mark(tenure.AtOffset("page 2"))
		p.Mark(tenure.AtOffset(""))
		return ctx.Err()
	}), tenure.ErrInvalidArgument)
	require.Equal(t, tenure.AtOffset("page 2"), p.Last())
}

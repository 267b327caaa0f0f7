package job

import (
	"context"
	"errors"
	"sort"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
)

// A call sees the drain and stops midway. That neither completes its part nor counts as a failure.
func TestInterruptible_StopsMidwayAtDrain(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		begun := make(chan struct{})
		first := f.start("a", Interruptible(func(_ context.Context, _ Part, call *Call) (bool, error) {
			if err := call.Checkpoint(tenure.At(3)); err != nil {
				return false, err
			}
			close(begun)

			<-call.Draining()
			return false, call.Mark(tenure.At(41))
		}), maxAttempts(1))

		<-begun
		first.stop()
		require.EqualError(t, first.result(), "stopped before the job was done, 1 of 1 parts left (0)")
		require.Zero(t, first.logged("part failed"))

		second := f.start("b", Interruptible(func(_ context.Context, _ Part, call *Call) (bool, error) {
			assert.Equal(t, tenure.At(41), call.Position())
			return true, nil
		}))
		require.NoError(t, second.result())
	})
}

func TestInterruptible_CanFinishDuringDrain(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		begun := make(chan struct{})
		p := f.start("a", Interruptible(func(_ context.Context, _ Part, call *Call) (bool, error) {
			close(begun)
			<-call.Draining()
			return true, nil
		}))

		<-begun
		p.stop()
		require.NoError(t, p.result())
	})
}

func TestInterruptible_IsCalledAgainIfItStopsWithoutDrain(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		var calls tally
		p := f.start("a", Interruptible(func(_ context.Context, part Part, _ *Call) (bool, error) {
			return calls.add(part.ID) == 4, nil
		}), maxAttempts(1))

		require.NoError(t, p.result())
		require.Equal(t, map[string]int{"0": 4}, calls.all())
		require.Zero(t, p.logged("part failed"))
	})
}

func TestCall_CheckpointStoresPositionThatWasOnlyMarked(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		f.start("a", Interruptible(func(_ context.Context, _ Part, call *Call) (bool, error) {
			assert.NoError(t, call.Mark(tenure.At(3)))
			assert.NoError(t, call.Checkpoint(tenure.At(3)))

			<-call.Draining()
			return false, nil
		}), func(o *Options) { o.CheckpointInterval = 100 * 365 * 24 * time.Hour })

		f.await("the position is stored", func(s *groups.Snapshot) bool {
			return s.Checkpoints.Get("0").Position == tenure.At(3)
		})
	})
}

func TestCall_RejectsPositionThatCannotBeStored(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		invalid := []tenure.Position{{}, tenure.AtOffset("\xff"), tenure.AtOffset(strings.Repeat("x", 2<<20))}

		var results []error
		p := f.start("a", Interruptible(func(_ context.Context, _ Part, call *Call) (bool, error) {
			for _, at := range invalid {
				results = append(results, call.Mark(at), call.Checkpoint(at))
			}
			assert.Zero(t, call.Position())
			return true, call.Checkpoint(tenure.At(1))
		}), maxAttempts(1))

		require.NoError(t, p.result())
		require.Len(t, results, 2*len(invalid))
		for _, err := range results {
			require.ErrorIs(t, err, tenure.ErrInvalidArgument)
		}
	})
}

// A goroutine that a failed call has left running must not move the position of the retry.
func TestCall_IsInvalidAfterItsFunctionHasReturned(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		var failed *Call
		var late error
		p := f.start("a", Interruptible(func(_ context.Context, _ Part, call *Call) (bool, error) {
			if failed == nil {
				failed = call
				return false, errBroken
			}

			late = failed.Checkpoint(tenure.At(9))
			assert.Zero(t, call.Position())
			return true, nil
		}))

		require.NoError(t, p.result())
		require.ErrorIs(t, late, errCallReturned)
	})
}

// Checkpoints during a call keep it from stalling. They reset the attempts only if they have a new position.
func TestCall_CheckpointsPreventStall(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		var calls tally
		p := f.start("a", Interruptible(func(ctx context.Context, part Part, call *Call) (bool, error) {
			n := calls.add(part.ID)
			at := tenure.At(7)
			if part.ID == "1" {
				at = tenure.At(call.Position().SequenceNumber() + 1)
			}
			for range 5 {
				assert.NoError(t, work(ctx, 2*time.Second))
				assert.NoError(t, call.Checkpoint(at))
			}
			if n == 5 {
				return true, nil
			}
			return false, errBroken
		}), maxAttempts(2), func(o *Options) { o.StallLimit = 3 * time.Second })
		require.Equal(t, map[string]string{"0": "broken"}, p.failed())
		require.Equal(t, map[string]int{"0": 2, "1": 5}, calls.all())
	})
}

func TestCall_MarksPreventStall(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		var calls tally
		p := f.start("a", Interruptible(func(ctx context.Context, part Part, call *Call) (bool, error) {
			calls.add(part.ID)
			for n := call.Position().SequenceNumber() + 1; n < 5; n++ {
				if err := errors.Join(work(ctx, time.Second), call.Mark(tenure.At(n))); err != nil {
					return false, err
				}
			}
			return true, nil
		}), func(o *Options) { o.StallLimit = 3 * time.Second })

		require.NoError(t, p.result())
		require.Equal(t, once("0"), calls.all())
	})
}

func TestCall_ConcurrentMarksAgreeWithMember(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		p := f.start("a", Interruptible(func(_ context.Context, _ Part, call *Call) (bool, error) {
			member, ok := call.run.run.Checkpoints.(interface{ Last() driver.Progress })
			for n := int64(0); ok && n < 80_000; n += 8 {
				var marks sync.WaitGroup
				for i := range int64(8) {
					marks.Go(func() { assert.NoError(t, call.Mark(tenure.At(n+i))) })
				}
				marks.Wait()
				ok = member.Last().Position == call.Position()
			}
			assert.True(t, ok, "the member would store another position than the call's")
			return true, nil
		}))

		require.NoError(t, p.result())
	})
}

// The member adds fields to the checkpoint. If those made it too large, the store's error would end the ownership.
func TestCall_StoresLargestPositionThatItAccepts(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		ofLength := func(n int) tenure.Position { return tenure.AtOffset(strings.Repeat("x", n+1)) }
		p := f.start(strings.Repeat("a", 60), Interruptible(func(_ context.Context, _ Part, call *Call) (bool, error) {
			tooLong := sort.Search(1<<19, func(n int) bool { return call.run.checkPosition(ofLength(n)) != nil })
			assert.NoError(t, call.Checkpoint(ofLength(tooLong-1)))
			return true, nil
		}))

		require.NoError(t, p.result())
	})
}

package balancer

import (
	"context"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/retry"
)

// Package balancertest tests the rules for marks that need no member.

// A member exposes nothing that Run closes, such as its store, and a partition has only one way to do each thing.
func TestAPI_MethodSets(t *testing.T) {
	t.Parallel()
	methods := func(of reflect.Type) (names []string) {
		for method := range of.Methods() {
			names = append(names, method.Name)
		}
		return names
	}
	require.Equal(t, []string{"Alive", "Metrics", "Ready", "Run"}, methods(reflect.TypeFor[*Member]()))
	require.Equal(t, []string{"Checkpoint", "Fence", "FencingToken", "ID", "LeaseRemaining", "Mark", "Owned", "Position"},
		methods(reflect.TypeFor[*Partition]()))
}

// Handlers mark at different times, and all marks of an interval share a few transactions.
func TestMark_SharesTransactions(t *testing.T) {
	simulate(t, 50, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		var sent traffic
		f.makeWith(f.connect(sent.count), "a", Fixed(f.ids...), func(ctx context.Context, p *Partition) error {
			for retry.Sleep(ctx, retry.Jitter(time.Second)) == nil {
				p.Mark(tenure.At(p.Position().SequenceNumber() + 1))
			}
			return nil
		}).run()
		first := f.await("all marks are stored", func(s *groups.Snapshot) bool { return len(s.Checkpoints) == 50 })
		before := sent.read()
		<-time.After(time.Minute + time.Second)
		require.LessOrEqual(t, sent.read().since(before).checkpoints, int64(12*4), "instead of 600")
		for id, c := range f.mirror.Snapshot().Checkpoints {
			require.Equal(t, time.Minute, c.LastModifiedTime.Sub(first.Checkpoints[id].LastModifiedTime))
			require.Zero(t, c.LastModifiedTime.UnixNano()%int64(5*time.Second), "other processes write at the same time")
		}
	})
}

func TestMark_DoesNotRewriteStoredPosition(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		var sent traffic
		f.makeWith(f.connect(sent.count), "a", Fixed(f.ids...), func(ctx context.Context, p *Partition) error {
			for retry.Sleep(ctx, time.Second) == nil {
				p.Mark(tenure.At(7))
			}
			return nil
		}).run()
		f.await("the mark is stored", func(s *groups.Snapshot) bool { return len(s.Checkpoints) == 1 })
		before := sent.read()
		<-time.After(time.Minute)
		require.Zero(t, sent.read().since(before).checkpoints)
	})
}

// A handler that only writes offsets needs no special case for an operator's reset.
func TestCheckpoint_OffsetsAfterResetToEarliest(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		starts := make(chan tenure.Position, 10)
		f.start("a", func(ctx context.Context, p *Partition) error {
			start := p.Position()
			if err := p.Checkpoint(tenure.AtOffset("c_9f3a")); err != nil {
				return err
			}
			starts <- start
			return idleHandler(ctx, p)
		})
		require.Zero(t, <-starts)
		s := f.await("the offset is stored", func(s *groups.Snapshot) bool { return len(s.Checkpoints) == 1 })
		require.NoError(t, f.observer.RewriteCheckpoints(soon(t), s,
			[]tenure.Checkpoint{{Group: f.group, PartitionID: "0", Position: tenure.Earliest()}},
			&groups.RewriteOptions{TakeAway: true}))
		start := <-starts
		require.Equal(t, tenure.Earliest(), start)
		require.Empty(t, start.Offset())
	})
}

func TestMark_InvalidPositionFailsHandler(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		var events eventLog
		f.start("a", func(ctx context.Context, p *Partition) error {
			p.Mark(tenure.AtOffset("\xff"))
			return idleHandler(ctx, p)
		}, recordIn(&events), func(o *Options) { o.CheckpointInterval = 10 * time.Millisecond })
		require.ErrorIs(t, events.await(t, EventFailed, 1)[0].Err, tenure.ErrInvalidArgument)
	})
}

// A panic in a callback fails a partition, and the member continues.
func TestMember_SurvivesCallbackPanics(t *testing.T) {
	t.Parallel()
	for name, panics := range map[string]func(*Options){
		"Lag": func(o *Options) {
			o.Lag = func(context.Context, string, tenure.Position) (int64, error) { panic("boo") }
		},
		"OnEvent": func(o *Options) {
			record := o.OnEvent
			o.OnEvent = func(e Event) {
				record(e)
				panic("boo")
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, func(t *testing.T, f *fleet) {
				var events eventLog
				m := f.make("a", Fixed(f.ids...), idleHandler, recordIn(&events), panics).restartFast()
				m.timing.lag = 10 * time.Millisecond
				m.run()
				require.ErrorContains(t, events.await(t, EventFailed, 2)[1].Err, name+" panicked: boo")
				m.leave()
				require.NoError(t, m.err)
			})
		})
	}
}

func TestSource_Panics(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		first := f.make("a", func(context.Context) ([]string, error) { panic("boo") }, idleHandler)
		first.run()
		<-first.done
		require.ErrorContains(t, first.err, "the source panicked: boo")

		calls := 0
		f.make("b", func(context.Context) ([]string, error) {
			if calls++; calls == 2 {
				panic("boo")
			}
			return numbered(min(calls, 2)), nil
		}, idleHandler, func(o *Options) { o.SourceInterval = 100 * time.Millisecond }).run()
		f.awaitOwned("b", 2)
	})
}

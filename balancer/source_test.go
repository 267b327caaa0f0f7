package balancer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
)

// A member whose source is not available yet waits for it, and respects the delay that it requests.
func TestSource_FirstCallIsRetriedWhileTransient(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		// The source fails twice, and the second time requests a delay of an hour.
		var calls atomic.Int64
		source := func(context.Context) ([]string, error) {
			switch calls.Add(1) {
			case 1:
				return nil, tenure.Transient(errBroken)
			case 2:
				return nil, tenure.RetryAfter(time.Hour, errBroken)
			}
			return f.ids, nil
		}

		began := time.Now()
		handled := make(chan struct{})
		f.make("a", source, func(ctx context.Context, p *Partition) error {
			close(handled)
			return idleHandler(ctx, p)
		}).run()

		// The handler starts when that delay is over.
		<-handled
		require.InDelta(t, time.Hour, time.Since(began), float64(5*time.Second))
	})
}

// A member retries the first call for as long as the program runs, and stopping it then is no error.
func TestSource_RetriesOfFirstCallEndWithRun(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		m := f.make("a", func(context.Context) ([]string, error) { return nil, tenure.Transient(errBroken) }, idleHandler)
		m.run()

		// The member is not ready. It is alive, because a restart would not help.
		<-time.After(10 * time.Minute)
		require.Error(t, m.Ready())
		require.NoError(t, m.Alive(t.Context()))

		f.requireAllLeaveCleanly()
	})
}

// A panic is not transient, so in the first call it is an error of Run.
func TestSource_PanicInFirstCallEndsRun(t *testing.T) {
	runOnSharedEtcd(t, 1, func(t *testing.T, f *fleet) {
		m := f.make("a", func(context.Context) ([]string, error) { panic("boo") }, idleHandler)
		m.run()
		require.ErrorContains(t, m.awaitRunResult(), "the source panicked: boo")
	})
}

// After a panic in a later call, the member continues, and keeps calling its source.
func TestSource_PanicInLaterCallIsRetried(t *testing.T) {
	run(t, 1, func(_ *testing.T, f *fleet) {
		// Only the calls after the panic list a second partition.
		var calls atomic.Int64
		source := func(context.Context) ([]string, error) {
			switch calls.Add(1) {
			case 1:
				return numbered(1), nil
			case 2:
				panic("boo")
			}
			return numbered(2), nil
		}

		f.make("a", source, idleHandler, listEvery(100*time.Millisecond)).run()
		f.awaitOwned("a", 2)
	})
}

// A call of the source times out. Otherwise its member would never report that it lacks a partition, which would then
// stay assigned to it, and unowned.
func TestSource_HungCallTimesOut(t *testing.T) {
	run(t, 4, func(t *testing.T, f *fleet) {
		f.ttl = longTTL

		// The source of a lists two partitions. Every later call hangs until its context is canceled.
		var wasCalled atomic.Bool
		source := func(ctx context.Context) ([]string, error) {
			if wasCalled.Swap(true) {
				<-ctx.Done()
				return nil, context.Cause(ctx)
			}
			return f.ids[:2], nil
		}
		f.make("a", source, idleHandler, listEvery(200*time.Millisecond)).restartFast().run()
		f.awaitOwned("a", 2)

		// An operator pins a third partition to a. Then b joins, whose source lists all four.
		f.put("control", "pin/2", `{"owner_id":"a"}`)
		handled := make(chan struct{}, 100)
		f.start("b", func(ctx context.Context, p *Partition) error {
			if p.ID() == "2" {
				handled <- struct{}{}
			}
			return idleHandler(ctx, p)
		})

		receive(t, handled, "b handles the partition that a does not list")
	})
}

// A group has all partitions that any member lists, and each goes to a member that lists it.
func TestSource_DiffersBetweenMembers(t *testing.T) {
	run(t, 8, func(_ *testing.T, f *fleet) {
		// The source of a lists only half of the partitions.
		outdated := newChangingSource(f.ids[:4])
		f.make("a", outdated.list, idleHandler).run()
		f.awaitOwned("a", 4)

		// b lists all of them, and gets the other half.
		b := f.start("b", idleHandler)
		f.await("all partitions are owned, four of them by a", func(s *groups.Snapshot) bool {
			return s.Ownerships.Len() == 8 && owners(s)["a"] == 4
		})

		// Once its source has caught up, a can take over from b.
		outdated.set(f.ids)
		b.leave()
		f.awaitBalanced(1)
	})
}

// A member that learns of new partitions from the planner first calls its own source. If it reported right away that it
// cannot own them, the planner would move other partitions to keep the balance.
func TestSource_AddsPartitions(t *testing.T) {
	run(t, 4, func(t *testing.T, f *fleet) {
		stream := newChangingSource(f.ids)
		slowSource := func(ctx context.Context) ([]string, error) {
			select {
			case <-time.After(ttl / 4):
			case <-ctx.Done():
			}
			return stream.list(ctx)
		}

		// One member lists the partitions often. The other does so rarely, and its calls are slow.
		f.make(memberName(0), stream.list, idleHandler, listEvery(50*time.Millisecond)).run()
		f.make(memberName(1), slowSource, idleHandler, listEvery(time.Hour)).run()
		before := f.awaitBalanced(2)

		// The stream grows by three partitions, which the members share.
		f.ids = numbered(7)
		stream.set(f.ids)
		after := f.awaitBalanced(2)

		for id, ownership := range before.Ownerships.All() {
			require.Equal(t, ownership.ETag, after.Ownerships.Get(id).ETag, "partition %s has moved", id)
		}
	})
}

// When a handler fails, its member calls the source immediately, because the partition may no longer exist. Partitions
// that no member lists are released, and do not count for the balance.
func TestSource_DropsPartitions(t *testing.T) {
	run(t, 6, func(_ *testing.T, f *fleet) {
		remaining := f.ids[:4]
		dropped := f.ids[4:]

		// Two members share six partitions, and rarely call their sources.
		stream := newChangingSource(f.ids)
		shrunk := make(chan struct{})
		handler := func(ctx context.Context, p *Partition) error {
			if !slices.Contains(dropped, p.ID()) {
				return idleHandler(ctx, p)
			}

			select {
			case <-shrunk:
				return errors.New("there is no such partition")
			case <-ctx.Done():
				return nil
			}
		}
		f.make("a", stream.list, handler, listEvery(time.Hour)).run()
		f.make("b", stream.list, handler, listEvery(time.Hour)).run()
		f.awaitBalanced(2)

		// Two partitions are removed from the stream, and their handlers fail.
		f.ids = remaining
		stream.set(remaining)
		close(shrunk)
		f.await("the list has only the remaining partitions", func(s *groups.Snapshot) bool {
			return slices.Equal(s.Controls.Partitions, remaining) && f.balanced(2)(s)
		})
	})
}

// A source may list the currently open items, such as auctions, of which there may be none. So the last partition is
// drained too, but not because of a single empty list. Its checkpoint stays.
func TestSource_DropsLastPartition(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		f.ttl = longTTL // If a lease expires, the handler starts again, and waits for the test.

		// The handler of partition 0 reports where it starts, stores a checkpoint, and reports why it ends.
		source := make(scriptedSource)
		starts := make(chan tenure.Position)
		causes := make(chan error, 2)
		f.make("a", source.list, func(ctx context.Context, p *Partition) error {
			if p.ID() == "1" {
				return idleHandler(ctx, p)
			}

			starts <- p.Position()
			if err := p.Checkpoint(tenure.At(7)); err != nil {
				return err
			}
			return sendCauseTo(causes)(ctx, p)
		}, listEvery(2*time.Second)).run()

		// The source lists two partitions, and then only partition 0.
		source.respond("0", "1")
		require.Zero(t, receive(t, starts, "the handler starts"))
		f.awaitBalanced(1)
		source.respond("0")
		f.awaitOwned("a", 1)

		// Twice, it returns a single empty list. When it is called the next time, the handler is still running.
		source.respond()
		source.respond("0")
		source.respond()
		select {
		case cause := <-causes:
			t.Fatalf("the handler has ended after one empty list: %v", cause)
		case source <- nil:
		}

		// The list stays empty, and the partition is drained.
		cause := respondUntil(t, source, nil, causes)
		require.ErrorIs(t, cause, ErrUnlisted)
		require.ErrorIs(t, cause, ErrDraining)
		f.awaitUnowned()

		// The partition is listed again, and resumes from its checkpoint.
		require.Equal(t, tenure.At(7), respondUntil(t, source, []string{"0"}, starts))
	})
}

// A failing source may return empty lists too. They drain nothing, as long as errors come between them.
func TestSource_FailuresDrainNoPartition(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		f.useLongTTLInRealTime()

		// After its first call, the source alternates between empty lists and errors.
		called := make(chan struct{})
		var calls atomic.Int64
		source := func(ctx context.Context) ([]string, error) {
			call := calls.Add(1)
			if call == 1 {
				return f.ids, nil
			}

			select {
			case called <- struct{}{}:
			case <-ctx.Done():
			}

			if call%2 == 0 {
				return nil, nil
			}
			return nil, errBroken
		}

		causes := make(chan error, 1)
		f.make("a", source, sendCauseTo(causes), listEvery(100*time.Millisecond)).run()
		f.awaitBalanced(1)

		// The handler outlasts fifty such calls.
		for range 50 {
			select {
			case cause := <-causes:
				t.Fatalf("the handler has ended: %v", cause)
			case <-called:
			}
		}
	})
}

// An empty list of partitions is valid. The planner must not take it for a deleted one, and restore the last partition.
func TestSource_LastPartitionStaysRemoved(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		stream := newChangingSource(f.ids)
		f.make("a", stream.list, idleHandler, listEvery(10*time.Millisecond)).run()
		f.awaitBalanced(1)

		// The only partition ends, and leaves the group's list.
		stream.set([]string{})
		f.awaitUnowned()

		// The planner has seen that, and the list is still empty. A new member's assignment shows what it has seen.
		f.awaitList()
		f.make("b", stream.list, idleHandler).run()
		planned := f.await("the new member has an assignment", func(s *groups.Snapshot) bool {
			return len(s.Assignments) == 2
		})
		require.Equal(t, groups.DigestPartitions(nil), planned.Assignments["b"].Digest)
		require.Empty(t, planned.Controls.Partitions)

		// If the group looked new, its next partitions could start at their latest events.
		require.False(t, f.mirror.Snapshot().IsNew())
	})
}

// The partitions of some streams come and go, such as files. A member's memory must not grow with those that have gone.
func TestMember_ForgetsUnlistedPartitions(t *testing.T) {
	run(t, 4, func(_ *testing.T, f *fleet) {
		generation := func(n int) []string {
			ids := numbered(4)
			for i, id := range ids {
				ids[i] = fmt.Sprint(n, id)
			}
			return ids
		}

		stream := newChangingSource(generation(0))
		m := f.make("a", stream.list, idleHandler, listEvery(100*time.Millisecond))
		m.run()

		// Five generations of four partitions replace each other.
		for n := range 5 {
			f.ids = generation(n)
			stream.set(f.ids)
			f.awaitBalanced(1)
		}

		m.awaitInLoop("the member knows only the last four", func(rc *reconciler) bool { return len(rc.slots.byID) == 4 })
	})
}

// listEvery sets how often a member calls its source.
func listEvery(interval time.Duration) func(*Options) {
	return func(o *Options) { o.SourceInterval = interval }
}

// changingSource lists the partitions that the test has set last.
type changingSource struct {
	ids atomic.Pointer[[]string]
}

func newChangingSource(ids []string) *changingSource {
	s := new(changingSource)
	s.set(ids)
	return s
}

func (s *changingSource) set(ids []string) { s.ids.Store(&ids) }

func (s *changingSource) list(context.Context) ([]string, error) { return *s.ids.Load(), nil }

// scriptedSource is a source whose calls wait for the test's response.
type scriptedSource chan []string

func (s scriptedSource) list(ctx context.Context) ([]string, error) {
	select {
	case ids := <-s:
		return ids, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// respond waits for the next call, and makes it return ids.
func (s scriptedSource) respond(ids ...string) { s <- ids }

// respondUntil makes every call of the source return ids until the handler sends a value, and returns that.
func respondUntil[T any](t *testing.T, source scriptedSource, ids []string, fromHandler <-chan T) T {
	t.Helper()
	ctx := soon(t)

	for {
		select {
		case value := <-fromHandler:
			return value
		case source <- ids:
		case <-ctx.Done():
			t.Fatalf("the handler does not react to the list %q", ids)
		}
	}
}

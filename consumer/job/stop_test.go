package job

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/internal/defaults"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

// A shutdown waits for the call without canceling it, and begins no other part. What the call has done is not repeated.
func TestDrain_LetsCallFinish(t *testing.T) {
	run(t, 2, func(t *testing.T, f *fleet) {
		var count tally
		begun := make(chan struct{}, 2)
		pay := Whole(func(ctx context.Context, part Part) error {
			begun <- struct{}{}
			count.add(part.ID)
			return work(ctx, 20*time.Second)
		})
		first := f.start("a", pay, parallelism(1))
		<-begun
		first.stop()
		require.ErrorIs(t, first.result(), context.Canceled)
		require.EqualError(t, first.err, "stopped before the job was done, 1 of 2 parts left (1)")
		require.Equal(t, once("0"), count.all())

		second := f.start("b", pay)
		<-begun
		second.stop()
		require.NoError(t, second.result(), "the call that it has waited for was the last one")
		require.Equal(t, once("0", "1"), count.all())
	})
}

// A job is stopped repeatedly. Only a step that reports done ends the part, and no step is repeated or omitted.
func TestSteps_ResumesAfterEachShutdown(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		var rows []int
		reached := make(chan struct{}, 1)
		copyRows := Steps(func(ctx context.Context, _ Part, next *int) (bool, error) {
			rows = append(rows, *next)
			if *next++; *next%30 == 3 {
				reached <- struct{}{}
			}
			return *next == 100, work(ctx, time.Second)
		})
		for _, want := range []int{3, 33, 63, 93} {
			p := f.start("a", copyRows)
			<-reached
			p.stop()
			require.ErrorIs(t, p.result(), context.Canceled)
			require.Len(t, rows, want)
		}
		require.NoError(t, f.start("a", copyRows).result())
		require.Len(t, rows, 100)
		require.IsIncreasing(t, rows)
	})
}

// A call that the drain timeout has canceled is repeated, even if it returns nil.
func TestDrain_TimedOutCallIsRepeated(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		begun := make(chan struct{})
		first := f.start("a", Whole(func(ctx context.Context, _ Part) error {
			close(begun)
			<-ctx.Done()
			return nil
		}))
		<-begun
		stopped := time.Now()
		first.stop()
		require.ErrorContains(t, first.result(), "1 of 1 parts left (0)")
		require.InDelta(t, 25, time.Since(stopped).Seconds(), 2)

		var count tally
		second := f.start("b", count.handler(), maxAttempts(1))
		require.NoError(t, second.result(), "the interruption was no crash")
		require.Equal(t, once("0"), count.all())
	})
}

// A call returns nil when the lease is about to expire by the clock, before a timer has canceled its context.
func TestRun_PartIsNotDoneAfterTrustEnds(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		var ahead, calls atomic.Int64
		now := testkit.Clock()
		f.clock = func() time.Duration { return now() + time.Duration(ahead.Load()) }
		p := f.start("a", Interruptible(func(_ context.Context, _ Part, call *Call) (bool, error) {
			if calls.Add(1) == 1 {
				const stopTimeout = time.Second // a tenth of the TTL
				ahead.Add(int64(call.LeaseRemaining() - stopTimeout*9/10))
			}
			return true, nil
		}))
		require.NoError(t, p.result())
		require.EqualValues(t, 2, calls.Load())
	})
}

// A part is finished while etcd is unavailable and the lease expires. The part is not repeated.
func TestRun_PartFinishesDuringOutage(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It waits out an outage of a real etcd.
	runReal(t, 1, func(t *testing.T, f *fleet) {
		proxy := faultproxy.New(t, etcdtest.Shared()[0])
		var calls atomic.Int32
		p := f.startWith(etcdtest.NewClient(t, []string{proxy.Addr()}), "a", balancer.Fixed("0"),
			Whole(func(context.Context, Part) error {
				calls.Add(1)
				proxy.Silence()
				return nil
			}), func(o *Options) { o.LeaseTTL = 3 * time.Second })
		f.await("the call has returned, and the lease has expired", func(s *groups.Snapshot) bool {
			return calls.Load() > 0 && s.Ownerships.Len() == 0
		})
		proxy.Heal(faultproxy.DropHeld)
		require.NoError(t, p.result())
		require.EqualValues(t, 1, calls.Load())
		require.Equal(t, 1, p.logged("part done"))
	})
}

func TestRun_ReturnsInTimeDuringOutage(t *testing.T) {
	t.Parallel()
	const ttl = 10 * time.Second
	for name, disconnect := range etcdsim.Outages() {
		// The process records either that the part is done, or that its attempt has ended.
		for outcome, result := range map[string]error{"done": nil, "failed": errBroken} {
			t.Run(name+", "+outcome, func(t *testing.T) {
				run(t, 1, func(t *testing.T, f *fleet) {
					client, link := f.sim.Client()
					called := make(chan struct{})
					p := f.startWith(client, "a", balancer.Fixed("0"), Whole(func(context.Context, Part) error {
						disconnect(t, link)
						close(called)
						return result
					}), func(o *Options) { o.LeaseTTL = ttl })

					// The first attempts to write that record time out.
					<-called
					<-time.After(3 * time.Second)

					began := time.Now()
					p.stop()
					require.ErrorIs(t, p.result(), context.Canceled)
					require.LessOrEqual(t, time.Since(began), defaults.DrainTimeout+ttl)
				})
			})
		}
	}
}

// The absent member's assignment must not survive the drain. If two assignments listed a part, the planner could take
// the absent member for its owner, and give the running part to the next process that has capacity.
func TestDrain_OfAbsentMemberMovesItsPartsOnce(t *testing.T) {
	run(t, 4, func(t *testing.T, f *fleet) {
		endless := Steps(func(ctx context.Context, _ Part, _ *int) (bool, error) { return false, work(ctx, 5*time.Second) })
		withGrace := func(o *Options) { o.Grace = 10 * time.Minute }

		// One of two processes stops. Its grace reserves its parts.
		absent := f.start("a", endless, parallelism(4), withGrace)
		f.start("b", endless, parallelism(4), withGrace)
		f.awaitOwned(4)
		absent.stop()
		<-absent.done
		f.awaitOwned(2)

		// An operator knows that it will not return, and drains it.
		require.NoError(t,
			admin.SetControl(t.Context(), f.observer.Store, f.group, groups.Drain, groups.Control{SetBy: "ann"}, "a"))
		before := f.awaitOwned(4)

		// A third process joins. No running part moves to it.
		f.start("c", endless, parallelism(4), withGrace)
		<-time.After(5 * time.Minute)
		require.Equal(t, before.Ownerships, f.mirror.Snapshot().Ownerships)
	})
}

// The destination's proxy stops together with the process, during the part's only attempt.
func TestShutdown_FailedCallFailsNoPart(t *testing.T) {
	t.Parallel()

	for name, failure := range map[string]error{"unmarked": errBroken, "permanent": tenure.Permanent(errBroken)} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, func(t *testing.T, f *fleet) {
				begun := make(chan struct{})
				stopped := make(chan struct{})
				first := f.start("a", Whole(func(context.Context, Part) error {
					close(begun)
					<-stopped

					return failure
				}), maxAttempts(1))

				<-begun
				first.stop()
				close(stopped)
				require.ErrorIs(t, first.result(), context.Canceled)

				// The next process runs the part, although it retries no failed ones.
				var count tally
				require.NoError(t, f.start("b", count.handler(), maxAttempts(1), withoutRetry).result())
				require.Equal(t, once("0"), count.all())
			})
		})
	}
}

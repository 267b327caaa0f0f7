package etcdstore

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/timelimit"
)

// releases are the calls that release an ownership, with the position that they leave if it was 10 before.
var releases = []struct {
	name     string
	call     func(context.Context, *Claim) error
	position int64
}{
	{"with a checkpoint", func(ctx context.Context, c *Claim) error { return c.Release(ctx, tenure.At(99)) }, 99},
	{"without one", func(ctx context.Context, c *Claim) error { return c.Release(ctx, tenure.Position{}) }, 10},
	{"Close", func(ctx context.Context, c *Claim) error { return c.store.Close(ctx) }, 10},
}

// A program usually releases because its context is canceled, and passes that same context. If the release failed, the
// partition would wait for the lease to expire, and the next owner would repeat events.
func TestRelease_SucceedsWithCanceledContext(t *testing.T) {
	t.Parallel()
	for name, contextOf := range map[string]func(*simulation, *Claim) context.Context{
		"of the claim": func(_ *simulation, claim *Claim) context.Context { return claim.Context() },
		"expired":      func(t *simulation, _ *Claim) context.Context { return t.within(-time.Second) },
		"canceled": func(t *simulation, _ *Claim) context.Context {
			ctx, cancel := context.WithCancel(t.Context())
			cancel()
			return ctx
		},
	} {
		for _, release := range releases {
			t.Run(name+", "+release.name, func(t *testing.T) {
				t.Parallel()
				simulate(t, 1, func(t *simulation) {
					claim := t.own(t.start(), "ann")
					require.NoError(t, claim.Checkpoint(t.Context(), tenure.At(10)))

					require.NoError(t, release.call(contextOf(t, claim), claim))
					require.Nil(t, t.etcd.Value(claim.key))
					t.requirePosition(release.position)
				})
			})
		}
	}
}

// A release outlives an expired context only by the cleanup grace, and never extends a deadline that is still ahead.
func TestRelease_ReturnsInTimeWithoutEtcd(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ timeout, want time.Duration }{
		{timeout: -time.Second, want: timelimit.CleanupGrace},
		{timeout: time.Second, want: time.Second},
	} {
		for _, release := range releases {
			t.Run(test.timeout.String()+", "+release.name, func(t *testing.T) {
				t.Parallel()
				simulate(t, 1, func(t *simulation) {
					s := t.start()
					claim := t.own(s, "ann")

					// Requests stop reaching etcd. A checkpoint stays in flight, so a last one has to queue behind it.
					s.link.Cut(etcdsim.ToServer)
					defer s.link.Heal()
					require.ErrorIs(t, claim.Checkpoint(t.within(time.Millisecond), tenure.At(10)), tenure.ErrOutcomeUnknown)

					// The release gives up on time, and the claim has ended nevertheless.
					began := time.Now()
					require.ErrorIs(t, release.call(t.within(test.timeout), claim), context.DeadlineExceeded)
					require.Equal(t, test.want, time.Since(began))
					require.Error(t, claim.Err())
				})
			})
		}
	}
}

// A member cancels its releases when its lease can no longer be trusted, and must not wait any longer than that.
func TestRelease_IsNotExtendedForMember(t *testing.T) {
	t.Parallel()
	for name, last := range map[string]tenure.Position{"without a checkpoint": {}, "with a checkpoint": tenure.At(10)} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simulate(t, 1, func(t *simulation) {
				s := t.start()
				s.Session().Manage()
				claim := t.own(s, "ann")

				// Requests stop reaching etcd, and the member gives up after a second.
				s.link.Cut(etcdsim.ToServer)
				defer s.link.Heal()
				ctx, cancel := context.WithCancel(t.Context())
				defer time.AfterFunc(time.Second, cancel).Stop()

				// The release gets no cleanup grace.
				began := time.Now()
				require.ErrorIs(t, claim.Release(ctx, last), context.Canceled)
				require.Equal(t, time.Second, time.Since(began))
			})
		})
	}
}

// While the last checkpoint is pending, the store's other calls leave the ownership record alone. If one replaced or
// deleted it, the fence would reject that checkpoint, and the next owner would repeat events.
func TestRelease_FinalCheckpointIsNotOvertaken(t *testing.T) {
	t.Parallel()
	for name, overtake := range map[string]func(*simulation, simulatedStore, *Claim){
		"another owner's claim": func(t *simulation, s simulatedStore, _ *Claim) {
			require.Empty(t, t.claim(s, "bob", nil))
		},
		"the same owner's claim": func(t *simulation, s simulatedStore, _ *Claim) {
			require.Empty(t, t.claim(s, "ann", nil))
		},
		"a restart": func(t *simulation, s simulatedStore, _ *Claim) {
			require.Empty(t, t.claim(s, "ann", &ClaimOptions{Restart: true}))
		},
		"a deferred release": func(t *simulation, _ simulatedStore, claim *Claim) {
			require.NoError(t, claim.Release(t.Context(), tenure.Position{}))
		},
		"an audit": func(t *simulation, s simulatedStore, _ *Claim) {
			require.NoError(t, s.Audit(t.Context()))
		},
	} {
		for _, slow := range []int64{10, 99} {
			t.Run(fmt.Sprintf("%s, %d is slow", name, slow), func(t *testing.T) {
				t.Parallel()
				simulate(t, 1, func(t *simulation) {
					s := t.start()
					claim := t.own(s, "ann")

					// The owner writes 10, and releases at 99. The network delays one of them, so 99 is queued or in flight.
					late := s.delayCheckpointCopy(slow)
					var calls errgroup.Group
					calls.Go(func() error { return claim.Checkpoint(t.Context(), tenure.At(10)) })
					pass(10 * time.Millisecond)
					calls.Go(func() error { return claim.Release(t.Context(), tenure.At(99)) })
					pass(10 * time.Millisecond)

					// Another call reaches etcd first. The delayed request follows even if that call fails the test.
					func() {
						defer late.deliver()
						overtake(t, s, claim)
					}()

					// The release succeeds, and the next owner starts at its checkpoint.
					require.NoError(t, calls.Wait())
					start, err := t.own(s, "bob").Start()
					require.NoError(t, err)
					require.EqualValues(t, 99, start.SequenceNumber())
				})
			})
		}
	}
}

// If Release times out before it learns that its checkpoint is rejected, it cannot fall back to a plain release. The
// store must then delete the record, or the partition would stay owned for as long as the process runs.
func TestRelease_OutlivesDeadlineIfCheckpointRejected(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()
		owned := claimAll(t.T, s.Store, t.group, "ann", harness.Partitions(2+writesInFlight))
		claim := owned[0]

		// An operator sets the checkpoint. After the conflict, the store rejects the claim's checkpoints itself.
		require.NoError(t, t.tool.SetCheckpoint(t.Context(), atOf(t.group, "0", 50)))
		require.ErrorIs(t, claim.Checkpoint(t.Context(), tenure.At(1)), tenure.ErrCheckpointConflict)

		// The network becomes slow. The checkpoints of other partitions take all slots, and one more waits.
		s.link.Delay(100 * time.Millisecond)
		var writing sync.WaitGroup
		for _, other := range owned[1:] {
			writing.Go(func() { _ = other.Checkpoint(t.Context(), tenure.At(1)) })
			pass(time.Millisecond)
		}

		// The last checkpoint joins the batch of the waiting one, whose response comes after the deadline.
		require.ErrorIs(t, claim.Release(t.within(300*time.Millisecond), tenure.At(2)), tenure.ErrOutcomeUnknown)
		writing.Wait()

		// An audit deletes the record, and the next owner finds the operator's checkpoint.
		pass(10 * time.Second)
		t.own(t.start(), "bob")
		t.requirePosition(50)
	})
}

// The lease stays healthy while etcd is out of space, so a release has no reason to give up after a TTL.
func TestRelease_WaitsForSpaceBeyondTTL(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		claim := t.own(t.start(), "ann")

		// etcd is out of space for longer than the TTL, and a checkpoint times out.
		t.etcd.SetNoSpace(true)
		defer time.AfterFunc(15*time.Second, func() { t.etcd.SetNoSpace(false) }).Stop()
		require.Error(t, claim.Checkpoint(t.within(time.Second), tenure.At(2)))

		// The last checkpoint queues behind it, and is written when there is space again.
		require.NoError(t, claim.Release(t.within(time.Minute), tenure.At(100)))
		t.requirePosition(100)
	})
}

// A Processor releases a partition by leaving a record without an owner ID. Any owner may replace that record, without
// listing it in Steal.
func TestClaim_ReplacesRelinquishedRecord(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()

		// The owner relinquishes its partition.
		claim := t.own(s, "ann")
		take(t.T, s.Store, "", claim)

		// A plain claim wins it.
		require.Equal(t, []string{"0"}, idsOf(t.claim(s, "bob", keep())))
	})
}

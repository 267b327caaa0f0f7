package etcdstore

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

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
	{"with a checkpoint", func(ctx context.Context, o *Claim) error { return o.Release(ctx, tenure.At(99)) }, 99},
	{"without one", func(ctx context.Context, o *Claim) error { return o.Release(ctx, tenure.Position{}) }, 10},
	{"Close", func(ctx context.Context, o *Claim) error { return o.store.Close(ctx) }, 10},
}

func TestRelease_SucceedsWithCanceledContext(t *testing.T) {
	t.Parallel()
	for name, contextOf := range map[string]func(*simulation, *Claim) context.Context{
		"of the ownership": func(_ *simulation, o *Claim) context.Context { return o.Context() },
		"expired":          func(t *simulation, _ *Claim) context.Context { return t.within(-time.Second) },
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
					o := t.own(t.start(), "ann")
					require.NoError(t, o.Checkpoint(t.Context(), tenure.At(10)))
					require.NoError(t, release.call(contextOf(t, o), o))
					require.Nil(t, t.etcd.Value(o.key))
					t.requirePosition(release.position)
				})
			})
		}
	}
}

func TestRelease_ReturnsInTimeWithoutEtcd(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ timeout, want time.Duration }{
		{-time.Second, timelimit.CleanupGrace}, {time.Second, time.Second},
	} {
		for _, release := range releases {
			t.Run(test.timeout.String()+", "+release.name, func(t *testing.T) {
				t.Parallel()
				simulate(t, 1, func(t *simulation) {
					s := t.start()
					o := t.own(s, "ann")
					s.link.Cut(etcdsim.ToServer)
					defer s.link.Heal()
					_ = o.Checkpoint(t.within(time.Millisecond), tenure.At(10)) // The last checkpoint has to wait for it.
					began := time.Now()
					require.ErrorIs(t, release.call(t.within(test.timeout), o), context.DeadlineExceeded)
					require.Equal(t, test.want, time.Since(began))
					require.Error(t, o.Err())
				})
			})
		}
	}
}

// The request with the last checkpoint is slow, or waits behind a slow one. The next owner still starts there.
func TestRelease_FinalCheckpointIsNotOvertaken(t *testing.T) {
	t.Parallel()
	for name, overtake := range map[string]func(*simulation, simulatedStore, *Claim){
		"a claim":  func(t *simulation, s simulatedStore, _ *Claim) { require.Empty(t, t.claim(s, "bob", nil)) },
		"a return": func(t *simulation, s simulatedStore, _ *Claim) { require.Empty(t, t.claim(s, "ann", nil)) },
		"a restart": func(t *simulation, s simulatedStore, _ *Claim) {
			require.Empty(t, t.claim(s, "ann", &ClaimOptions{Restart: true}))
		},
		"a deferred release": func(t *simulation, _ simulatedStore, o *Claim) {
			require.NoError(t, o.Release(t.Context(), tenure.Position{}))
		},
		"an audit": func(t *simulation, s simulatedStore, _ *Claim) { require.NoError(t, s.Audit(t.Context())) },
	} {
		for _, slow := range []string{"10", "99"} {
			t.Run(name+", "+slow+" is slow", func(t *testing.T) {
				t.Parallel()
				simulate(t, 1, func(t *simulation) {
					s := t.start()
					o := t.own(s, "ann")
					late := s.late.hold(`"sequence_number":` + slow)
					var calls sync.WaitGroup
					var err error
					calls.Go(func() { _ = o.Checkpoint(t.Context(), tenure.At(10)) })
					pass(10 * time.Millisecond)
					calls.Go(func() { err = o.Release(t.Context(), tenure.At(99)) })
					pass(10 * time.Millisecond)
					func() {
						defer late.deliver()
						overtake(t, s, o)
					}()
					calls.Wait()
					require.NoError(t, err)
					start, _, _ := t.own(s, "bob").StartCheckpoint()
					require.EqualValues(t, 99, start.Position.SequenceNumber())
				})
			})
		}
	}
}

// The store rejects the last checkpoint itself, but Release does not learn that in time, because the write is in a
// batch with that of another partition.
func TestRelease_OutlivesDeadlineIfCheckpointRejected(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()
		owned := claimAll(t.T, s.Store, t.group, "ann", harness.Partitions(2+writesInFlight))
		require.NoError(t, t.tool.SetCheckpoint(t.Context(), atOf(t.group, "0", 50)))
		require.ErrorIs(t, owned[0].Checkpoint(t.Context(), tenure.At(1)), tenure.ErrCheckpointConflict)

		s.link.Delay(100 * time.Millisecond)
		var writing sync.WaitGroup
		for _, o := range owned[1:] { // The last one waits for a request, and shares it with the release.
			writing.Go(func() { _ = o.Checkpoint(t.Context(), tenure.At(1)) })
			pass(time.Millisecond)
		}
		require.ErrorIs(t, owned[0].Release(t.within(300*time.Millisecond), tenure.At(2)), tenure.ErrOutcomeUnknown)
		writing.Wait()
		pass(10 * time.Second)
		t.own(t.start(), "bob")
		t.requirePosition(50)
	})
}

// A release overtakes a claim of the same owner, which then finds no record and puts one.
func TestClaim_OvertakenByReleaseLeavesNoOrphan(t *testing.T) {
	t.Parallel()
	for name, options := range map[string]*ClaimOptions{"a confirmation": nil, "a restart": {Restart: true}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simulate(t, 1, func(t *simulation) {
				s, other := t.start(), t.start()
				o := t.own(s, "ann")
				pass(time.Second) // The first audit is over.
				late := s.late.hold(o.key)
				var claiming sync.WaitGroup
				claiming.Go(func() { _, _ = s.Claim(t.Context(), t.group, "ann", []string{"0"}, options) })
				<-late.sent
				require.NoError(t, o.Release(t.Context(), tenure.Position{}))
				late.deliver()
				claiming.Wait()
				t.own(other, "bob")
			})
		})
	}
}

// A slow restart puts its record after a release, another claim and a deletion. The ownership of that claim must end.
func TestClaim_LostWhenReplacedByLateClaim(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()
		first := t.own(s, "ann")
		late := s.late.hold(`"claim_id"`)
		var claiming sync.WaitGroup
		claiming.Go(func() { _, _ = s.Claim(t.Context(), t.group, "ann", []string{"0"}, &ClaimOptions{Restart: true}) })
		<-late.sent
		require.NoError(t, first.Release(t.Context(), tenure.Position{}))
		second := t.own(s, "ann")
		t.deleteRecord(second)
		late.deliver()
		claiming.Wait()
		require.ErrorIs(t, second.Err(), tenure.ErrOwnershipLost)
	})
}

// A delayed copy of a claim can arrive at any time until the lease is gone. This one replaces the record of a later
// claim, so the keys on the lease stay the same. That is why the store remembers such partitions after their release.
func TestAudit_FindsVeryLateClaim(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()
		late := s.late.hold(`"claim_id"`)
		require.NoError(t, t.own(s, "ann").Release(t.Context(), tenure.Position{}))
		pass(time.Minute)
		second := t.own(s, "ann")
		t.deleteRecord(second)
		late.deliver()
		require.NoError(t, s.Audit(t.Context()))
		require.ErrorIs(t, second.Err(), tenure.ErrOwnershipLost)
		require.Nil(t, t.etcd.Value(second.key))
	})
}

func TestClaim_ReplacesRelinquishedRecord(t *testing.T) {
	t.Parallel()
	simulate(t, 1, func(t *simulation) {
		s := t.start()
		take(t.T, s.Store, "", t.own(s, "ann"))
		t.own(s, "bob")
	})
}

// A store from withKeeper closes while the pipeline, which stays open, still repeats one of its checkpoints.
func TestClose_ReturnsInTimeWithSharedPipeline(t *testing.T) {
	t.Parallel()
	for _, fault := range []string{"no space", "unreachable"} {
		t.Run(fault, func(t *testing.T) {
			t.Parallel()
			simulate(t, 1, func(t *simulation) {
				first := t.start()
				s, err := first.withKeeper(t.keeper(first.session.Client))
				require.NoError(t, err)
				o := claimAll(t.T, s, t.group, "ann", []string{"0"})[0]
				if fault == "no space" {
					t.etcd.SetNoSpace(true)
				} else {
					first.link.Refuse()
				}
				heal := func() {
					t.etcd.SetNoSpace(false)
					first.link.Heal()
				}
				defer heal()
				defer time.AfterFunc(time.Minute, heal).Stop() // so that a Close that hangs fails the test
				require.ErrorIs(t, o.Checkpoint(t.within(time.Second), tenure.At(1)), tenure.ErrOutcomeUnknown)
				began := time.Now()
				err = s.Close(t.within(5 * time.Second))
				require.LessOrEqual(t, time.Since(began), 5*time.Second)
				require.Equal(t, fault == "no space", err == nil, "the lease is revoked: %v", err)
			})
		})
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
				o := t.own(s, "ann")

				s.link.Cut(etcdsim.ToServer)
				defer s.link.Heal()

				ctx, cancel := context.WithCancel(t.Context())
				defer time.AfterFunc(time.Second, cancel).Stop()

				began := time.Now()
				require.ErrorIs(t, o.Release(ctx, last), context.Canceled)
				require.Equal(t, time.Second, time.Since(began))
			})
		})
	}
}

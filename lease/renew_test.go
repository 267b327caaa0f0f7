package lease

import (
	"context"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/defaults"
)

// bubble runs a test in a synctest bubble with a fake etcd and a clock.
func bubble(t *testing.T, test func(t *testing.T, f *fakeEtcd, clock *bubbleClock)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		test(t, newFakeEtcd(), &bubbleClock{})
	})
}

func currentTerm(t *testing.T, k *Keeper) *Term {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	term, err := k.Term(ctx)
	require.NoError(t, err)
	return term
}

// waitEnd waits for a term to end, which takes no real time in a bubble.
func waitEnd(t *testing.T, term *Term) {
	t.Helper()
	select {
	case <-term.Done():
	case <-time.After(time.Hour):
		t.Fatal("the term did not end")
	}
}

func TestRenewal_OnceWithOneReadPerThirdOfTTL(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		f.delay = func() time.Duration { return time.Millisecond }
		k := fakeKeeper(t, f, clock.now)
		term := currentTerm(t, k)
		pause(t.Context(), time.Hour+50*time.Millisecond) // between two moments at which renewals are sent
		require.NoError(t, term.Err())
		const expected = 3600 * 3 / 10
		require.InDelta(t, expected, f.count("keepAlive"), expected/50)
		require.InDelta(t, f.count("keepAlive"), f.count("read"), 1)
		require.Equal(t, f.count("read"), f.count("read "+defaultReadKey))
		require.Equal(t, 1, f.count("grant"))
		require.Equal(t, 1, f.overlap())
	})
}

// Keepers that started at different times align their renewals, so that one wake-up of etcd serves many.
func TestRenewal_IsAlignedAcrossKeepers(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		moments := make(map[time.Time]int)
		f.answer = func(request string, _ *pb.ResponseHeader) error {
			if request == "keepAlive" {
				moments[time.Now()]++
			}
			return nil
		}
		const keepers = 50
		for range keepers {
			currentTerm(t, fakeKeeper(t, f, clock.now))
			pause(t.Context(), 67*time.Millisecond)
		}
		f.set(func() { clear(moments) })
		pause(t.Context(), time.Minute)
		f.set(func() {
			require.LessOrEqual(t, len(moments), 601)
			renewals := 0
			for _, n := range moments {
				renewals += n
				require.Less(t, n, keepers/2, "their load is spread")
			}
			require.InDelta(t, keepers*18, renewals, keepers)
		})
	})
}

func TestTrust_IsDatedFromSend(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		f.delay = func() time.Duration { return 250 * time.Millisecond }
		granting := time.Now()
		k := fakeKeeper(t, f, clock.now)
		term := currentTerm(t, k)
		require.Equal(t, granting.Add(9*time.Second), trustedUntil(term))

		f.set(func() {
			f.answer = func(request string, _ *pb.ResponseHeader) error {
				if request == "keepAlive" {
					granting = time.Now().Add(-250 * time.Millisecond) // when this renewal was sent
				}
				return nil
			}
		})
		pause(t.Context(), 6*time.Second)
		synctest.Wait()
		require.Equal(t, granting.Add(9*time.Second), trustedUntil(term))
	})
}

func TestTerm_EndsWithTrustIfEtcdIsSilent(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		k := fakeKeeper(t, f, clock.now)
		term := currentTerm(t, k)
		pause(t.Context(), time.Minute)
		f.set(func() { f.silent = true })
		until := trustedUntil(term)
		waitEnd(t, term)
		require.Equal(t, until, time.Now())
		require.ErrorIs(t, term.Err(), tenure.ErrUnreachable)
		require.True(t, f.alive(term.ID()), "the margin")
		require.False(t, trustedUntil(term).After(time.Now()))

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := k.Term(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, err, tenure.ErrUnreachable)
		require.Greater(t, f.count("grant"), 2, "it tries again by itself")

		f.set(func() { f.silent = false })
		next := currentTerm(t, k)
		require.NotEqual(t, term.ID(), next.ID())
		require.Error(t, term.Err(), "a lost term is over for ever")
	})
}

func TestTerm_ChecksClockOnEachUse(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		k := fakeKeeper(t, f, clock.now)
		term := currentTerm(t, k)
		clock.suspended.Add(int64(8 * time.Second))
		require.NoError(t, term.Err())
		clock.suspended.Add(int64(time.Second))
		require.ErrorIs(t, term.Err(), tenure.ErrUnreachable, "no timer has run")
		require.False(t, trustedUntil(term).After(time.Now()))
		ended := time.Now()
		require.NotEqual(t, term.ID(), currentTerm(t, k).ID())
		require.Equal(t, ended, time.Now())
	})
}

func TestTerm_EndsSoonAfterSuspend(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		k := fakeKeeper(t, f, clock.now)
		term := currentTerm(t, k)
		pause(t.Context(), 100*time.Millisecond)
		resumed := time.Now()
		clock.suspended.Add(int64(time.Minute))
		waitEnd(t, term)
		require.LessOrEqual(t, time.Since(resumed), time.Second, "the margin")
	})
}

func TestRenewal_CountsOnlyIfLeaderIsUnchanged(t *testing.T) {
	tests := map[string]struct {
		before, renewal, read uint64
		counts                bool
	}{
		"same leader": {before: 5, renewal: 5, read: 5, counts: true},
		"a leader of the past renewed, the read knows its successor": {before: 5, renewal: 5, read: 6},
		"a new leader since the last read":                           {before: 5, renewal: 6, read: 6},
		"a new leader since the renewal":                             {before: 6, renewal: 6, read: 7},
		"a lagging member passed the renewal on":                     {before: 6, renewal: 5, read: 6},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
				t.Helper()
				f.header.RaftTerm = test.before
				k := fakeKeeper(t, f, clock.now)
				f.set(func() {
					f.answer = func(request string, header *pb.ResponseHeader) error {
						header.RaftTerm = map[string]uint64{"keepAlive": test.renewal, "read": test.read}[request]
						return nil
					}
				})
				_, known := k.cluster.latest()
				require.Equal(t, test.before, known, "the grant told it")
				_, err := k.renewOnce(t.Context(), currentTerm(t, k), clock.now(), known)
				if test.counts {
					require.NoError(t, err)
				} else {
					require.ErrorIs(t, err, errLeaderMoved)
				}
				_, known = k.cluster.latest()
				require.Equal(t, test.read, known, "the read told it")
			})
		})
	}
}

// A proxy may answer a renewal that never reached etcd: with the lease's remaining TTL or, if the client has detected
// the proxy, with etcd's response to an earlier renewal.
func TestRenewal_StaleProxyResponseExtendsNothing(t *testing.T) {
	for name, relayed := range map[string]bool{"the time that is left": false, "an earlier answer": true} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
				t.Helper()
				f.relayed = relayed
				k := fakeKeeper(t, f, clock.now)
				term := currentTerm(t, k)
				pause(t.Context(), time.Minute)
				require.NoError(t, term.Err())
				var runsOut time.Time
				f.set(func() { f.idle, runsOut = true, f.leases[term.ID()] })
				waitEnd(t, term)
				require.ErrorIs(t, term.Err(), tenure.ErrUnreachable)
				require.LessOrEqual(t, time.Now(), runsOut.Add(-time.Second), "the margin")
				f.set(func() { f.idle = false })
				require.NoError(t, currentTerm(t, k).Err())
			})
		})
	}
}

// Behind a proxy, any etcd node may respond. One that has not responded in this Raft term before is asked again,
// because it sets the Raft term of the response after it has asked the leader.
func TestRenewal_IsRepeatedIfNodeMayNotKnowLeader(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		f.relayed = true
		k := fakeKeeper(t, f, clock.now)
		f.answer = func(request string, header *pb.ResponseHeader) error {
			if request == "timeToLive" {
				header.MemberId = 7
			}
			return nil
		}
		_, known := k.cluster.latest()
		for _, asked := range []int{2, 3} {
			sent := clock.now()
			renewed, err := k.renewOnce(t.Context(), currentTerm(t, k), sent, known)
			require.NoError(t, err)
			require.Equal(t, sent, renewed)
			require.Equal(t, asked, f.count("timeToLive"))
		}
	})
}

func TestRenewal_IsRepeatedOnceForNewLeader(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		k := fakeKeeper(t, f, clock.now)
		term := currentTerm(t, k)
		f.set(func() { f.header.RaftTerm++ })
		granted := trustedUntil(term)
		for !trustedUntil(term).After(granted) {
			require.NoError(t, term.Err())
			pause(t.Context(), time.Millisecond)
			synctest.Wait()
		}
		require.Equal(t, 2, f.count("keepAlive"))
		require.LessOrEqual(t, time.Until(granted), 9*time.Second*2/3, "with the first renewal")
		require.Greater(t, time.Until(trustedUntil(term)), 9*time.Second-2*time.Millisecond, "and immediately")
		pause(t.Context(), time.Minute)
		require.InDelta(t, 1+60*3/10, f.count("keepAlive"), 4)
	})
}

// In TestRenewal_IsRepeatedImmediatelyAfterElection, etcd is silent for most of the TTL and then has a new leader,
// so all pending renewals fail together.
func TestRenewal_IsRepeatedImmediatelyAfterElection(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		f.ttl = time.Minute
		k := fakeKeeper(t, f, clock.now)
		term := currentTerm(t, k)
		back := time.Now().Add(f.ttl * 3 / 4)
		f.set(func() {
			f.header.RaftTerm++
			f.delay = func() time.Duration { return max(0, time.Until(back)) }
		})
		pause(t.Context(), time.Until(back)+f.ttl/minRenewDivisor/2)
		require.Greater(t, f.overlap(), 3)
		require.Greater(t, term.Remaining(), f.ttl*4/5)
	})
}

// After a restart, etcd is in a new Raft term, and the backoff has grown. The first renewal that gets through does not
// count, so the next one must not wait.
func TestRenewal_SkipsBackoffAfterRestart(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		term := currentTerm(t, fakeKeeper(t, f, clock.now))
		back := trustedUntil(term).Add(-time.Second - time.Millisecond) // leaves time for one retry
		var renewals []time.Time
		f.set(func() {
			f.header.RaftTerm++
			f.answer = func(request string, _ *pb.ResponseHeader) error {
				if time.Now().Before(back) {
					return tenure.ErrUnreachable
				}
				if request == "keepAlive" {
					renewals = append(renewals, time.Now())
				}
				return nil
			}
		})
		pause(t.Context(), time.Minute)
		require.NoError(t, term.Err())
		f.set(func() { require.Equal(t, renewals[0], renewals[1]) })
	})
}

// A discarded renewal shows that etcd has a leader again. It is not the reason for the outage before it.
func TestTerm_ExpiryReasonIsNotNewLeader(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		term := currentTerm(t, fakeKeeper(t, f, clock.now))
		back := trustedUntil(term).Add(-2 * time.Second)
		f.set(func() {
			f.header.RaftTerm++
			f.answer = func(request string, _ *pb.ResponseHeader) error {
				if time.Now().Before(back) {
					return errBoo
				}
				if request == "read" {
					f.hang = "keepAlive"
				}
				return nil
			}
		})
		waitEnd(t, term)
		require.ErrorIs(t, term.Err(), errBoo)
	})
}

// Handlers stop a tenth of the TTL before trust expires. With the default TTL, an election never stops them, regardless
// of when it starts.
func TestDefaultTTL_OutlastsElection(t *testing.T) {
	const electionTimeout, shortest = 5 * time.Second, 7 * time.Second // the least that etcd derives from it
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		f.ttl, f.delay = defaults.LeaseTTL(shortest), func() time.Duration { return 20 * time.Millisecond }
		term := currentTerm(t, fakeKeeper(t, f, clock.now))
		for range 300 {
			pause(t.Context(), f.ttl+rand.N(f.ttl))
			elected, until := time.Now().Add(2*electionTimeout), trustedUntil(term)
			f.set(func() {
				f.header.RaftTerm++
				f.answer = func(string, *pb.ResponseHeader) error {
					if time.Now().Before(elected) {
						return rpctypes.ErrNoLeader
					}
					return nil
				}
			})
			pause(t.Context(), time.Until(until)-f.ttl/10)
			require.True(t, trustedUntil(term).After(until))
		}
	})
}

func TestTerm_EndsIfRaftTermsNeverMatch(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		k := fakeKeeper(t, f, clock.now)
		term := currentTerm(t, k)
		f.set(func() {
			f.answer = func(request string, header *pb.ResponseHeader) error {
				if request == "keepAlive" {
					header.RaftTerm--
				}
				return nil
			}
		})
		until := trustedUntil(term)
		waitEnd(t, term)
		require.Equal(t, until, time.Now())
		require.ErrorIs(t, term.Err(), tenure.ErrNoLeader)
		require.Less(t, f.count("keepAlive"), 30, "retries are spaced")
	})
}

func TestTerm_EndsImmediatelyOnFatalResponse(t *testing.T) {
	tests := map[string]struct {
		answer func(request string, header *pb.ResponseHeader) error
		lose   bool // the lease
		reason error
	}{
		"lease not found": {
			answer: func(request string, _ *pb.ResponseHeader) error {
				if request == "keepAlive" {
					return rpctypes.ErrLeaseNotFound
				}
				return nil
			},
			reason: tenure.ErrLeaseGone,
		},
		"a lease without time": { // which is how etcd says it
			lose:   true,
			reason: tenure.ErrLeaseGone,
		},
		"lease not found by another cluster": {
			lose: true,
			answer: func(_ string, header *pb.ResponseHeader) error {
				header.ClusterId = 2
				return nil
			},
			reason: ErrClusterChanged,
		},
		"a renewal from another cluster": {
			answer: func(request string, header *pb.ResponseHeader) error {
				if request == "keepAlive" {
					header.ClusterId = 2
				}
				return nil
			},
			reason: ErrClusterChanged,
		},
		"a read from another cluster": {
			answer: func(request string, header *pb.ResponseHeader) error {
				if request == "read" {
					header.ClusterId = 2
				}
				return nil
			},
			reason: ErrClusterChanged,
		},
		"a read from the past": {
			answer: func(request string, header *pb.ResponseHeader) error {
				if request == "read" {
					header.Revision = 9
				}
				return nil
			},
			reason: ErrClusterChanged,
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
				t.Helper()
				k := fakeKeeper(t, f, clock.now)
				causes := make(chan error, 1)
				err := k.Attach(&fakeDependent{reclaim: func(_ context.Context, _ *Term, cause error) error {
					causes <- cause
					return nil
				}})
				require.NoError(t, err)
				term := currentTerm(t, k)
				f.set(func() {
					f.answer = test.answer
					if test.lose {
						delete(f.leases, term.ID())
					}
				})
				start := time.Now()
				waitEnd(t, term)
				require.Less(t, time.Since(start), 4*time.Second, "the first renewal")
				require.ErrorIs(t, term.Err(), test.reason)
				require.ErrorIs(t, <-causes, test.reason)
			})
		})
	}
}

func TestRenewal_ToleratesLaggingRevision(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		k := fakeKeeper(t, f, clock.now)
		term := currentTerm(t, k)
		f.set(func() {
			f.answer = func(request string, header *pb.ResponseHeader) error {
				if request == "keepAlive" {
					header.Revision = 2
				}
				return nil
			}
		})
		pause(t.Context(), time.Minute)
		require.NoError(t, term.Err())
	})
}

func TestKeeper_GrantDetectsClusterChange(t *testing.T) {
	for name, header := range map[string]*pb.ResponseHeader{
		"another cluster": {ClusterId: 2, Revision: 10, RaftTerm: 5},
		"an older state":  {ClusterId: 1, Revision: 9, RaftTerm: 5},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
				t.Helper()
				k := fakeKeeper(t, f, clock.now)
				causes := make(chan error, 1)
				err := k.Attach(&fakeDependent{reclaim: func(_ context.Context, _ *Term, cause error) error {
					causes <- cause
					return nil
				}})
				require.NoError(t, err)
				term := currentTerm(t, k)
				f.set(func() { f.silent = true })
				waitEnd(t, term)
				f.set(func() {
					f.silent = false
					f.header.ClusterId, f.header.Revision = header.GetClusterId(), header.GetRevision()
				})
				cause := <-causes
				require.ErrorIs(t, cause, ErrClusterChanged)
				require.ErrorIs(t, cause, tenure.ErrUnreachable)
				next := currentTerm(t, k)
				pause(t.Context(), time.Minute)
				require.NoError(t, next.Err(), "the new cluster is the one that counts now")
			})
		})
	}
}

func TestTerm_SurvivesSlowLink(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		f.ttl = 3 * time.Second
		f.delay = func() time.Duration { return 500 * time.Millisecond }
		k := fakeKeeper(t, f, clock.now)
		term := currentTerm(t, k)
		pause(t.Context(), 10*time.Minute)
		require.NoError(t, term.Err())
		require.LessOrEqual(t, f.overlap(), maxAttempts)
		require.Less(t, f.count("keepAlive"), 10*60*3)
	})
}

func TestTerm_SurvivesLinkSlowdown(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		f.ttl = 5 * time.Second
		k := fakeKeeper(t, f, clock.now)
		term := currentTerm(t, k)
		pause(t.Context(), time.Minute)
		f.set(func() { f.delay = func() time.Duration { return 500 * time.Millisecond } })
		pause(t.Context(), 10*time.Minute)
		require.NoError(t, term.Err())
	})
}

func TestTerm_IsNotIssuedIfLinkIsTooSlow(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		f.ttl = 2 * time.Second // trusted for 1.8 s, and a confirmed renewal takes 2 s
		f.delay = func() time.Duration { return 500 * time.Millisecond }
		k := fakeKeeper(t, f, clock.now)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, err := k.Term(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, err, tenure.ErrUnreachable)
		require.Less(t, f.count("grant"), 20)
		k.mu.Lock()
		defer k.mu.Unlock()
		require.Less(t, len(k.leases), 2, "leases that nobody had are left to run out")
	})
}

func TestRenewal_RetriesFailuresWithBackoff(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		k := fakeKeeper(t, f, clock.now)
		term := currentTerm(t, k)
		pause(t.Context(), time.Minute)
		before := f.count("keepAlive")
		f.set(func() {
			f.answer = func(string, *pb.ResponseHeader) error { return rpctypes.ErrNoLeader }
		})
		pause(t.Context(), 4*time.Second) // with what the last renewal leaves of the third, less than trust lasts
		require.NoError(t, term.Err())
		tries := f.count("keepAlive") - before
		require.Greater(t, tries, 1)
		require.Less(t, tries, 25)
		f.set(func() { f.answer = nil })
		pause(t.Context(), time.Second+time.Millisecond) // the longest wait between retries
		synctest.Wait()
		require.Greater(t, time.Until(trustedUntil(term)), 7*time.Second)
	})
}

func TestTerm_ExpiryReasonIsLastFailure(t *testing.T) {
	for name, test := range map[string]struct{ failure, reason error }{
		"no leader":         {rpctypes.ErrNoLeader, tenure.ErrNoLeader},
		"permission denied": {rpctypes.ErrPermissionDenied, tenure.ErrPermissionDenied},
		"overloaded":        {rpctypes.ErrTooManyRequests, tenure.ErrUnreachable},
		"unheard of":        {errBoo, tenure.ErrUnreachable},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
				t.Helper()
				k := fakeKeeper(t, f, clock.now)
				term := currentTerm(t, k)
				f.set(func() {
					f.answer = func(string, *pb.ResponseHeader) error { return test.failure }
				})
				until := trustedUntil(term)
				waitEnd(t, term)
				require.Equal(t, until, time.Now(), "nothing is given up before trust ends")
				require.ErrorIs(t, term.Err(), test.reason)
				require.ErrorIs(t, term.Err(), test.failure)
			})
		})
	}
}

// TestTrust_NeverOutlivesLease injects random network and clock faults. The keeper's and etcd's clocks run at the
// same rate.
func TestTrust_NeverOutlivesLease(t *testing.T) {
	seed := testSeed(t)
	for run := range uint64(20) {
		bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
			t.Helper()
			random := rand.New(rand.NewPCG(seed, run))
			f.ttl = time.Duration(1+random.IntN(5)) * time.Second
			f.relayed = run%2 == 0
			worst := time.Duration(0)
			f.delay = func() time.Duration { // the caller holds the fake's lock, which also guards random
				if worst == 0 {
					return 0
				}
				return time.Duration(random.Int64N(int64(worst)))
			}
			k := fakeKeeper(t, f, clock.now)
			trusted := 0
			for range 2000 {
				var step time.Duration
				f.set(func() {
					step = time.Duration(random.IntN(200)) * time.Millisecond
					switch random.IntN(40) {
					case 0:
						f.silent = !f.silent
					case 1:
						worst = time.Duration(random.Int64N(int64(2 * f.ttl)))
					case 2:
						worst, f.silent = 0, false
					case 3: // a suspension, which etcd's clock does not share
						asleep := time.Duration(random.Int64N(int64(f.ttl)))
						clock.suspended.Add(int64(asleep))
						for id := range f.leases {
							f.leases[id] = f.leases[id].Add(-asleep)
						}
					case 4:
						f.header.RaftTerm++
					case 5:
						f.header.Revision++
					case 6:
						f.idle = !f.idle
					}
				})
				pause(t.Context(), step)
				k.mu.Lock()
				term := k.current
				k.mu.Unlock()
				if term != nil && term.Err() == nil {
					trusted++
					require.True(t, f.alive(term.ID()), "seed %d", seed)
				}
			}
			require.Positive(t, trusted)
		})
	}
}

func TestRenewal_StopsWhenProcessHangs(t *testing.T) {
	bubble(t, func(t *testing.T, f *fakeEtcd, clock *bubbleClock) {
		t.Helper()
		k := fakeKeeper(t, f, clock.now)
		var hangs atomic.Bool
		k.SetLivenessCheck(func() bool { return !hangs.Load() })
		term := currentTerm(t, k)
		pause(t.Context(), time.Hour)
		require.NoError(t, term.Err())

		hangs.Store(true)
		waitEnd(t, term)
		pause(t.Context(), time.Minute)
		require.False(t, f.alive(term.ID()))
		require.Error(t, k.Err(), "there is no other term")

		hangs.Store(false)
		require.NotEqual(t, term.ID(), currentTerm(t, k).ID())
	})
}

// trustedUntil returns the time at which a term's trust expires, unless a renewal extends it.
func trustedUntil(term *Term) time.Time { return time.Now().Add(term.Remaining()) }

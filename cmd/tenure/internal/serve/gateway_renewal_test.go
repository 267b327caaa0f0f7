package serve

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// age returns how old a partition's ownership looks to a program.
func (p *program) age(id string) time.Duration {
	p.Helper()
	listed := p.list()
	require.Contains(p, listed, id)

	return time.Since(listed[id].LastModifiedTime)
}

// A health check lists the ownerships every second. Everything else is as without it.
func TestList_HasNoSideEffects(t *testing.T) {
	t.Parallel()

	for _, language := range []string{"go", "python", "js", "java", "net"} {
		var results [2][]string
		for i, isChecked := range []bool{false, true} {
			simulate(t, func(f *fleet) {
				f.withPartitions(4)
				p := f.start("ann", language)
				p.take("0")

				for range 10 {
					for range roundTime / time.Second {
						pass(time.Second)
						if isChecked {
							require.Empty(f, p.expired(), language)
						}
					}
					results[i] = append(results[i], fmt.Sprint(p.renew(), f.owners()))
				}
			})
		}

		require.Equal(t, results[0], results[1], language)
	}
}

func TestRenewal_LongRoundsKeepPartitions(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		const round = 100 * time.Second
		ann := f.start("ann", "python")
		bob := f.start("bob", "js")
		ann.take("0", "1")

		for range 4 {
			pass(round)
			require.InDelta(f, round, bob.age("0"), float64(round/8))
			require.Equal(f, map[string][]string{"ann": {"0", "1"}}, f.owners())

			ann.take("0", "1")
			require.Less(f, bob.age("0"), 2*time.Second)
		}
	})
}

// Each SDK takes over after its own expiration interval. So everyone must see a hung owner's true age: its own process,
// and other gateways even if they start later. The age may be rounded up, but not down.
func TestRenewal_HungOwnerAgesAsOnBlobStorage(t *testing.T) {
	t.Parallel()

	for _, round := range []time.Duration{2 * time.Second, roundTime, 30 * time.Second} {
		simulate(t, func(f *fleet) {
			hangs := f.start("hangs", "java")
			lives := hangs.another("lives", accountKey)
			for range 3 {
				pass(round)
				hangs.take("0")
				lives.take("1")
			}
			renewed := time.Now()
			pass(2*round + time.Second)

			other := f.start("other", "js")
			for time.Since(renewed) < time.Hour {
				age := time.Since(renewed)
				lives.take("1")
				for _, p := range []*program{hangs, other} {
					require.GreaterOrEqual(f, p.age("0"), age-time.Second/10, "round of %v", round)
					require.LessOrEqual(f, p.age("0"), age+age/30+4*time.Second, "round of %v", round)
				}
				require.Less(f, other.age("1"), 2*time.Second)
				pass(age / 3)
			}

			lives.take("1")
			require.Equal(f, []string{"0"}, f.start("third", "js").expired())
			other.take("0")
			require.Less(f, hangs.age("0"), 2*time.Second, "the stated age is not the new owner's")
		})
	}
}

// After an error of the handler, Java lets the ownership expire and then claims it again. It starts a reader for each
// claim that it wins, and a greedy Processor repeats a claim before it has the response.
func TestRenewal_OfExpiredOwnershipWinsOnce(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		ann := f.start("ann", "java")
		bob := f.start("bob", "java")
		for range 2 {
			pass(roundTime)
			ann.take("0")
		}
		pass(2 * time.Minute)

		etag := ann.list()["0"].ETag
		require.NotNil(f, ann.tryClaim("0", "ann", etag))
		require.Nil(f, ann.tryClaim("0", "ann", etag))
		require.Nil(f, bob.tryClaim("0", "bob", etag))
	})
}

// JavaScript stops renewing a partition whose reader has failed, and reopens it only when it has expired.
func TestRenewal_SkippedPartitionExpiresForItsOwner(t *testing.T) {
	t.Parallel()

	for language, want := range map[string][]string{"js": {"unread"}, "java": nil} {
		simulate(t, func(f *fleet) {
			p := f.start("ann", language)
			p.take("read", "unread")
			for range 2 {
				pass(roundTime)
				require.Empty(f, p.expired())
				p.take("read")
			}

			pass(time.Second)
			require.Equal(f, want, p.expired(), language)
			require.Empty(f, f.start("bob", language).expired())

			p.take("unread")
			require.Empty(f, p.expired())
		})
	}
}

// A Processor stops without releasing its partitions, and its process keeps listing.
func TestOffer_ExpiresWithOwner(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		f.withPartitions(3)
		p := f.start("ann", "go")
		p.take("0")

		pass(2 * time.Minute)
		require.Equal(f, numbers(0, 3), p.expired())
	})
}

// Members have no expiration interval, and take only their share.
func TestRenewal_HungOwnerYieldsToMembers(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		hangs := f.start("hangs", "go")
		hangs.take("0")
		pass(10 * time.Minute)
		require.Contains(f, f.owners(), "hangs")

		slow := f.start("slow", "go")
		member := groups.New(f.newLeasedStore().Session())
		_, err := member.Join(f.ctx, testGroup, groups.Stream, groups.MemberRecord{OwnerID: "member", Instance: "1"})
		require.NoError(f, err)
		for range 3 {
			slow.take("1")
			pass(record.HungAfter - 20*time.Second)
			require.Equal(f, map[string][]string{"slow": {"1"}}, f.owners())
		}
	})
}

// During an outage, a program may wait for any request. That is not the same as a hang.
func TestRenewal_OutageDoesNotAgeOwnerships(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		ann := f.start("ann", "go")
		ann.take("0")
		f.links[0].Cut(etcdsim.ToServer)

		listed := make(chan map[string]string, 1)
		go func() { listed <- ann.starts() }()
		pass(5 * time.Minute)
		f.links[0].Heal()
		<-listed

		require.Empty(f, ann.expired())
		require.Equal(f, []string{"0"}, ann.renew())
	})
}

// The lease is lost and the partition is reclaimed, all within one round. Then the process hangs.
func TestRenewal_LongRoundOutlastsLostLease(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		f.start("ann", "python").take("0")
		f.links[0].Cut(etcdsim.ToServer)
		pass(2 * f.options.TTL)
		f.links[0].Heal()

		pass(5 * time.Minute)
		require.Contains(f, f.owners(), "ann")
		require.InDelta(f, 5*time.Minute, f.start("bob", "js").age("0"), float64(20*time.Second))
	})
}

func TestRenewal_OneLateRoundDoesNotHideHang(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		hangs := f.start("hangs", "python")
		for _, seconds := range []int{2, 2, 2, 11} {
			pass(time.Duration(seconds) * time.Second)
			hangs.take("0")
		}

		pass(12 * time.Second)
		require.GreaterOrEqual(f, f.start("other", "js").age("0"), 12*time.Second)
	})
}

// One of three owners hangs. If a survivor's third partition were listed as expired too, the other might take that.
func TestExpireExcess_SparesSurvivorsOfHungOwner(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		f.withPartitions(6)
		ann := f.start("ann", "js")
		bob := f.start("bob", "js")
		f.start("hangs", "js").take("4", "5")
		for range 8 {
			pass(roundTime)
			ann.take("0", "1")
			bob.take("2", "3")
		}

		ann.take("4")
		require.Equal(f, []string{"5"}, bob.expired())
	})
}

// Python releases a partition whenever its reader closes, with the etag of its last renewal.
func TestRelease_SparesOtherProcessorOfSameGateway(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		ann := f.start("ann", "python")
		bob := ann.another("bob", accountKey)
		etag := ann.tryClaim("0", "ann", nil)
		bob.take("0")
		require.Equal(f, 1, f.logs.FilterMessageSnippet("several Processors share").Len())

		require.Nil(f, ann.tryClaim("0", "", etag))
		require.Equal(f, map[string][]string{"bob": {"0"}}, f.owners())
	})
}

func TestClaim_WarnsAboutRestartsWithoutProgress(t *testing.T) {
	t.Parallel()

	for name, test := range map[string]struct {
		attempt func(p *program, n int64)
		warns   bool
	}{
		"Python releases the partition after each failure": {func(p *program, _ int64) {
			require.NotNil(p, p.tryClaim("0", "", p.list()["0"].ETag))
			pass(roundTime)
		}, true},
		"JavaScript lets it expire": {func(p *program, _ int64) {
			for range 7 {
				pass(roundTime)
				p.take("1")
			}
		}, true},
		"JavaScript reopens it after a few short rounds": {func(p *program, _ int64) {
			for range 5 {
				pass(time.Second)
				p.take("1")
			}
		}, true},
		"each attempt gets further": {func(p *program, n int64) {
			require.NoError(p, p.checkpoint("0", n))
			require.NotNil(p, p.tryClaim("0", "", p.list()["0"].ETag))
			pass(roundTime)
		}, false},
		"it is idle, and the rounds are long": {func(p *program, _ int64) {
			pass(100 * time.Second)
			p.take("1")
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			simulate(t, func(f *fleet) {
				p := f.start("ann", "js")
				for n := range int64(5) {
					p.take("0")
					test.attempt(p, n)
				}

				require.Equal(f, test.warns, f.logs.FilterMessageSnippet("without progress").Len() > 0)
			})
		})
	}
}

// renewUnevenly renews partition 1 in each round, and partition 0 only after so many rounds, ten times over.
func (p *program) renewUnevenly(round time.Duration, rounds int) {
	p.Helper()

	for range 10 {
		p.take("0")
		for range rounds {
			pass(round)
			p.take("1")
		}
		pass(time.Second / 10)
	}
}

// While Java opens many partitions, it renews some of them far more often than others.
func TestClaim_UnevenRenewalsAreNoRestarts(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		f.start("ann", "java").renewUnevenly(time.Second, 30)
		f.requireNoWarnings()
	})
}

// A .NET fleet at rest often skips a round of 30 s, so that more than a minute passes between two renewals.
func TestClaim_SkippedRoundsOfDotNetAreNoRestarts(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		f.start("ann", "net").renewUnevenly(30*time.Second, 2)
		f.requireNoWarnings()
	})
}

// After each failure of the handler, Java waits for its expiration interval of four rounds.
func TestClaim_WarnsIfJavaKeepsLettingPartitionExpire(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		f.start("ann", "java").renewUnevenly(30*time.Second, 4)
		require.NotZero(f, f.logs.FilterMessageSnippet("without progress").Len())
	})
}

package balancer

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/retry"
)

// poisoning has handlers that fail some partitions on every member.
type poisoning struct {
	poisoned atomic.Pointer[map[string]bool]
	begun    chan struct{}

	mu     sync.Mutex
	owners map[string][]string // by partition, since the failures began
	tries  int
}

func (p *poisoning) noteOwner(id, member string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if owners := p.owners[id]; len(owners) == 0 || owners[len(owners)-1] != member {
		p.owners[id] = append(owners, member)
	}
}

// handler returns the option that sets a member's handler.
func (p *poisoning) handler(member string, reports bool) func(*Options) {
	return handleWith(func(ctx context.Context, run driver.Run) error {
		id := run.ID()
		p.noteOwner(id, member)
		select {
		case <-p.begun:
		case <-ctx.Done():
			return nil
		}
		for failures := 1; (*p.poisoned.Load())[id]; failures++ {
			p.mu.Lock()
			p.tries++
			p.mu.Unlock()
			if !reports {
				return errBroken
			}
			// Like a consumer with slow retries: it needs more than a minute to ask for a move.
			run.Report(driver.FailureReport{Failures: failures, Err: errBroken, Move: failures >= 5})
			select {
			case <-time.After(20 * time.Second):
			case <-ctx.Done():
				return nil
			}
		}
		run.Report(driver.FailureReport{})
		return idleHandler(ctx, nil)
	})
}

// A partition that fails everywhere is tried on three members, and stays on the third. No other partition moves.
//
//nolint:tparallel // simulate makes the subtests parallel.
func TestPoisonPartition_MovesNoOtherPartition(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		members, partitions int
		poisoned            []string
		reports             bool
	}{
		{3, 12, []string{"5"}, false}, {3, 13, []string{"9"}, false}, {2, 5, []string{"0"}, false},
		{5, 10, []string{"0", "7"}, false}, {4, 9, []string{"8"}, true},
	} {
		t.Run(fmt.Sprint(test), func(t *testing.T) {
			if !test.reports && testing.Short() {
				t.Skip("one case is enough for -short")
			}
			simulate(t, test.partitions, func(t *testing.T, f *fleet) {
				f.ttl = longTTL
				p := &poisoning{begun: make(chan struct{}), owners: make(map[string][]string)}
				poisoned := make(map[string]bool)
				for _, id := range test.poisoned {
					poisoned[id] = true
				}
				p.poisoned.Store(&poisoned)
				for i := range test.members {
					f.start(memberName(i), nil, p.handler(memberName(i), test.reports))
				}
				f.awaitBalanced(test.members)
				close(p.begun)
				<-time.After(5 * time.Minute)
				p.mu.Lock()
				p.tries = 0
				p.mu.Unlock()
				<-time.After(3 * time.Minute)

				p.mu.Lock()
				tries, tried := p.tries, make(map[string]int)
				for id, owners := range p.owners {
					tried[id] = len(owners)
				}
				p.mu.Unlock()
				require.NotZero(t, tries, "it is still retried")
				for _, id := range f.ids {
					want := 1
					if poisoned[id] {
						want = min(3, test.members)
						require.Contains(t, f.mirror.Snapshot().Failures, id, "it is still reported")
					}
					require.Equal(t, want, tried[id], "owners of partition %s", id)
				}

				p.poisoned.Store(new(map[string]bool))
				<-time.After(4 * time.Minute)
				f.await("the partitions count again", func(s *groups.Snapshot) bool {
					return len(s.Controls.FailedOn) == 0 && f.balanced(test.members)(s)
				})
			})
		})
	}
}

// If three members fail everything, they are the cause. Their partitions move on to a member that works.
func TestBrokenMember_PartitionsMovePastThree(t *testing.T) {
	simulate(t, 9, func(_ *testing.T, f *fleet) {
		f.ttl = longTTL
		for i := range 3 {
			f.start(memberName(i), func(context.Context, *Partition) error { return errBroken })
		}
		f.awaitBalanced(3)
		<-time.After(3 * time.Minute)
		f.start("good", idleHandler)
		f.awaitOwned("good", 9)
	})
}

// Two partitions fail everywhere. The members that have tried them are not broken, and get healthy partitions when the
// others leave.
func TestPoisonPartition_IdlesNoMember(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ members, partitions int }{{6, 6}, {8, 4}} {
		t.Run(fmt.Sprint(test), func(t *testing.T) {
			simulate(t, test.partitions, func(t *testing.T, f *fleet) {
				f.ttl = longTTL
				p := &poisoning{begun: make(chan struct{}), owners: make(map[string][]string)}
				p.poisoned.Store(&map[string]bool{"0": true, "1": true})

				members := make(map[string]*testMember)
				for i := range test.members {
					members[memberName(i)] = f.start(memberName(i), nil, p.handler(memberName(i), false))
				}
				f.awaitBalanced(test.members)
				close(p.begun)
				<-time.After(4 * time.Minute)

				healthy := f.ids[2:]
				for len(members) > len(healthy) {
					leaving := f.mirror.Snapshot().Ownerships[healthy[0]].OwnerID
					members[leaving].leave()
					delete(members, leaving)
					<-time.After(20 * time.Second)

					busy := make(map[string]bool)
					for _, id := range healthy {
						owner := f.mirror.Snapshot().Ownerships[id].OwnerID
						require.NotEmpty(t, owner)
						busy[owner] = true
					}
					require.Len(t, busy, len(healthy), "owners among %d members", len(members))
				}
			})
		})
	}
}

// Only the new member lists "bad" and "good". Although all its calls fail, it is the one that can claim "good".
func TestBrokenMember_GetsWhatOnlyItLists(t *testing.T) {
	simulate(t, 1, func(_ *testing.T, f *fleet) {
		f.ttl = longTTL
		f.start("old", idleHandler)
		f.awaitOwned("old", 1)

		var listsGood atomic.Bool
		source := func(context.Context) ([]string, error) {
			if listsGood.Load() {
				return []string{"0", "bad", "good"}, nil
			}
			return []string{"0", "bad"}, nil
		}
		m := f.make("new", source, func(ctx context.Context, p *Partition) error {
			if p.ID() == "bad" {
				return errBroken
			}
			return idleHandler(ctx, p)
		})
		m.timing.hold = 24 * time.Hour
		m.run()

		f.await("it is failing", func(s *groups.Snapshot) bool { return s.Members["new"].Health == groups.Failing })
		listsGood.Store(true)
		f.await("it owns good, and has recovered", func(s *groups.Snapshot) bool {
			return s.Ownerships["good"].OwnerID == "new" && s.Members["new"].Health == groups.Healthy
		})
	})
}

// A database is down for all members. When it returns, one of them notices first. No partition moves.
func TestCommonOutage_MovesNoPartition(t *testing.T) {
	simulate(t, 12, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		down := make(chan struct{})
		var upAt atomic.Pointer[time.Time]
		for i := range 4 {
			f.start(memberName(i), func(ctx context.Context, p *Partition) error {
				select {
				case <-down:
				case <-ctx.Done():
					return nil
				}
				if time.Now().Before(*upAt.Load()) {
					return errBroken
				}
				p.Mark(tenure.At(1))
				return idleHandler(ctx, p)
			})
		}
		before := f.awaitBalanced(4)

		upAt.Store(new(time.Now().Add(5 * time.Minute)))
		close(down)
		f.await("all partitions fail", func(s *groups.Snapshot) bool { return len(s.Controls.FailedOn) == len(f.ids) })

		<-time.After(7 * time.Minute)
		after := f.await("all partitions work again", func(s *groups.Snapshot) bool { return len(s.Controls.FailedOn) == 0 })
		for id, o := range after.Ownerships {
			require.Equal(t, before.Ownerships[id].OwnerID, o.OwnerID, "partition %s", id)
			require.Equal(t, before.Ownerships[id].Since, o.Since, "partition %s has moved and returned", id)
		}
		f.await("all members are healthy", func(s *groups.Snapshot) bool {
			return !slices.ContainsFunc(slices.Collect(maps.Values(s.Members)), func(m groups.MemberRecord) bool {
				return m.Health != groups.Healthy
			})
		})
	})
}

// A broken member gets partitions now and then to find out whether it works, but less and less often.
func TestBrokenMember_IsProbedWithBackoff(t *testing.T) {
	simulate(t, 6, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		var events eventLog
		var fixed atomic.Bool
		f.start("good", idleHandler)
		f.start("bad", func(ctx context.Context, p *Partition) error {
			if fixed.Load() {
				return idleHandler(ctx, p)
			}
			return errBroken
		}, recordIn(&events))

		<-time.After(12 * time.Minute)
		const share, probes = 3, 4 // after 0, 1, 3 and 7 minutes
		require.InDelta(t, share*probes, events.count(EventExcluded), share)

		fixed.Store(true)
		<-time.After(6 * time.Minute)
		f.await("it has its share", func(s *groups.Snapshot) bool {
			return owners(s)["bad"] == share && s.Members["bad"].Health == groups.Healthy
		})
	})
}

// startTracked starts a member that notes its partitions in p.owners, and then calls the handler.
func (p *poisoning) startTracked(f *fleet, member string, handler Handler) {
	f.start(member, func(ctx context.Context, partition *Partition) error {
		p.noteOwner(partition.ID(), member)
		return handler(ctx, partition)
	})
}

// moves returns how often each partition has moved, if it has.
func (p *poisoning) moves() map[string]int {
	p.mu.Lock()
	defer p.mu.Unlock()

	moves := make(map[string]int)
	for id, owners := range p.owners {
		if len(owners) > 1 {
			moves[id] = len(owners) - 1
		}
	}
	return moves
}

// The handler runs for longer than one that counts as working, and then fails.
func TestPoisonPartition_MovesOnlyTwiceIfSlow(t *testing.T) {
	simulate(t, 9, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		p := &poisoning{owners: make(map[string][]string)}
		for i := range 3 {
			p.startTracked(f, memberName(i), func(ctx context.Context, partition *Partition) error {
				if partition.ID() == "0" && retry.Sleep(ctx, 90*time.Second) == nil {
					return errBroken
				}
				return idleHandler(ctx, partition)
			})
		}

		<-time.After(40 * time.Minute)
		require.Equal(t, map[string]int{"0": 2}, p.moves())
	})
}

// The pin brings the partition back only when the member's pause is over, and each pause is longer.
func TestBrokenMember_PinCausesFewMoves(t *testing.T) {
	simulate(t, 2, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		f.put("control", "pin/0", `{"owner_id":"bad"}`)

		p := &poisoning{owners: make(map[string][]string)}
		p.startTracked(f, "bad", func(context.Context, *Partition) error { return errBroken })
		p.startTracked(f, "good", idleHandler)

		<-time.After(10 * time.Minute)
		require.InDelta(t, 7, p.moves()["0"], 2)
	})
}

// One handler of a broken member has nothing to do, so it does not fail. That is no reason to give it more partitions.
func TestBrokenMember_IsNotHiddenByIdleHandler(t *testing.T) {
	simulate(t, 9, func(t *testing.T, f *fleet) {
		f.ttl = longTTL
		broken := make(chan struct{})
		f.start("bad", func(ctx context.Context, p *Partition) error {
			if p.ID() == "0" {
				return idleHandler(ctx, p)
			}
			select {
			case <-broken:
			case <-ctx.Done():
			}
			return errBroken
		})
		leaving := f.start("leaving", idleHandler)
		f.start("staying", idleHandler)
		require.Equal(t, "bad", f.awaitBalanced(3).Ownerships["0"].OwnerID)

		<-time.After(time.Minute)
		close(broken)
		f.awaitOwned("bad", 1)

		leaving.leave()
		f.awaitOwned("staying", 8)
	})
}

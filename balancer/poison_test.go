package balancer

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/memberctx"
)

// poisoning has handlers that fail some partitions on every member.
type poisoning struct {
	poisoned atomic.Pointer[map[string]bool]
	begun    chan struct{}

	mu     sync.Mutex
	owners map[string][]string // by partition, since the failures began
	tries  int
}

func (p *poisoning) handler(member string, reports bool) Handler {
	return func(ctx context.Context, partition *Partition) error {
		id := partition.ID()
		p.mu.Lock()
		if owners := p.owners[id]; len(owners) == 0 || owners[len(owners)-1] != member {
			p.owners[id] = append(owners, member)
		}
		p.mu.Unlock()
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
			// Like a consumer with slow retries. The previous owner's exclusion would have ended before this one begins.
			memberctx.RunOf(ctx).Report(memberctx.Trouble{Failures: failures, Err: errBroken, Move: failures >= 5})
			select {
			case <-time.After(20 * time.Second):
			case <-ctx.Done():
				return nil
			}
		}
		memberctx.RunOf(ctx).Report(memberctx.Trouble{})
		return idleHandler(ctx, partition)
	}
}

// A partition that fails everywhere is tried on three members, and stays on the third. No other partition moves.
//
//nolint:tparallel // simulate makes the subtests parallel.
func TestAPoisonPartitionMovesNoOtherOne(t *testing.T) {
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
					f.start(memberName(i), p.handler(memberName(i), test.reports))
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
					return len(s.Controls.Excluded) == 0 && f.balanced(test.members)(s)
				})
			})
		})
	}
}

// If three members fail everything, they are the cause. Their partitions move on to a member that works.
func TestPartitionsLeaveThreeBrokenMembers(t *testing.T) {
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

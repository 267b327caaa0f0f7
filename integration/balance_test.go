package integration_test

import (
	"fmt"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/checker"
	"github.com/tenure-go/tenure/integration/internal/member"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// Three members handle 64 busy partitions. A fourth one joins, and one of the first three leaves. Every event is
// handled exactly once, and the partitions of the member that left are handled again within 100 ms of its last drain.
func TestGroup_PlannedMovesRepeatNothing(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It is too slow for the default tests.
	const limit = 100 * time.Millisecond
	testkit.Within(t, limit, func(t *testing.T) time.Duration {
		c := newProcessGroup(t, etcdtest.StartProcessesOf(t, memberBinary(t), 1).Endpoints(), 64,
			func(config *member.Config) { config.TTL = 10 * time.Second }) // A lost lease would repeat events.
		c.start("a", "b", "c")
		c.awaitShared("a", "b", "c")
		c.start("d")
		c.awaitShared("a", "b", "c", "d")
		held := c.held("b")
		c.leave("b")
		took := c.handoverTime("b", held)
		c.awaitShared("a", "c", "d")
		c.leave("a", "c", "d")
		stats := c.requireGuarantees()
		require.Zero(t, stats.Repeated, "repeated events")
		require.Zero(t, stats.NotCheckpointed, "events without a checkpoint")
		t.Logf("%d events handled once each; %d checkpoints; %d partitions handled again %v after the last drain",
			stats.Events, stats.Checkpoints, len(held), took.Round(time.Millisecond))
		return took
	})
}

// Members of four groups are killed one after another, 8 in total, or 20 with -tags integration. Each time, all
// partitions of the member have a new owner within the TTL and a second.
func TestGroup_TakesOverFromKilledMemberInTime(t *testing.T) {
	const (
		groups = 4
		limit  = ttl + time.Second
	)
	kills := 8 / groups
	if testkit.Integration {
		kills = 20 / groups
	}
	endpoints := etcdtest.StartProcessesOf(t, memberBinary(t), 1).Endpoints()
	t.Run("groups", func(t *testing.T) {
		for i := range groups {
			t.Run(strconv.Itoa(i), func(t *testing.T) {
				t.Parallel()
				testkit.Within(t, limit, func(t *testing.T) time.Duration {
					c := newProcessGroup(t, endpoints, 16)
					names := []string{"a", "b", "c"}
					c.start(names...)
					c.awaitShared(names...)
					var took []time.Duration
					for kill := range kills {
						victim := names[0]
						held := c.held(victim)
						killed := c.signal(victim, syscall.SIGKILL)
						took = append(took, (c.awaitReassigned(victim, held) - killed).Round(time.Millisecond))
						names = append(names[1:], fmt.Sprintf("%s%d", victim, kill))
						c.start(names[len(names)-1])
						c.awaitShared(names...)
					}
					c.leave(names...)
					stats := c.requireGuarantees()
					require.Zero(t, stats.NotCheckpointed)
					t.Logf("new owners after %v; %d of %d events handled again", took, stats.Repeated, stats.Events)
					return slices.Max(took)
				})
			})
		}
	})
}

// Two members have 1,024 partitions each. One leaves, and the other handles its partitions within 250 ms of the last
// drain. The number of transactions, unlike the time, can also be checked on an overloaded machine.
func TestGroup_HandsOverThousandPartitionsInTime(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It is too slow for the default tests.
	const (
		partitions = 1024
		maxWrites  = partitions / 16
		limit      = 250 * time.Millisecond
	)
	testkit.Within(t, limit, func(t *testing.T) time.Duration {
		etcd := etcdtest.StartProcessesOf(t, memberBinary(t), 1)
		c := newProcessGroup(t, etcd.Endpoints(), 2*partitions, func(config *member.Config) {
			config.TTL, config.Stream.Every, config.Quiet = 10*time.Second, 0, true
		})
		c.start("a", "b")
		c.awaitShared("a", "b")
		held := c.held("a")
		require.Len(t, held, partitions)
		c.etcd.Stop()
		before := c.etcd.Revision()
		c.leave("a")
		took := c.handoverTime("a", held)
		after, err := c.client.Get(t.Context(), c.prefix)
		require.NoError(t, err)
		c.leave("b")
		writes := after.Header.Revision - before
		t.Logf("handled again %v after the last drain, in %d transactions", took.Round(time.Millisecond), writes)
		require.LessOrEqual(t, writes, int64(maxWrites))
		return took
	})
}

// A member is paused until others own all its partitions, and then resumes. It begins no event under its former claims,
// its late checkpoints are rejected, and handlers do not overlap.
func TestGroup_FencesPausedMember(t *testing.T) {
	t.Parallel()
	c := newProcessGroup(t, etcdtest.StartProcessesOf(t, memberBinary(t), 1).Endpoints(), 24)
	c.start("a", "b", "c")
	c.awaitShared("a", "b", "c")
	held := c.held("b")
	paused := c.signal("b", syscall.SIGSTOP)
	c.awaitReassigned("b", held)
	c.awaitHandled()
	resumed := member.Now()
	c.signal("b", syscall.SIGCONT)
	c.awaitShared("a", "b", "c")
	c.leave("a", "b", "c")

	stats := c.requireGuarantees()
	require.Zero(t, stats.NotCheckpointed)
	rejected := 0
	for _, r := range c.reports["b"] {
		switch {
		case r.Kind == member.LateCheckpoint && r.Outcome == member.OutcomeLost:
			rejected++
		case r.Kind == member.LateCheckpoint: // There was no response in time.
			require.Equal(t, member.OutcomeUnknown, r.Outcome, "checkpoint %d of partition %s", r.Sequence, r.Partition)
		case r.Kind == member.Handled && r.Began >= resumed:
			// After the pause, it handles only partitions that it has claimed since.
			require.Greater(t, r.Fence, fenceBefore(c.reports["b"], r.Partition, resumed), "an event under a former claim")
		}
	}
	require.Positive(t, rejected, "late checkpoints")
	t.Logf("paused for %v; %d late checkpoints rejected; %d of %d events handled again; %d checkpoints",
		(resumed - paused).Round(time.Millisecond), rejected, stats.Repeated, stats.Events, stats.Checkpoints)
}

// fenceBefore returns the last fence under which a partition's events were handled before a time, or 0 if there is
// none.
func fenceBefore(reports []member.Report, partition string, before time.Duration) (fence int64) {
	for _, r := range reports {
		if r.Partition == partition && r.Kind == member.Handled && r.Began < before {
			fence = r.Fence
		}
	}
	return fence
}

// Handlers ignore their contexts, and a paused member resumes. The checks find the events that it begins without trust.
// The guarantees that do not depend on handlers still hold.
func TestChecker_DetectsIgnoredContexts(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It is too slow for the default tests.
	t.Parallel()
	c := newProcessGroup(t, etcdtest.StartProcessesOf(t, memberBinary(t), 1).Endpoints(), 24, func(config *member.Config) {
		config.IgnoreContext = true
	})
	c.start("a", "b")
	c.awaitShared("a", "b")
	held := c.held("b")
	c.signal("b", syscall.SIGSTOP)
	c.awaitReassigned("b", held)
	c.awaitHandled()
	c.signal("b", syscall.SIGCONT)
	late := 0
	c.await("an event begins without trust", func() bool {
		late = 0
		for _, tenures := range checker.TenuresOf(c.reports) {
			for _, tenure := range tenures {
				late += len(tenure.Untrusted())
			}
		}
		return late > 0
	})
	t.Logf("%d events began without trust", late)
	for _, process := range c.members {
		process.Kill() // waits for its reports
	}
	_, violations := checker.Check(c.run())
	require.NotEmpty(t, violations.Of(checker.Trusted))
	for _, check := range []string{
		checker.OneOwner, checker.Fenced, checker.Covered, checker.Forward, checker.Acknowledged,
	} {
		require.Empty(t, violations.Of(check), "%v", violations)
	}
}

// The leader of a three-node etcd is disconnected from its peers while partitions move to a new member. Clients can
// still reach it. All guarantees hold, and all partitions are handled again.
func TestGroup_SurvivesLeaderIsolationDuringMoves(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It is too slow for the default tests.
	t.Parallel()
	etcd := etcdtest.StartProcesses(t, 3)
	c := newProcessGroup(t, etcd.Endpoints(), 48)
	c.start("a", "b", "c")
	c.awaitShared("a", "b", "c")
	leader := etcd.Leader()

	var before int
	c.update(func() { before = len(c.reports["a"]) })
	c.start("d")
	c.await("partitions move", func() bool {
		return slices.ContainsFunc(c.reports["a"][before:], func(r member.Report) bool { return r.Kind == member.Draining })
	})
	etcd.Isolate(leader)
	sleep(t, 2*ttl)
	etcd.Heal(leader)
	c.awaitShared("a", "b", "c", "d")
	c.leave("a", "b", "c", "d")
	stats := c.requireGuarantees()
	require.Zero(t, stats.NotCheckpointed)
	t.Logf("%d of %d events handled again; %d checkpoints", stats.Repeated, stats.Events, stats.Checkpoints)
}

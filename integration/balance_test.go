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

// steadyTTL outlasts the stalls of a busy machine. With a shorter lease, a member may lose trust while it leaves, and
// then cannot write its last checkpoints.
const steadyTTL = 10 * time.Second

// When members join and leave, every event is handled exactly once (G5). The partitions of a member that has left are
// handled again within 100 ms of its last drain (G6).
func TestGroup_PlannedMovesRepeatNothing(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It is too slow for the default tests.

	const limit = 100 * time.Millisecond
	testkit.Within(t, limit, func(t *testing.T) testkit.Interval {
		// Three members handle 64 busy partitions.
		group := newProcessGroup(t, startEtcdProcess(t), 64, func(config *member.Config) {
			config.TTL = steadyTTL // A lost lease would repeat events.
		})
		group.start("a", "b", "c")
		group.awaitShared("a", "b", "c")

		// A fourth member joins, and gets partitions from each of them.
		group.start("d")
		group.awaitShared("a", "b", "c", "d")

		// One member leaves. The limit applies to this handover.
		owned := group.held("b")
		group.leave("b")
		handover := group.handoverTime("b", owned)
		group.awaitShared("a", "c", "d")

		// Each release has stored its handler's last position, so no event was handled twice, or would be after a restart.
		group.leave("a", "c", "d")
		stats := group.requireGuarantees()
		require.Zero(t, stats.Repeated, "repeated events")
		require.Zero(t, stats.NotCheckpointed, "events without a checkpoint")

		t.Logf("%d events handled once each; %d checkpoints; %d partitions handled again %v after the last drain",
			stats.Events, stats.Checkpoints, len(owned), handover.Length.Round(time.Millisecond))
		return handover
	})
}

// All partitions of a killed member have a new owner within the TTL and a second (G6). The time depends on when the
// member last renewed its lease, so the test kills 20 members, in four groups.
func TestGroup_TakesOverFromKilledMemberInTime(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It repeats a trial 20 times.

	const (
		groups = 4
		kills  = 20 / groups
		limit  = ttl + time.Second
	)
	endpoints := startEtcdProcess(t)

	slowestTakeover := func(t *testing.T) testkit.Interval {
		group := newProcessGroup(t, endpoints, 16)
		running := []string{"a", "b", "c"}
		group.start(running...)
		group.awaitShared(running...)

		var takeovers []time.Duration
		var slowest testkit.Interval
		for round := range kills {
			// The oldest member is killed. The others claim its partitions once its lease has expired.
			victim := running[0]
			owned := group.held(victim)
			killedAt := group.signal(victim, syscall.SIGKILL)
			claimedAt := group.awaitReassigned(victim, owned)
			takeovers = append(takeovers, (claimedAt - killedAt).Round(time.Millisecond))
			if claimedAt-killedAt > slowest.Length {
				slowest = intervalBetween(killedAt, claimedAt)
			}

			// A member with a new owner ID replaces it. The last ones will not be killed, but leave.
			if round >= kills-len(running) {
				group.config.TTL = steadyTTL
			}

			replacement := fmt.Sprintf("%s%d", victim, round)
			running = append(running[1:], replacement)
			group.start(replacement)
			group.awaitShared(running...)
		}

		// The crashes may have repeated events, but have lost none.
		group.leave(running...)
		stats := group.requireGuarantees()
		require.Zero(t, stats.NotCheckpointed, "events without a checkpoint")

		t.Logf("new owners after %v; %d of %d events handled again", takeovers, stats.Repeated, stats.Events)
		return slowest
	}

	t.Run("groups", func(t *testing.T) {
		for i := range groups {
			t.Run(strconv.Itoa(i), func(t *testing.T) {
				t.Parallel()
				testkit.Within(t, limit, slowestTakeover)
			})
		}
	})
}

// When a member with 1,024 partitions leaves, another one handles them within 250 ms of the last drain (G6).
func TestGroup_HandsOverThousandPartitionsInTime(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It is too slow for the default tests.

	const (
		partitions = 1024
		maxWrites  = partitions / 16
		limit      = 250 * time.Millisecond
	)
	testkit.Within(t, limit, func(t *testing.T) testkit.Interval {
		// Two members have 1,024 partitions each. There are no events, so that only the handover uses CPU time.
		group := newProcessGroup(t, startEtcdProcess(t), 2*partitions, func(config *member.Config) {
			config.TTL = 10 * time.Second
			config.Stream.Every = 0
			config.Quiet = true
		})
		group.start("a", "b")
		group.awaitShared("a", "b")
		owned := group.held("a")
		require.Len(t, owned, partitions)

		// The recorder of etcd's history would compete for the CPU too.
		group.etcd.Stop()
		revisionBefore := group.etcd.Revision()

		// One member leaves, and the other claims all its partitions.
		group.leave("a")
		handover := group.handoverTime("a", owned)
		writes := group.currentRevision() - revisionBefore
		group.leave("b")

		// Releases and claims are batched. Unlike the time, that can be checked even on an overloaded machine.
		t.Logf("handled again %v after the last drain, in %d transactions",
			handover.Length.Round(time.Millisecond), writes)
		require.LessOrEqual(t, writes, int64(maxWrites))
		return handover
	})
}

// A member that was paused for longer than its lease begins no event under its former claims (G2), and cannot write
// their checkpoints (G3).
func TestGroup_FencesPausedMember(t *testing.T) {
	t.Parallel()

	group := newProcessGroup(t, startEtcdProcess(t), 24, func(config *member.Config) {
		config.TTL = steadyTTL

		// A late checkpoint counts as rejected only once etcd has responded, which can take long on a busy machine.
		config.LateTimeout = awaitTimeout
	})
	group.start("a", "b", "c")
	group.awaitShared("a", "b", "c")

	// One member is paused until the others own and handle all its partitions.
	owned := group.held("b")
	pausedAt := group.signal("b", syscall.SIGSTOP)
	group.awaitReassigned("b", owned)
	group.awaitHandled()

	// It resumes. Its handlers try to write their last checkpoints, and it gets a share again.
	resumedAt := member.Now()
	group.signal("b", syscall.SIGCONT)
	group.awaitHandlersReturned("b", resumedAt)
	group.awaitShared("a", "b", "c")

	// Handlers have not overlapped, and only owners have written checkpoints.
	group.leave("a", "b", "c")
	stats := group.requireGuarantees()
	require.Zero(t, stats.NotCheckpointed, "events without a checkpoint")

	// After the pause, the member has handled only partitions that it has claimed since.
	handled := group.reportsOf("b", member.Handled)
	formerFences := lastFencesBefore(handled, resumedAt)
	for _, event := range handled {
		if event.Began >= resumedAt {
			require.Greater(t, event.Fence, formerFences[event.Partition], "an event under a former claim")
		}
	}

	// No late checkpoint has succeeded. On a busy machine, the member may also have lost trust at another time, while etcd
	// still had its ownerships. Such outcomes are unknown.
	rejected := 0
	for _, late := range group.reportsOf("b", member.LateCheckpoint) {
		require.Contains(t, []string{member.OutcomeLost, member.OutcomeUnknown}, late.Outcome,
			"checkpoint %d of partition %s", late.Sequence, late.Partition)
		if late.Outcome == member.OutcomeLost {
			rejected++
		}
	}
	require.Positive(t, rejected, "rejected late checkpoints")

	t.Logf("paused for %v; %d late checkpoints rejected; %d of %d events handled again; %d checkpoints",
		(resumedAt - pausedAt).Round(time.Millisecond), rejected, stats.Repeated, stats.Events, stats.Checkpoints)
}

// This is the control experiment for TestGroup_FencesPausedMember. If handlers ignore their contexts, the checker must
// report a violation of G2. Otherwise the tests that rely on it would prove nothing.
func TestChecker_DetectsIgnoredContexts(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It is too slow for the default tests.
	t.Parallel()

	group := newProcessGroup(t, startEtcdProcess(t), 24, func(config *member.Config) { config.IgnoreContext = true })
	group.start("a", "b")
	group.awaitShared("a", "b")

	// One member is paused until the other owns and handles all its partitions.
	owned := group.held("b")
	group.signal("b", syscall.SIGSTOP)
	group.awaitReassigned("b", owned)
	group.awaitHandled()

	// It resumes, and its handlers continue although its lease has expired.
	group.signal("b", syscall.SIGCONT)
	t.Logf("%d events began without trust", group.awaitUntrustedEvents())

	// These handlers would never stop. Kill waits for a member's last reports.
	for _, process := range group.members {
		process.Kill()
	}

	// The checker finds those events.
	_, violations := checker.Check(group.run())
	require.NotEmpty(t, violations.Of(checker.Trusted))

	// The guarantees that do not depend on handlers still hold.
	for _, check := range []string{
		checker.OneOwner, checker.Fenced, checker.Covered, checker.Forward, checker.Acknowledged,
	} {
		require.Empty(t, violations.Of(check), "%v", violations)
	}
}

// An etcd leader that has lost its peers still accepts requests for a while, but can commit none. All guarantees hold
// even if that happens in the middle of a rebalance.
func TestGroup_SurvivesLeaderIsolationDuringMoves(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It is too slow for the default tests.
	t.Parallel()

	etcd := etcdtest.StartProcesses(t, 3)
	group := newProcessGroup(t, etcd.Endpoints(), 48)
	group.start("a", "b", "c")
	group.awaitShared("a", "b", "c")
	leader := etcd.Leader()

	// A fourth member joins, and partitions begin to move.
	joinedAt := member.Now()
	group.start("d")
	group.awaitDrain("a", joinedAt)

	// The leader is disconnected from its peers for twice the TTL. Members can still reach it.
	etcd.Isolate(leader)
	testkit.Sleep(t, 2*ttl)
	etcd.Heal(leader)

	// The rebalance completes.
	group.awaitShared("a", "b", "c", "d")

	// A member with a steady lease replaces them all, and writes the last checkpoints.
	group.config.TTL = steadyTTL
	group.start("e")
	group.leave("a", "b", "c", "d")
	group.awaitAhead("e")
	group.leave("e")

	// Lost leases may have repeated events, but no guarantee was violated.
	stats := group.requireGuarantees()
	require.Zero(t, stats.NotCheckpointed, "events without a checkpoint")

	t.Logf("%d of %d events handled again; %d checkpoints", stats.Repeated, stats.Events, stats.Checkpoints)
}

// startEtcdProcess starts a single etcd node in its own process, and returns its endpoints.
func startEtcdProcess(t *testing.T) []string {
	t.Helper()
	return etcdtest.StartProcessesOf(t, memberBinary(t), 1).Endpoints()
}

// currentRevision reads etcd's revision.
func (c *processGroup) currentRevision() int64 {
	c.t.Helper()

	response, err := c.client.Get(c.t.Context(), c.prefix)
	require.NoError(c.t, err)

	return response.Header.Revision
}

// reportsOf returns a member's reports of one kind, oldest first.
func (c *processGroup) reportsOf(name string, kind member.Kind) []member.Report {
	c.mu.Lock()
	defer c.mu.Unlock()

	return slices.DeleteFunc(slices.Clone(c.reports[name]), func(r member.Report) bool { return r.Kind != kind })
}

// awaitDrain waits until a member begins to drain a partition after the given time.
func (c *processGroup) awaitDrain(name string, after time.Duration) {
	c.t.Helper()
	c.await(name+" drains a partition", func() bool {
		return slices.ContainsFunc(c.reports[name], func(r member.Report) bool {
			return r.Kind == member.Draining && r.At > after
		})
	})
}

// awaitAhead waits until a member has handled, in each partition, a later event than any member has handled so far.
func (c *processGroup) awaitAhead(name string) {
	c.t.Helper()

	behind := make(map[string]int64) // the event to pass, by partition
	for other := range c.members {
		for _, event := range c.reportsOf(other, member.Handled) {
			behind[event.Partition] = max(behind[event.Partition], event.Sequence)
		}
	}

	c.await(name+" is ahead", func() bool {
		for _, r := range recent(c.reports[name]) {
			if r.Kind == member.Handled && r.Sequence > behind[r.Partition] {
				delete(behind, r.Partition)
			}
		}
		return len(behind) == 0
	})
}

// awaitHandlersReturned waits until all handlers that a member started before the given time have returned.
func (c *processGroup) awaitHandlersReturned(name string, startedBefore time.Duration) {
	c.t.Helper()
	c.await("the former handlers of "+name+" return", func() bool {
		running := make(map[string]int64) // fences, by partition
		for _, r := range c.reports[name] {
			switch {
			case r.Kind == member.Started && r.At < startedBefore:
				running[r.Partition] = r.Fence
			case r.Kind == member.Returned && r.Fence == running[r.Partition]:
				delete(running, r.Partition)
			}
		}
		return len(running) == 0
	})
}

// awaitUntrustedEvents waits until events have begun without trust, and returns their number.
func (c *processGroup) awaitUntrustedEvents() (events int) {
	c.t.Helper()
	c.await("an event begins without trust", func() bool {
		events = 0
		for _, tenures := range checker.TenuresOf(c.reports) {
			for _, tenure := range tenures {
				events += len(tenure.Untrusted())
			}
		}
		return events > 0
	})

	return events
}

// lastFencesBefore returns the fence of each partition's last event that began before the given time.
func lastFencesBefore(handled []member.Report, before time.Duration) map[string]int64 {
	fences := make(map[string]int64)
	for _, event := range handled {
		if event.Began < before {
			fences[event.Partition] = event.Fence
		}
	}

	return fences
}

package simulation

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"
)

// knownFailure is a case in which Tenure does not keep a rule yet.
type knownFailure struct {
	// name is also that of its scenario in testdata/known, which must still show it. When that passes, delete the entry,
	// and move the scenario to testdata/fixed.
	name string

	rules   []string
	applies func(subject any) bool // at the time of the violation
	endsRun bool                   // Other violations would follow from it.
}

// findKnownFailure returns nil if a violation is new.
func findKnownFailure(rule string, subject any) *knownFailure {
	return find(knownFailures(), func(k *knownFailure) bool { return slices.Contains(k.rules, rule) && k.applies(subject) })
}

func knownFailures() []*knownFailure {
	return slices.Concat(knownInStore(), knownInBalancer(), knownInConsumer(), knownInLedgers(), knownInLoops())
}

// about returns a condition for subjects of one type.
func about[T any](applies func(T) bool) func(any) bool {
	return func(subject any) bool {
		typed, ok := subject.(T)
		return ok && applies(typed)
	}
}

func aboutLog(applies func(*eventLog) bool) func(any) bool {
	return about(func(p *partition) bool { return p.log != nil && applies(p.log) })
}

func aboutProcessor(applies func(*processor) bool) func(any) bool {
	return about(func(m *member) bool { return about(applies)(m.runner) })
}

// groupOf returns the group of a rule's subject.
func groupOf(subject any) *group {
	switch typed := subject.(type) {
	case *partition:
		return typed.group
	case *member:
		return typed.group
	case *group:
		return typed
	}

	return nil
}

// isRolledBack reports whether a restore of etcd has changed a record that a member keeps, and that has not written it
// since.
func (g *group) isRolledBack() bool {
	keys := g.keys("member/")
	for _, p := range g.partitions {
		keys = append(keys, "checkpoint/"+p.id, "report/failure/"+p.id)
	}

	differs := func(key string) bool { return g.records[key] != g.beforeRestore[key] }
	return g.beforeRestore != nil && slices.ContainsFunc(keys, differs)
}

func knownInStore() []*knownFailure {
	return []*knownFailure{
		{
			// A listing that spans the expiry of the lease has none of the caller's partitions.
			name: "listing-omits-own-partitions", rules: []string{"readersCloseOnlyForRivals"},
			applies: aboutProcessor(func(pr *processor) bool {
				return errors.Is(pr.lastError, errNotListed) && !pr.w.reachesEtcd(pr.w.now())
			}),
		},
		{
			// A checkpoint that times out after the process's own renewal also matches ErrOwnershipLost.
			name: "timeout-looks-like-loss", rules: []string{"readersCloseOnlyForRivals"},
			applies: aboutProcessor(func(pr *processor) bool { return errors.Is(pr.lastError, context.DeadlineExceeded) }),
		},
		{
			// After a lost lease, the store claims a partition by itself once its successor has left.
			name: "store-claims-lost-partition", rules: []string{"lostPartitionsStayLost"},
			applies: aboutProcessor(func(pr *processor) bool { return !pr.w.reachesEtcd(pr.w.now() - time.Minute) }),
		},
		{
			// The fence rejects one call, not one reader.
			name: "second-write-undoes-rewind", rules: []string{"rewindsStay"},
			applies: about(func(p *partition) bool {
				r := p.feed.writerOf(p.feed.checkpoint)
				return r.of.m.program.concurrency() > 1 && r.of.readers[p] != r
			}),
		},
	}
}

func knownInBalancer() []*knownFailure {
	return []*knownFailure{
		{
			// Only the planner reads pauses, and a member follows its old assignment.
			name: "paused-partition-runs", rules: []string{"barredPartitionsDoNotStart"},
			applies: about(func(c *call) bool { return c.p.isPaused() && c.p.assignedAt <= c.p.claimedAt }),
		},
		{
			// The grace is renewed regardless of the member's lease.
			name: "hung-member-keeps-grace", rules: []string{"gracesEnd"},
			applies: about(func(m *member) bool { return m.isHung }),
		},
		{
			// Its renewals stop when the drain begins.
			name: "drain-uses-up-grace", rules: []string{"gracesLast"},
			applies: about(func(m *member) bool {
				return m.process.drainedAt > 0 && m.process.w.now() >= m.process.drainedAt+m.options.Grace
			}),
		},
		{
			// A member takes the restored record of its predecessor for a live process.
			name: "restore-ends-members", rules: []string{"membersKeepRunning"},
			applies: about(func(m *member) bool {
				w := m.process.w
				return w.hasStableNames() && w.rolledBack.overlap(m.joinedAt, m.joinedAt)
			}),
		},
		{
			// A member's first record does not say which partitions it lacks.
			name: "unlisted-partition-is-assigned", rules: []string{"unlistedPartitionsAreNotAssigned"},
			applies: about(func(m *member) bool {
				return len(m.group.stated[m.process.name].Lacks) == 0 || m.process.w.now() < m.joinedAt+2*tick
			}),
		},
		{
			// If one member lacks partitions, they never move among the others.
			name: "short-list-stops-balancing", rules: []string{"plansAreFair"},
			applies: about(func(g *group) bool { return !g.hasEqualLists() }),
		},
		{
			// The partitions of members that have left wait for RebalanceDelay.
			name: "orphans-wait-for-delay", rules: []string{"partitionsAreOwned"},
			applies: about(func(p *partition) bool {
				w := p.group.w
				return w.now() < w.changedAt+w.options.RebalanceDelay.get()+5*tick && w.options.RebalanceDelay > 0
			}),
		},
		{
			// After a lost lease, the planner takes the members for newcomers again.
			name: "planner-waits-again", rules: []string{"partitionsAreOwned"},
			applies: about(func(p *partition) bool {
				w := p.group.w
				return p.lastOwner == nil && !w.reachesEtcd(w.now()-w.options.RebalanceDelay.get())
			}),
		},
		{
			// If the backup has a member's lease, and etcd is back before trust ends, the member does not notice the restore.
			name: "restore-goes-unnoticed",
			rules: []string{
				"partitionsAreOwned", "plansAreFair", "healthFollowsChecks", "brokenMachinesAreDrained", "groupsCatchUp",
				"failuresAreReported", "failuresAreCleared", "reportedEventIsToBlame",
			},
			applies: func(subject any) bool { return groupOf(subject).isRolledBack() }, endsRun: true,
		},
		{
			// A member that is assigned a partition before its source lists that waits for a second, not for the source.
			name: "new-partition-waits-a-second", rules: []string{"handoversAreFast"},
			applies: about(func(p *partition) bool { return p.handover.to.listedAt[p.id] > p.handover.releasedAt-tick }),
		},
		{
			// The promise of 45 s omits the drain timeout.
			name: "broken-machine-drains-slowly", rules: []string{"brokenMachinesAreDrained"},
			applies: about(func(m *member) bool {
				return m.share() == 0 && (m.hasCall() || m.process.w.now() < m.callEndedAt+tick)
			}),
		},
		{
			// The planner is told of a hung call only if that has stalled, and otherwise with the next call of the source.
			name: "hung-call-waits-for-source", rules: []string{"hungCallsLosePartition"},
			applies: about(func(c *call) bool {
				w := c.world()
				return (c.p.owner != c.by || c.p.token != c.token) && w.within(w.sourceInterval(), c, false)
			}),
		},
	}
}

func knownInConsumer() []*knownFailure {
	return []*knownFailure{
		{
			// With a ledger, the bounds from which the origin is chosen are not compared with the checkpoint.
			name: "ledger-drops-truncation", rules: []string{"brokenStreamsPause"},
			applies: aboutLog(func(l *eventLog) bool { return l.program().hasLedger() && l.evidence.at <= l.ledgerOpenedAt }),
		},
		{
			// The start is stored only for a Loop, and with a ledger only after its takeover.
			name: "latest-is-resolved-twice", rules: []string{"latestIsResolvedOnce"},
			applies: aboutLog(func(l *eventLog) bool {
				return l.start.by != nil && (l.program().hasLedger() || !l.p.group.spec.Program.Bounds)
			}),
		},
		{
			// A run without a generation ignores the one that appears.
			name: "gained-generation-is-ignored", rules: []string{"eventsHaveTheirGeneration"},
			applies: about(func(c *call) bool {
				r := c.p.log.runOf(c.token)
				return c.p.group.spec.Input.Unnamed && *r.stamp == ""
			}),
		},
		{
			// With --force, an edit compares only the ownership.
			name: "edit-undoes-checkpoint", rules: []string{"editsKeepProgress"}, endsRun: true,
			applies: aboutLog(func(l *eventLog) bool { return l.p.wasOwnedAtEdit }),
		},
		{
			// A page needs three requests in a row, and a RetryAfter starts them over.
			name: "rate-limit-starves-reader", rules: []string{"groupsCatchUp"}, endsRun: true,
			applies: aboutLog(func(l *eventLog) bool { return l.program().Bounds && l.rateLimit > 0 && l.rateLimit < 3 }),
		},
		{
			// Only an event that is named, or directly follows the checkpoint, can be skipped.
			name: "culprit-cannot-be-skipped", rules: []string{"commandsAreAccepted"},
			applies: aboutLog(func(l *eventLog) bool { return !l.wasNamed && strings.Contains(l.refusal.Error(), "not blocked at") }),
		},
		{
			// Running events count toward CheckpointCount, but do not make a checkpoint due.
			name: "slow-calls-use-up-count", rules: []string{"healthyKeysAreNotDelayed"},
			applies: aboutLog(func(l *eventLog) bool {
				limit := l.p.owner.program.CheckpointCount
				return limit > 0 && len(l.currentRun().calls) > limit/4
			}),
		},
		{
			// The reader waits for room for many events, at an estimated size that only a read can lower.
			name: "large-event-behind-slow-key", rules: []string{"healthyKeysAreNotDelayed"},
			applies: aboutLog(func(l *eventLog) bool {
				r := l.currentRun()
				wasRead := func(e *event) bool { return e.size > 0 && e.readIn == r }

				return len(r.calls) > 0 && r.highestRead < l.next-1 && slices.ContainsFunc(l.events, wasRead)
			}),
		},
		{
			// The failing events use up ReadAhead, and a slow key's queue gets the rest.
			name: "failing-and-slow-keys-stop-reading", rules: []string{"healthyKeysAreNotDelayed"},
			applies: aboutLog(func(l *eventLog) bool {
				r, limit := l.currentRun(), l.p.owner.program.ReadAhead
				return limit > 0 && len(r.failing) >= limit/2 && len(r.calls) > 0 && r.highestRead < l.next-1
			}),
		},
		{
			// The key of a skip's record has no generation.
			name: "skip-overwrites-record", rules: []string{"skipRecordsStay"},
			applies: aboutLog(func(l *eventLog) bool { return l.generation > 0 && l.skipStoredAt == l.world().now() }),
		},
	}
}

func knownInLedgers() []*knownFailure {
	return []*knownFailure{
		{
			// The restart of a partition with a ledger also waits for the ledger's own limit, against Options.StallLimit.
			name: "ledger-delays-abort", rules: []string{"hungCallsLosePartition", "hungCallsFailLiveness"},
			applies: about(func(c *call) bool {
				return c.by.program.hasLedger() && c.hasStalled() && c.world().now() < c.abortsAt()+time.Minute+tick
			}),
		},
		{
			// After a restore of the ledger, all keys wait until the slowest call has returned.
			name: "rewind-waits-for-slow-call", rules: []string{"healthyKeysAreNotDelayed"},
			applies: aboutLog(func(l *eventLog) bool {
				return l.ledgerChangedAt > l.ledgerOpenedAt && len(l.currentRun().calls) > 0
			}),
		},
	}
}

func knownInLoops() []*knownFailure {
	return []*knownFailure{
		{
			// Only a Loop with a snapshot passes the events that have a record.
			name: "loop-skips-twice", rules: []string{"skipsHappenOnce"},
			applies: about(func(m *member) bool { return m.program.isLoop() && !m.group.partitions[0].log.hasSnapshots() }),
		},
		{
			// A minute without an error counts as a recovery.
			name: "slow-loop-looks-healthy", rules: []string{"failuresAreReported"},
			applies: aboutLog(func(l *eventLog) bool {
				lp := l.currentRun().loop
				return lp != nil && max(lp.previous.failedAt-lp.previous.began, l.clearedAt-lp.began) >= time.Minute
			}),
		},
		{
			// An error that is joined with ErrClosed counts as that.
			name: "joined-error-vanishes", rules: []string{"failedLoopsAreCanceled"}, endsRun: true,
			applies: aboutLog(func(l *eventLog) bool { return l.program().JoinsErrors && l.program().Handler == "flush" }),
		},
		{
			// A Loop's delay is only in its member's memory.
			name: "move-forgets-loop-delay", rules: []string{"loopDelaysAreKept"},
			applies: aboutLog(func(l *eventLog) bool {
				lp := l.latestLoop
				return lp.by != lp.previous.by || l.p.assignedAt > lp.previous.began
			}),
		},
	}
}

package simulation

import (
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
	return find(knownFailures(), func(k *knownFailure) bool {
		return slices.Contains(k.rules, rule) && k.applies(subject)
	})
}

func knownFailures() []*knownFailure {
	return slices.Concat(knownInConsumer(), knownInStreams(), knownInLedgers(), knownInLoops())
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
			applies: aboutLog(func(l *eventLog) bool {
				return !l.wasNamed && strings.Contains(l.refusal.Error(), "not blocked at")
			}),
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
			// While a call is slow, the reader waits for more room than a small ReadAhead or BufferBytes has left.
			name: "slow-call-stops-reading", rules: []string{"healthyKeysAreNotDelayed"},
			applies: aboutLog(func(l *eventLog) bool {
				r, in := l.currentRun(), l.p.owner.program
				return in.ReadAhead+in.BufferBytes > 0 && len(r.calls) > 0 && r.highestRead < l.next-1
			}),
		},
		{
			// The key of a skip's record has no generation.
			name: "skip-overwrites-record", rules: []string{"skipRecordsStay"},
			applies: aboutLog(func(l *eventLog) bool { return l.generation > 0 && l.skipStoredAt == l.world().now() }),
		},
	}
}

func knownInStreams() []*knownFailure {
	return []*knownFailure{
		{
			// A request for the bounds returns after the ownership has ended, and the successor's events count as expired.
			name: "former-owner-counts-expiry", rules: []string{"handledEventsDoNotExpire"},
			applies: about(func(m *member) bool { return len(m.process.suspended) > 0 }),
		},
		{
			// After a truncation, the checkpoint still has the delay of a lost event with the same number.
			name: "new-event-inherits-delay", rules: []string{"failingMembersAreNotReady"},
			applies: about(func(m *member) bool {
				return slices.ContainsFunc(m.owned(), func(p *partition) bool {
					return p.log != nil && p.log.isTruncated() && slices.ContainsFunc(p.log.lost, func(e *event) bool {
						return e.due > p.claimedAt
					})
				})
			}),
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
			// A second reset drops a request to forget events, which the ledger has carried out. That looks like a restore.
			name: "reset-drops-forget", rules: []string{"resetsAreObeyed", "repeatsHaveExcuse"}, endsRun: true,
			applies: about(func(c *call) bool { return c.p.log.hasDroppedForget }),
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

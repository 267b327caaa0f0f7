package simulation

import (
	"slices"
	"strings"
	"time"

	"github.com/tenure-go/tenure/internal/groups"
)

// knownFailure is a case in which Tenure does not keep a rule yet.
type knownFailure struct {
	// name is also that of its scenario in testdata/known, which must still fail. When that passes, delete the entry,
	// and move the scenario to testdata/fixed.
	name string

	rules   []string
	applies func(*partition) bool // at the time of the violation
}

// knownFailures returns all known failures.
func knownFailures() []knownFailure {
	return []knownFailure{
		{
			// An event that is retried forever counts as an outage, in which no younger event is skipped.
			name:  "poison-blocks-skips",
			rules: []string{"permanentErrorsSkip", "groupsCatchUp"},
			applies: ofConsumer(func(l *eventLog) bool {
				return l.hasFailed(func(c *eventCall) bool {
					return c.fault.how == failPermanent && (c.wasBehindOlder || c.followsInheritedFailure())
				})
			}),
		},
		{
			// Many bad events count as an outage. Only the oldest then uses up attempts, but it has to take turns with all
			// the others, so each skip takes SkipAfter whole rounds.
			name:  "oldest-waits-for-its-turn",
			rules: []string{"groupsCatchUp"},
			applies: ofConsumer(func(l *eventLog) bool {
				r, in := l.currentRun(), l.program()
				round := time.Duration(len(r.failing)) * in.retryDelay()
				return in.SkipAfter > 0 && r.isInOutage(in) && round > patience*3/4
			}),
		},
		{
			// A transient error never splits a batch, so one that is too large for the dependency fails forever.
			name:  "large-batch-never-splits",
			rules: []string{"reportedEventIsToBlame", "groupsCatchUp"},
			applies: ofConsumer(func(l *eventLog) bool {
				return l.hasFailed(func(c *eventCall) bool {
					limit := l.p.group.spec.Dependency.MaxEvents
					return limit > 0 && len(c.events) > limit
				})
			}),
		},
		{
			// For the same reason, a bad event holds back the good ones before it, and the first of those is blamed.
			name:  "batch-blames-first-event",
			rules: []string{"reportedEventIsToBlame", "groupsCatchUp"},
			applies: ofConsumer(func(l *eventLog) bool {
				return l.hasFailed(func(c *eventCall) bool {
					return slices.ContainsFunc(c.events[1:], func(e *event) bool { return e.poison == c.fault })
				})
			}),
		},
		{
			// A call that stalls restarts its partition, whose backoff then delays all other keys.
			name:  "stall-delays-other-keys",
			rules: []string{"healthyKeysAreNotDelayed", "retriesAreTimely", "groupsCatchUp"},
			applies: ofConsumer(func(l *eventLog) bool {
				return l.program().concurrency() > 1 && l.stalledAt > 0 && l.world().now()-l.stalledAt < 2*maxBackoff
			}),
		},
		{
			// After one large event, all are assumed to be as large. Behind a failing key, no further one is read.
			name:  "large-event-stops-reading",
			rules: []string{"healthyKeysAreNotDelayed", "groupsCatchUp"},
			applies: ofConsumer(func(l *eventLog) bool {
				hasRead := func(e *event) bool { return e.size > 0 && e.number <= l.currentRun().highestRead }
				return l.p.condition().Limit == groups.LimitBufferBytes && slices.ContainsFunc(l.events, hasRead)
			}),
		},
		{
			// A reset that removes the cause of a failure does not end the delay before the restart, and the partition has
			// no owner meanwhile.
			name:  "reset-waits-for-restart",
			rules: []string{"partitionsAreOwned"},
			applies: ofConsumer(func(l *eventLog) bool {
				w := l.world()
				wasMisplaced := slices.ContainsFunc(w.scenario.Steps, func(s step) bool { return s.How == "offset" })
				return wasMisplaced && l.p.takenAway.overlap(w.now()-maxBackoff, w.now())
			}),
		},
		{
			// The next owner reads the ownership, and then watches it from that revision. If anything was written in
			// between, etcd serves the watch only with its next round of slow watchers, up to 100 ms later.
			name:  "early-release-is-seen-late",
			rules: []string{"handoversAreFast"},
			applies: func(p *partition) bool {
				return p.handover.releasedAt-p.assignedAt < 10*time.Millisecond && p.handover.took < 115*time.Millisecond
			},
		},
		{
			// A member that loses its partitions after a failure and before its first success has nothing to make up for it.
			name:  "spare-stays-unready",
			rules: []string{"membersBecomeReady"},
			applies: func(p *partition) bool {
				m := p.group.unready
				return len(m.owned()) == 0 && strings.Contains(m.runner.Ready().Error(), "the last one has failed")
			},
		},
		{
			// A run reports only its oldest failing event. While that waits for a delay from an earlier run, the member does
			// not learn that the calls for other events fail, and becomes ready after 5 s.
			name:  "inherited-delay-hides-failures",
			rules: []string{"failingMembersAreNotReady"},
			applies: func(p *partition) bool {
				inheritsDelay := ofConsumer(func(l *eventLog) bool { return l.currentRun().inheritsDelay })
				return slices.ContainsFunc(p.owner.owned(), inheritsDelay)
			},
		},
		{
			// If a process is suspended between a failure and its report, the 5 s can be over first.
			name:  "suspension-hides-failure",
			rules: []string{"failingMembersAreNotReady"},
			applies: func(p *partition) bool {
				return p.failedAt > 0 && p.owner.process.suspended.overlap(p.failedAt, p.failedAt+100*time.Millisecond)
			},
		},
		{
			// Only a success makes up for a failure, even if all events are skipped and no more arrive.
			name:  "unready-after-skips",
			rules: []string{"membersBecomeReady"},
			applies: func(p *partition) bool {
				hasSkipped := func(own *partition) bool { return own.log != nil && own.log.skips > 0 }
				return !p.group.unready.hasSucceeded && slices.ContainsFunc(p.group.unready.owned(), hasSkipped)
			},
		},
	}
}

func ofConsumer(applies func(*eventLog) bool) func(*partition) bool {
	return func(p *partition) bool { return p.log != nil && applies(p.log) }
}

// followsInheritedFailure reports whether an older event has also failed in an earlier run, which counts toward an
// outage.
func (c *eventCall) followsInheritedFailure() bool {
	for older := range c.run.failing {
		isEarlier := func(failed *eventCall) bool { return failed.run != c.run }
		if older.number < c.events[0].number && slices.ContainsFunc(older.failures, isEarlier) {
			return true
		}
	}

	return false
}

// hasFailed reports whether an event waits for a retry because of such a call.
func (l *eventLog) hasFailed(matches func(*eventCall) bool) bool {
	for _, c := range l.currentRun().failing {
		if matches(c) {
			return true
		}
	}

	return false
}

// knownCause returns the name of the known failure that explains a violation, or "".
func knownCause(rule string, p *partition) string {
	for _, known := range knownFailures() {
		if slices.Contains(known.rules, rule) && known.applies(p) {
			return known.name
		}
	}

	return ""
}

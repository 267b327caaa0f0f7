package balancer

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
)

// A member publishes in etcd that a handler fails, how often and why, until it works again.
func TestPublishFailures_ReportsFailureAndRecovery(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		db := downDatabase()
		m := f.make("a", Fixed(f.ids...), db.handle).restartDelays(4*time.Millisecond, 40*time.Millisecond)
		m.timing.worksAfter = 10 * time.Millisecond
		m.run()

		// The record appears once the handler has failed repeatedly.
		failure := f.awaitFailureOn("a")
		require.GreaterOrEqual(t, failure.Count, minPublishedFailures)
		require.Equal(t, groups.Failure{
			PartitionID: "0", OwnerID: "a", Count: failure.Count, Error: errNoDatabase.Error(), Since: failure.Since,
		}, failure)

		db.comeBack()
		f.awaitNoFailures()
	})
}

func TestPublishFailures_HidesSecrets(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		failure := errors.New("cannot reach postgres://app:open/sesame@db/orders")
		f.start("a", func(context.Context, *Partition) error { return failure })

		require.Equal(t, "cannot reach postgres://app:***@db/orders", f.awaitFailureOn("a").Error)
	})
}

// A failure is published even if a record cannot hold the handler's error as it is.
func TestPublishFailures_AcceptsAnyErrorText(t *testing.T) {
	t.Parallel()
	for name, text := range oddErrorTexts() {
		t.Run(name, func(t *testing.T) {
			run(t, 1, func(t *testing.T, f *fleet) {
				f.ttl = longTTL
				f.start("a", func(context.Context, *Partition) error { return errors.New(text) }, withoutLog)

				requireStorable(t, text, f.awaitFailureOn("a").Error)
			})
		})
	}
}

// The record states since when the partition has been failing, on whichever member.
func TestPublishFailures_KeepsStartTimeAcrossMembers(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		// With this longest delay, no run lasts long enough to count as working, and the record outlasts the move.
		f.startBroken("a", testTimeout)
		onA := f.awaitFailureOn("a")

		// The partition moves, and fails there too.
		f.startBroken("b", testTimeout)
		f.pinTo("b", "0")
		require.Equal(t, onA.Since, f.awaitFailureOn("b").Since)
	})
}

// The failures stay published for a while after a move. Otherwise a partition that fails on every member would look
// healthy after each move.
func TestPublishFailures_OutlastsMove(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		const longestDelay = 4 * time.Second
		f.ttl = longTTL
		f.startBroken("a", longestDelay)
		f.awaitFailureOn("a")

		// The partition moves to a member whose handler works.
		b := f.start("b", idleHandler)
		f.pinTo("b", "0")
		f.awaitOwned("b", 1)
		moved := time.Now()

		// The record stays for the longest delay after the last failure, which was shortly before the move.
		f.awaitNoFailures()
		require.Greater(t, time.Since(moved), longestDelay/2)

		// When the partition comes back, its failures are published again.
		b.leave()
		f.awaitFailureOn("a")
	})
}

// The record of an event that a driver keeps retrying outlasts a move too, even if the last retry was long before it.
func TestPublishFailures_FailingEventOutlastsMove(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		const longestDelay = 2 * time.Second
		f.ttl = longTTL

		// A driver reports a failing event, and then nothing more.
		m := f.make("a", Fixed(f.ids...), nil, handleWith(func(ctx context.Context, run *driver.Run) error {
			run.Report(failuresOfEvent(tenure.At(7), minPublishedFailures))
			return idleHandler(ctx, nil)
		}))
		m.timing.restartLast = longestDelay
		m.run()
		f.awaitFailureOn("a")
		f.start("b", idleHandler)
		<-time.After(longestDelay)

		// The partition moves. The record's remaining time counts from now, and not from the report.
		pinned := time.Now()
		f.pinTo("b", "0")
		f.awaitNoFailures()
		require.GreaterOrEqual(t, time.Since(pinned), longestDelay)
	})
}

// A partition that fails on two members counts as failing all the time while it moves there and back, although the
// members replace each other's record.
func TestPublishFailures_LeavesNoGapBetweenOwners(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fleet) {
		const longestDelay = 10 * time.Second
		f.ttl = longTTL

		// The record is rewritten when the count doubles, so the first member has little reason to write it again.
		f.startBroken("a", longestDelay)
		f.awaitFailure("eight failures are published", func(r groups.Failure) bool { return r.Count >= 8 })
		f.startBroken("b", longestDelay)

		// After each move the record names the new owner, and no snapshot on the way lacks it.
		for _, owner := range []string{"b", "a"} {
			f.pinTo(owner, "0")
			f.await("it fails on "+owner, func(s *groups.Snapshot) bool {
				require.Len(t, s.Failures, 1)
				return s.Failures["0"].OwnerID == owner && s.Ownerships.Get("0").OwnerID == owner
			})
		}
	})
}

// After a late renewal, the new period of trust has the same lease, so the failure record still exists. If the member
// forgot the record then, it would never delete it.
func TestPublishFailures_ClearsAfterLateRenewal(t *testing.T) {
	run(t, 1, func(_ *testing.T, f *fleet) {
		db := downDatabase()
		m := f.make("a", Fixed(f.ids...), db.handle).restartDelays(4*time.Millisecond, 40*time.Millisecond)
		m.run()

		// The failure is published, and the member has received etcd's response.
		f.awaitFailureOn("a")
		f.pollUntil("the member knows its record", func() (isKnown bool) {
			m.inLoop(func(rc *reconciler) { isKnown = rc.slots.byID["0"].failures.published.level > 0 })
			return isKnown
		})

		// The handler recovers, and the lease is renewed late before the member's next step can delete the record.
		db.comeBack()
		m.inLoop(func(rc *reconciler) {
			rc.slots.byID["0"].failures.Count = 0
			restartTrustInSameTerm(rc)
		})

		f.awaitNoFailures()
	})
}

// restartTrustInSameTerm ends the period of trust and begins the next one, as a late renewal does.
func restartTrustInSameTerm(rc *reconciler) {
	ended := rc.trust
	next := *ended

	ended.end(ErrTrustEnded)
	rc.trustEnded(ended)

	next.ctx, next.end = context.WithCancelCause(next.termCtx)
	rc.trustBegan(&next)
}

// startBroken starts a member whose handlers always fail. Their restart delay grows from 10 ms to longestDelay.
func (f *fleet) startBroken(id string, longestDelay time.Duration) {
	f.t.Helper()
	f.make(id, Fixed(f.ids...), brokenHandler).restartDelays(10*time.Millisecond, longestDelay).run()
}

// awaitFailure waits until the failure record of partition 0 matches, and returns it. A missing record is zero.
func (f *fleet) awaitFailure(what string, matches func(groups.Failure) bool) groups.Failure {
	f.t.Helper()
	return f.await(what, func(s *groups.Snapshot) bool { return matches(s.Failures["0"]) }).Failures["0"]
}

// awaitFailureOn waits until a member has published failures of partition 0, and returns the record.
func (f *fleet) awaitFailureOn(owner string) groups.Failure {
	f.t.Helper()
	return f.awaitFailure("it fails on "+owner, func(r groups.Failure) bool { return r.OwnerID == owner && r.Count > 0 })
}

// awaitNoFailures waits until the group has no failure record.
func (f *fleet) awaitNoFailures() {
	f.t.Helper()
	f.await("no failure is published", func(s *groups.Snapshot) bool { return len(s.Failures) == 0 })
}

// oddErrorTexts returns texts that a record cannot hold as they are. An error may be the output of a program.
func oddErrorTexts() map[string]string {
	return map[string]string{"bytes": "cannot parse \xff\xfe", "long": strings.Repeat("é", 1<<20), "nothing": ""}
}

// requireStorable checks the text that a record has for an error with the original text.
func requireStorable(t *testing.T, original, stored string) {
	t.Helper()
	require.Equal(t, original == "", stored == "")
	require.True(t, utf8.ValidString(stored))
	require.Less(t, len(stored), 2*maxErrorText)
}

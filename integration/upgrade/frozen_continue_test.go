package upgrade

import (
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/upgrade/internal/program"
)

func TestFrozen_ConsumerContinues(t *testing.T) {
	t.Parallel()

	forEachSet(t, func(t *testing.T, set frozenSet, c *cluster) {
		// The earlier version has skipped one event, delayed one, and failed at a third. Other keys have passed them.
		f := set.resume(c, consumerGroup)
		failures := f.journal.lastAttempt(program.Fails, program.FailingEvent)

		// The stream has grown, and this version's handler would succeed at all events.
		const length = frozenEvents + 2*program.Keys
		f.start(current, "consumer", "-count", strconv.Itoa(length))

		// The skip and the delay hold. All other events are handled, by one version or the other.
		want := eachEventOnce(length)
		delete(want, program.SkippedEvent)
		deleteKeyOf(want, program.DelayedEvent)

		f.await("the consumer has caught up", func() bool { return f.journal.hasHandled(want) })
		f.stopAll()
		require.Equal(t, want, f.journal.handled())

		// The attempts add up, and the operator can still find the skipped event.
		require.Equal(t, failures+1, f.journal.lastAttempt(program.Handles, program.FailingEvent))
		require.Len(t, c.read(f.key("skipped/")), 1)
	})
}

func TestFrozen_JobContinues(t *testing.T) {
	t.Parallel()

	forEachSet(t, func(t *testing.T, set frozenSet, c *cluster) {
		// The earlier version has run half of the job. Its first part has failed permanently, and the second keeps failing.
		f := set.resume(c, jobGroup)
		failures := f.journal.lastAttempt(program.Fails, program.FailingStep)

		// This version's handler would succeed at all steps. But the first part stays failed, and the job reports why.
		p := f.start(current, "job", "-count", strconv.Itoa(frozenParts))
		require.Equal(t, 1, f.awaitExit(p))
		require.Contains(t, p.log.String(), "no bank account")

		// Each step of the other parts has run once, and the attempts add up.
		require.Equal(t, eachStepOnce(1, frozenParts), f.journal.handled())
		require.Equal(t, failures+1, f.journal.lastAttempt(program.Handles, program.FailingStep))
	})
}

func TestFrozen_TenantsContinue(t *testing.T) {
	t.Parallel()

	forEachSet(t, func(t *testing.T, set frozenSet, c *cluster) {
		// The earlier version has crashed. It leaves a list and an assignment with pages.
		f := set.resume(c, tenantsGroup)
		require.Positive(t, f.storedList().Pages)

		// This version runs all tenants. The journal checks that each starts at its position.
		listed := tenants(firstFrozenTenant, frozenTenants)
		f.list(listed)
		f.startTenants(current)
		f.awaitBalanced(listed)

		// The departed tenants come back to their checkpoints, and a new tenant signs up. The list takes them in.
		listed = tenants(0, frozenTenants+1)
		f.list(listed)
		f.awaitBalanced(listed)
		require.Equal(t, listed, f.storedList().Partitions)

		f.stopAll()
	})
}

func TestFrozen_ControlsHold(t *testing.T) {
	t.Parallel()

	forEachSet(t, func(t *testing.T, set frozenSet, c *cluster) {
		f := set.resume(c, controlsGroup)
		f.list(tenants(0, controlledTenants))
		earlierStarts := len(f.journal.with(program.Starts))

		// The cordoned and the drained member join first, so each later plan could give them a share.
		f.startTenantsAs(cordonedMember, current)
		f.startTenantsAs(drainedMember, current)
		f.awaitRecords("member/", 2)

		// Two more members join. The pins give one of them more than its share. The journal checks that the tenant that was
		// reset starts at its new position.
		f.startTenantsAs(pinnedMember, current)
		f.startTenantsAs("pod-other", current)

		f.await("the pinned tenants run on their member, and the rest on the other", func() bool {
			isElsewhere := func(id string) bool { return f.journal.ownerOf[id] != pinnedMember }

			return !slices.ContainsFunc(tenants(firstPinned, firstUnpinned), isElsewhere) &&
				f.journal.shares()["pod-other"] == controlledTenants-firstUnpinned
		})
		f.stopAll()

		// The paused tenants have never run, and the first two members have run nothing.
		for _, start := range f.journal.with(program.Starts)[earlierStarts:] {
			require.NotContains(t, tenants(0, firstPinned), start.Partition)
			require.NotContains(t, []string{cordonedMember, drainedMember}, start.Owner)
		}
	})
}

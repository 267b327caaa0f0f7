//go:build integration

package upgrade

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/upgrade/internal/program"
)

func TestMixed_JobRunsEachStepOnce(t *testing.T) {
	t.Parallel()

	// A stream's list of this length would have pages, but a job's must not.
	const parts = maxUnpaged + 44
	f := newCluster(t).newFleet(jobGroup)

	// runMore opens the gate for more parts than the members hold, so the planner has to assign some to each version.
	open := 0
	runMore := func() {
		f.awaitFullMembers(open)
		open += 8 * program.Capacity
		f.openGate(open)

		f.await("the open parts are done", func() bool { return f.journal.hasHandled(eachStepOnce(0, open)) })
		f.awaitFullMembers(open)
	}

	// The baseline begins the job, and this tree joins. Each version plans for both.
	first := f.startGatedJob(earlier, parts)
	f.awaitFullMembers(open)
	second := f.startGatedJob(current, parts)
	f.awaitFullMembers(open)

	f.underPlanner(earlier, runMore)
	f.underPlanner(current, runMore)

	// The deploy ends. This tree continues the parts that the baseline has begun.
	f.stop(first)
	runMore()
	require.GreaterOrEqual(t, f.partsContinuedBy(current), program.Capacity)

	// It is rolled back. The baseline continues the parts that this tree has begun, and ends the job.
	third := f.startGatedJob(earlier, parts)
	f.awaitFullMembers(open)
	f.stop(second)
	f.openGate(parts)

	require.Zero(t, f.awaitExit(third))
	require.GreaterOrEqual(t, f.partsContinuedBy(earlier), program.Capacity)
	require.Equal(t, eachStepOnce(0, parts), f.journal.handled())
}

// awaitFullMembers waits until each member has as many parts at the gate as it has capacity. open parts may pass it.
func (f *fleet) awaitFullMembers(open int) {
	f.t.Helper()

	f.await("the parts of all members wait for the gate", func() bool {
		waiting := make(map[string]int)
		for _, line := range f.journal.with(program.Waits) {
			if line.Partition >= program.Part(open) {
				waiting[line.Owner]++
			}
		}

		for _, p := range f.running {
			if waiting[p.Name()] < program.Capacity {
				return false
			}
		}

		return true
	})
}

// partsContinuedBy returns how often a version has run the next step of a part after the other version.
func (f *fleet) partsContinuedBy(v *version) (count int) {
	lastVersion := make(map[string]*version)
	for _, line := range f.journal.with(program.Handles) {
		if f.versionOf[line.Owner] == v && lastVersion[line.Partition] == other(v) {
			count++
		}

		lastVersion[line.Partition] = f.versionOf[line.Owner]
	}

	return count
}

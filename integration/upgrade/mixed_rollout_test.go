//go:build integration

package upgrade

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/upgrade/internal/program"
)

const (
	replicas = 2

	// maxUnpaged is the largest number of IDs in a list or an assignment without pages.
	maxUnpaged = 256
)

func TestMixed_RolloutWithShortList(t *testing.T) {
	t.Parallel()
	deployAndRollBack(t, 32)
}

// Each assignment has pages, even while there is one more replica.
func TestMixed_RolloutWithPages(t *testing.T) {
	t.Parallel()
	deployAndRollBack(t, (replicas+1)*(maxUnpaged+10))
}

// deployAndRollBack replaces the baseline by this tree, and back. Throughout, the journal checks that no tenant has two
// handlers, and that each handler starts at its predecessor's position.
func deployAndRollBack(t *testing.T, count int) {
	c := newCluster(t)
	r := &rollout{fleet: c.newFleet(tenantsGroup), end: count}

	// The baseline runs alone, and creates the group.
	r.list(r.listed())
	for range replicas {
		r.startTenants(earlier)
	}

	r.awaitBalanced(r.listed())
	require.Equal(t, count > maxUnpaged, r.storedList().Pages > 0)

	// In each direction, the first replica is replaced under a planner of the outgoing version, and the last under a
	// planner of the incoming one.
	r.replaceOldest(current, earlier)
	r.replaceOldest(current, current)

	r.replaceOldest(earlier, current)
	r.replaceOldest(earlier, earlier)

	// This tree has left nothing behind that the baseline cannot read.
	c.requireNothingCorrupt(earlier)
	r.stopAll()
}

// rollout is a fleet whose tenants keep changing.
type rollout struct {
	*fleet

	first, end int // of the listed tenants
}

func (r *rollout) listed() []string { return tenants(r.first, r.end) }

// replaceOldest replaces a replica as a Deployment does: it starts the new one before it stops the old one.
func (r *rollout) replaceOldest(incoming, planner *version) {
	r.t.Helper()

	// The new replica joins, and gets its share.
	r.startTenants(incoming)
	r.awaitRecords("member/", replicas+1)
	r.elect(planner)
	r.awaitBalanced(r.listed())

	// Tenants come and go while both versions run. The version that does not plan sees each change first, so the planner
	// has to read a list that the other version has written.
	r.underPlanner(planner, func() {
		r.signUp(other(planner))
		r.depart(other(planner))
	})

	// The old replica leaves, and the others take its tenants.
	r.stop(r.running[0])
	r.awaitBalanced(r.listed())
}

// signUp adds a tenant, first to the sources of one version.
func (r *rollout) signUp(early *version) {
	r.t.Helper()
	stops := r.stops()

	r.end++
	r.listFor(early, r.listed())
	r.await("the new tenant runs", func() bool { return r.runsExactly(r.listed()) })

	r.list(r.listed())
	r.awaitBalanced(r.listed())
	r.requireFewStopsSince(stops)
}

// depart removes a tenant, first from the sources of one version.
func (r *rollout) depart(early *version) {
	r.t.Helper()
	stops := r.stops()
	departing := tenant(r.first)

	r.first++
	r.listFor(early, r.listed())
	r.await("the tenant runs on the version that still lists it", func() bool {
		return r.versionOf[r.journal.ownerOf[departing]] == other(early)
	})

	r.list(r.listed())
	r.awaitUnlisted(departing)
	r.awaitBalanced(r.listed())
	r.requireFewStopsSince(stops)
}

func (r *rollout) stops() int { return len(r.journal.with(program.Stops)) }

// requireFewStopsSince allows for the changed tenant to move, and for the moves that then even out the shares. The
// limit is below the smallest share, so a replica cannot have restarted all of its handlers.
func (r *rollout) requireFewStopsSince(before int) {
	r.t.Helper()
	require.LessOrEqual(r.t, r.stops()-before, 6, "the change of one tenant has stopped too many handlers")
}

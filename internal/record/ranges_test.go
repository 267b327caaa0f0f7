package record

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// kindsIn returns the kinds whose records etcd returns for a range of the group orders.
func kindsIn(from, to string) (found []Kind) {
	k := Keys{Prefix: DefaultPrefix}

	for _, kind := range []Kind{
		KindAssignment, KindCheckpoint, KindControl, KindGrace, KindMember, KindOwnership, KindPlanner, KindProcessor,
		KindFailure, KindLag, KindSkipped,
	} {
		if key := k.Key(orders, kind, "0"); from <= key && key < to {
			found = append(found, kind)
		}
	}

	return found
}

// If the range included checkpoints or reports, each of them would wake the planner.
func TestPlannerRange_HasOnlyInputsOfPlans(t *testing.T) {
	t.Parallel()

	found := kindsIn(Keys{Prefix: DefaultPrefix}.PlannerRange(orders))

	require.Equal(t, []Kind{KindControl, KindGrace, KindMember}, found)
}

func TestMembershipRange_OmitsWhatProcessingWrites(t *testing.T) {
	t.Parallel()

	found := kindsIn(Keys{Prefix: DefaultPrefix}.MembershipRange(orders))

	require.Equal(t, []Kind{KindControl, KindGrace, KindMember, KindOwnership, KindPlanner, KindProcessor}, found)
}

// A record outside the range would stay forever once it has lost its lease. But skipped events must be outside, because
// there is no limit to their number.
func TestLeasedRange_HasExactlyKindsWithLeases(t *testing.T) {
	t.Parallel()

	found := kindsIn(Keys{Prefix: DefaultPrefix}.LeasedRange(orders))

	require.Equal(t, []Kind{
		KindControl, KindGrace, KindMember, KindOwnership, KindPlanner, KindProcessor, KindFailure, KindLag,
	}, found)
}

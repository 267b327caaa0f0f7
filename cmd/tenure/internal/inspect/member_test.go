package inspect

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/groups"
)

// A new member on standby during a rollout is shown with the reason, and is not a problem.
func TestView_ShowsStandbyReason(t *testing.T) {
	t.Parallel()
	v := New(&groups.Snapshot{
		Members:     map[string]groups.MemberRecord{"new": {OwnerID: "new"}},
		Assignments: map[string]groups.Assignment{"new": {Standby: true}},
		Planner:     groups.PlannerRecord{OwnerID: "new"},
	})
	require.Subset(t, MemberTable(v.Members, time.Now()).Rows[0], []string{"standby", standbyReason})
	found := v.Findings(v, time.Now())
	require.Len(t, found, 1)
	require.False(t, found[0].NeedsAttention())
	require.Contains(t, found[0].What, standbyReason)
}

package checker

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/member"
)

// The lease of a member is revoked. The member notices it late, and begins its first event after the next owner does.
func TestCheck_AllowsLateStartOfRevokedOwner(t *testing.T) {
	t.Parallel()
	handled := func(fence int64, began, sequence int64) member.Report {
		at := time.Duration(began)
		return member.Report{
			Kind: member.Handled, Partition: "0", Fence: fence, Began: at, At: at + 5, Trusted: 1000, Sequence: sequence,
		}
	}
	reports := map[string][]member.Report{
		"a": {
			handled(3, 50, 0), handled(3, 70, 1), {Kind: member.Finished, Partition: "0", Fence: 3, At: 80, Sequence: 1},
			{Kind: member.Released, Partition: "0", Fence: 3, At: 81},
		},
		"b": {handled(1, 60, 0)},
	}
	check := func(run Recording) (found []string) {
		run.Partitions, run.Reports, run.TTL = []string{"0"}, reports, 100
		_, violations := Check(run)
		for _, v := range violations {
			if v.Check == NoOverlap || v.Check == PlannedMoves {
				found = append(found, v.Check)
			}
		}
		return found
	}
	require.Empty(t, check(Recording{Revoked: map[string][]Interval{"b": {{40, 40}}}}))
	require.Equal(t, []string{NoOverlap}, check(Recording{Revoked: map[string][]Interval{"a": {{40, 40}}}}),
		"another member's lease was revoked")
	require.Equal(t, []string{NoOverlap}, check(Recording{}))
}

// Check finds a member that still trusts its lease while another member owns the partition, unless it released the
// partition without getting the response.
func TestCheck_DetectsTrustOutlivingOwnership(t *testing.T) {
	t.Parallel()
	owns := func(by string, revision int64, told time.Duration) Change {
		return Change{Kind: Ownership, Partition: "0", Revision: revision, OwnerID: by, Leased: true, Received: told}
	}
	checkpoint := func(by string, revision int64) Change {
		return Change{Kind: Checkpoint, Partition: "0", Revision: revision, OwnerID: by, SequenceNumber: 0}
	}
	deleted := func(revision int64) Change {
		return Change{Kind: Ownership, Partition: "0", Revision: revision, Deleted: true}
	}
	reports := map[string][]member.Report{"a": {
		{Kind: member.Handled, Partition: "0", Fence: 1, Began: 10, At: 11, Trusted: 100},
	}}
	check := func(run Recording, changes ...Change) (found []string) {
		run.Partitions, run.Reports, run.Changes = []string{"0"}, reports, changes
		if run.TTL == 0 {
			run.TTL = 100
		}
		_, violations := Check(run)
		for _, v := range violations {
			if v.Check == TrustEnds {
				found = append(found, v.Text)
			}
		}
		return found
	}
	moved := []Change{owns("a", 1, 1), checkpoint("a", 2), deleted(3), owns("b", 4, 50)}
	require.Len(t, check(Recording{}, moved...), 1, "the lease ended early")
	require.Empty(t, check(Recording{LeaderResumed: []Interval{{40, 40}}}, moved...), "a leader resumed")
	killed := func(from, to time.Duration) Recording {
		return Recording{Killed: map[string][]Interval{"a": {{from, to}}}}
	}
	require.Empty(t, check(killed(40, 41), moved...), "a dead process trusts nothing")
	require.Empty(t, check(killed(10, 60), moved...), "it handled an event before the signal arrived")
	require.Len(t, check(killed(60, 61), moved...), 1, "killed too late")
	require.Len(t, check(killed(5, 6), moved...), 1, "killed before, and started again")
	late := []Change{owns("a", 1, 1), checkpoint("a", 2), deleted(3), owns("b", 4, 99)}
	require.Len(t, check(Recording{TTL: 10, LeaderResumed: []Interval{{40, 40}}}, late...), 1,
		"a leader resumed long before")
	require.Empty(t, check(Recording{TTL: 10, LeaderResumed: []Interval{{40, 95}}}, late...), "its requests were delayed")
	require.Len(t, check(Recording{}, owns("a", 1, 1), checkpoint("b", 3), deleted(3), owns("b", 4, 50)), 1,
		"another member wrote the checkpoint")
	require.Empty(t, check(Recording{}, owns("a", 1, 1), checkpoint("a", 3), deleted(3), owns("b", 4, 50)),
		"released with the last checkpoint")
	require.Empty(t, check(Recording{}, owns("a", 1, 1), deleted(3), owns("b", 4, 101)), "trust ended before")

	returned := member.Report{Kind: member.Returned, Partition: "0", Fence: 1, At: 20}
	reports["a"] = append(reports["a"], returned)
	require.Len(t, check(Recording{}, moved...), 1, "returned without being asked to drain")
	reports["a"] = append(reports["a"], member.Report{Kind: member.Draining, Partition: "0", Fence: 1, At: 30}, returned)
	require.Empty(t, check(Recording{}, moved...), "released without a checkpoint")
}

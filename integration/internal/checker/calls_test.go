package checker

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/member"
)

// callReports returns the reports of a caller's call.
func callReports(id int64, began, ended time.Duration, call member.Call, outcome string) []member.Report {
	call.ID = id
	return []member.Report{
		{Kind: member.CallStarted, At: began, Call: &call},
		{Kind: member.CallEnded, Began: began, At: ended, Call: &call, Outcome: outcome},
	}
}

// CheckCalls finds responses that were not true, and accepts the true ones.
func TestCheckCalls_DetectsFalseResponses(t *testing.T) {
	t.Parallel()
	// c.1 claims the partition at revision 2 and writes 10. Its ownership ends at 4. d.1 claims it at 5 and writes 20.
	changes := []Change{
		{Kind: Ownership, Partition: "0", Revision: 2, Leased: true, OwnerID: "c.1", Received: 15},
		{Kind: Checkpoint, Partition: "0", Revision: 3, SequenceNumber: 10, Received: 25},
		{Kind: Ownership, Partition: "0", Revision: 4, Deleted: true, Received: 35},
		{Kind: Ownership, Partition: "0", Revision: 5, Leased: true, OwnerID: "d.1", Received: 45},
		{Kind: Checkpoint, Partition: "0", Revision: 6, SequenceNumber: 20, Received: 55},
	}
	first := member.Call{Do: member.Claim, Partition: "0", Owner: "c.1", Won: "2", Start: -1}
	next := member.Call{Do: member.Claim, Partition: "0", Owner: "d.1", Won: "5", Start: 10}
	truth := slices.Concat(
		callReports(1, 10, 14, first, ""),
		callReports(2, 20, 24, member.Call{Do: member.Update, Partition: "0", Owner: "c.1", ETag: "2", Sequence: 10}, ""),
		callReports(3, 40, 44, next, ""),
		callReports(4, 50, 54, member.Call{Do: member.Update, Partition: "0", Owner: "d.1", ETag: "5", Sequence: 20}, ""),
	)
	update := func(sequence int64) member.Call {
		return member.Call{Do: member.Update, Partition: "0", Owner: "c.1", ETag: "2", Sequence: sequence}
	}
	list := func(listed member.Listed) member.Call {
		return member.Call{Do: member.ListOwnership, Listed: map[string]member.Listed{"0": listed}}
	}
	check := func(more []member.Report) Violations {
		_, violations := CheckCalls(Recording{
			Partitions: []string{"0"}, Changes: changes, Reports: map[string][]member.Report{"c": slices.Concat(truth, more)},
		})
		return violations
	}
	claim := func(etag, won string) member.Call {
		return member.Call{Do: member.Claim, Partition: "0", Owner: "c.9", ETag: etag, Won: won}
	}
	leaseLost := claim("5", "")
	leaseLost.LeaseLost = true
	for name, more := range map[string][]member.Report{
		"nothing":                            nil,
		"claim failed, another owner":        callReports(9, 46, 49, claim("2", ""), ""),
		"claim failed, lease lost":           callReports(9, 46, 49, leaseLost, ""),
		"checkpoint rejected, another owner": callReports(9, 46, 49, update(11), member.OutcomeLost),
		"checkpoint unknown, never written":  callReports(9, 20, 24, update(11), member.OutcomeUnknown),
		"listing":                            callReports(9, 46, 49, list(member.Listed{ETag: "5", Owner: "d.1"}), ""),
		"listing of an earlier state":        callReports(9, 16, 44, list(member.Listed{ETag: "2", Owner: "c.1"}), ""),
	} {
		require.Empty(t, check(more), name)
	}
	for name, more := range map[string][]member.Report{
		"claim succeeded, not in etcd":     callReports(9, 46, 49, claim("5", "7"), ""),
		"claim failed, no other owner":     callReports(9, 46, 49, claim("5", ""), ""),
		"checkpoint rejected by its owner": callReports(9, 16, 19, update(11), member.OutcomeLost),
		"checkpoint written, not in etcd":  callReports(9, 26, 29, update(11), ""),
		"conflict without another writer":  callReports(9, 20, 24, update(11), member.OutcomeConflict),
		"listing of a deleted owner":       callReports(9, 46, 49, list(member.Listed{ETag: "2", Owner: "c.1"}), ""),
		"listing of a later owner":         callReports(9, 16, 19, list(member.Listed{ETag: "5", Owner: "d.1"}), ""),
	} {
		require.NotEmpty(t, check(more), name)
	}
}

// A claim of an unowned partition is applied, but its response is lost. Another caller claims the partition and loses
// it, and the first claim is sent again.
func TestCheckCalls_AllowsClaimAppliedTwice(t *testing.T) {
	t.Parallel()
	owns := func(by string, revision int64, at time.Duration) Change {
		return Change{Kind: Ownership, Partition: "0", Revision: revision, Leased: true, OwnerID: by, Received: at}
	}
	deleted := Change{Kind: Ownership, Partition: "0", Revision: 4, Deleted: true, Received: 35}
	check := func(etag, won string, changes ...Change) Violations {
		partitions := []string{"0"}
		_, violations := CheckCalls(Recording{Partitions: partitions, Changes: changes, Reports: map[string][]member.Report{
			"c": callReports(1, 10, 50, member.Call{
				Do: member.Claim, Partition: "0", Owner: "c.1", ETag: etag, Won: won, Start: -1,
			}, ""),
			"d": callReports(2, 20, 30, member.Call{
				Do: member.Claim, Partition: "0", Owner: "d.1", ETag: "2", Won: "3", Start: -1,
			}, ""),
		}})
		return violations
	}
	for _, etag := range []string{"", "1"} { // A claim of a listed record also succeeds if the record is gone.
		require.Empty(t, check(etag, "5", owns("c.1", 2, 15), owns("d.1", 3, 25), deleted, owns("c.1", 5, 45)))
		require.NotEmpty(t, check(etag, "5", owns("c.1", 2, 15), owns("d.1", 3, 25), owns("c.1", 5, 45)), "another owner")
		require.NotEmpty(t, check(etag, "5", owns("c.1", 2, 15), owns("d.1", 3, 25), deleted), "the second copy was lost")
	}
}

// A consumer has given up a partition, but its record is still there. Its next claim replaces that record.
func TestCheckCalls_AllowsReplacingOwnReleasedRecord(t *testing.T) {
	t.Parallel()
	check := func(next string, more ...member.Report) Violations {
		claim := func(owner, won string) member.Call {
			return member.Call{Do: member.Claim, Partition: "0", Owner: owner, Won: won, Start: -1}
		}
		_, violations := CheckCalls(Recording{Partitions: []string{"0"}, Changes: []Change{
			{Kind: Ownership, Partition: "0", Revision: 2, Leased: true, OwnerID: "c.1", Received: 15},
			{Kind: Ownership, Partition: "0", Revision: 3, Leased: true, OwnerID: next, Received: 45},
		}, Reports: map[string][]member.Report{"c": slices.Concat(
			callReports(1, 10, 20, claim("c.1", "2"), ""), callReports(2, 40, 50, claim(next, "3"), ""), more,
		)}})
		return violations
	}
	release := member.Call{Do: member.Release, Partition: "0", Owner: "c.1", ETag: "2"}
	require.Empty(t, check("c.2", callReports(3, 30, 35, release, member.OutcomeUnknown)...))
	require.NotEmpty(t, check("c.2"), "nobody has given it up")
	require.NotEmpty(t, check("c.2", callReports(3, 60, 65, release, member.OutcomeUnknown)...), "it was given up later")
	require.NotEmpty(t, check("d.2", callReports(3, 30, 35, release, member.OutcomeUnknown)...), "another process")
}

// A checkpoint is canceled, and applied after a later one.
func TestCheckCalls_DetectsLateCheckpoint(t *testing.T) {
	t.Parallel()
	changes := []Change{
		{Kind: Ownership, Partition: "0", Revision: 2, Leased: true, OwnerID: "c.1", Received: 15},
		{Kind: Checkpoint, Partition: "0", Revision: 3, SequenceNumber: 20, Received: 45},
		{Kind: Checkpoint, Partition: "0", Revision: 4, SequenceNumber: 10, Received: 55},
	}
	_, violations := CheckCalls(Recording{Partitions: []string{"0"}, Changes: changes, Reports: map[string][]member.Report{
		"c": slices.Concat(
			callReports(1, 10, 14, member.Call{Do: member.Claim, Partition: "0", Owner: "c.1", Won: "2", Start: -1}, ""),
			callReports(2, 20, 30, member.Call{Do: member.Update, Partition: "0", Owner: "c.1", ETag: "2", Sequence: 10},
				member.OutcomeUnknown),
			callReports(3, 40, 44, member.Call{Do: member.Update, Partition: "0", Owner: "c.1", ETag: "2", Sequence: 20}, ""),
		),
	}})
	require.Len(t, violations, 1)
	require.Equal(t, LateCopy, violations[0].Check)
}

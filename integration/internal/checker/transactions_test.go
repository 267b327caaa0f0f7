package checker

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/member"
)

// checkTransactions finds responses that etcd cannot have sent, and accepts the others.
func TestCheckTransactions_DetectsImpossibleResponses(t *testing.T) {
	t.Parallel()
	owned := func(revision int64) member.Record {
		return member.Record{Kind: Ownership, Partition: "0", Revision: revision}
	}
	written := func(revision int64) member.Record {
		return member.Record{Kind: Checkpoint, Partition: "0", Revision: revision}
	}
	deleted := member.Record{Kind: Ownership, Partition: "0", Deleted: true}
	changes := []Change{
		{Kind: Ownership, Partition: "0", Revision: 2},
		{Kind: Checkpoint, Partition: "0", Revision: 5},
		{Kind: Ownership, Partition: "0", Revision: 8, Deleted: true},
	}
	response := func(began time.Duration, revision int64, wrote bool, parts ...member.Part) member.Report {
		return member.Report{
			Kind: member.Transacted, Began: began, At: began + 1,
			Transaction: &member.Transaction{Revision: revision, Wrote: wrote, Parts: parts},
		}
	}
	claim := func(succeeded bool) member.Part {
		return member.Part{If: []member.Record{owned(0)}, Succeeded: succeeded, Then: []member.Record{owned(0)}}
	}
	update := func(expected int64, succeeded bool) member.Part {
		return member.Part{
			If: []member.Record{owned(2), written(expected)}, Succeeded: succeeded, Then: []member.Record{written(0)},
		}
	}
	release := member.Part{If: []member.Record{owned(2)}, Succeeded: true, Then: []member.Record{deleted}}
	check := func(reports ...member.Report) int {
		n, found := checkTransactions(Recording{Changes: changes, Reports: map[string][]member.Report{"a": reports}})
		require.Equal(t, len(reports), n)
		return len(found)
	}
	require.Zero(t, check(response(10, 2, true, claim(true)), response(20, 5, true, update(0, true)),
		response(30, 6, false, update(0, false)), response(40, 7, false, claim(false)), response(50, 8, true, release)))
	unowned := member.Part{If: []member.Record{owned(0)}, Succeeded: true}
	for what, reports := range map[string][]member.Report{
		"a successful claim is not in etcd":      {response(10, 4, true, claim(true))},
		"a claim of an unowned partition failed": {response(10, 8, false, claim(false))},
		"an owned partition was unowned":         {response(10, 5, true, unowned)},
		"a wrong fence held":                     {response(10, 8, false, update(5, true))},
		"a wrong expected revision held":         {response(10, 5, true, update(3, true))},
		"a right expected revision did not hold": {response(10, 6, false, update(5, false))},
		"etcd went back": {
			response(10, 5, true, update(0, true)), response(20, 4, false, claim(false)),
		},
	} {
		require.Positive(t, check(reports...), what)
	}
	require.Zero(t, check(response(10, 6, false, member.Part{If: []member.Record{written(5)}, OtherCompares: true})),
		"another compare may have failed")
}

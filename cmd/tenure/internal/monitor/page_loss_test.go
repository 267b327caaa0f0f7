package monitor

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// emptyAt returns the snapshot of a group without records.
func emptyAt(name string, revision int64) *groups.Snapshot {
	return groups.NewSnapshot(tenure.NewGroup("orders", name), revision)
}

// stoppedAt returns the snapshot of a group that has had members, and has a position.
func stoppedAt(name string, revision int64) *groups.Snapshot {
	s := emptyAt(name, revision)
	s.Controls.Kind = groups.Job
	s.Controls.Finished["0"] = groups.Control{}

	return s
}

// healedAt is [stoppedAt] for a group that a process has marked after a loss at revision 9,000.
func healedAt(name string, revision int64) *groups.Snapshot {
	s := stoppedAt(name, revision)
	s.Controls.Loss = &record.Loss{Revision: 9000, NoticedAt: time.Now()}

	return s
}

func listOf(p *Page, after time.Duration) content { return p.lookAtAll(time.Now().Add(after))(query{}) }

func TestLossNotice_SortsGroupsByOutcome(t *testing.T) {
	t.Parallel()

	list := listOf(pageOf(
		stoppedAt("nightly", 9000), stoppedAt("billing", 9000), stoppedAt("restarted", 9000),
		emptyAt("nightly", 5), healedAt("billing", 5), stoppedAt("restarted", 5), stoppedAt("younger", 6),
	), 0)

	require.True(t, list.Loss.IsProblem)
	require.Equal(t, []string{
		"1 group is LOST",
		"1 group has checkpoints that no process has put back",
		"1 group has healed",
		"Fencing tokens have gone back",
		"etcd's users may be gone too",
	}, titlesOf(list.Loss))

	for i, name := range []string{"local/orders/nightly", "local/orders/restarted", "local/orders/billing"} {
		require.Equal(t, []namedGroup{{Group: name, Name: name}}, list.Loss.Parts[i].Groups)
	}

	// The rows do not repeat the notice.
	for _, row := range list.Groups.Rows {
		require.NotContains(t, row.Notes, "etcd")
	}
}

func TestLossNotice_ProvisionalMarkIsNoHealing(t *testing.T) {
	t.Parallel()

	// The process that has returned knew of no checkpoint, so the group has started over.
	after := healedAt("billing", 5)
	after.Controls.Loss.Provisional = true

	notice := listOf(pageOf(stoppedAt("billing", 9000), after), 0).Loss
	require.Equal(t, "1 group has checkpoints that no process has put back", notice.Parts[0].Title)
}

func TestLossNotice_EndsDayAfterHealing(t *testing.T) {
	t.Parallel()

	// This monitor has started after the loss.
	p := pageOf(healedAt("billing", 5))

	require.False(t, listOf(p, lossShown-time.Hour).Loss.IsProblem)
	require.Nil(t, listOf(p, lossShown).Loss)
}

func TestLossNotice_StaysWhileGroupIsLost(t *testing.T) {
	t.Parallel()

	require.NotNil(t, listOf(pageOf(stoppedAt("nightly", 9000), emptyAt("nightly", 5)), 7*lossShown).Loss)
}

func TestLossNotice_NamesOnlySomeGroups(t *testing.T) {
	t.Parallel()

	var snapshots []*groups.Snapshot
	for i := range 100 {
		name := strconv.Itoa(i)
		snapshots = append(snapshots, stoppedAt(name, 9000), emptyAt(name, 5))
	}

	lost := listOf(pageOf(snapshots...), 0).Loss.Parts[0]
	require.Equal(t, "100 groups are LOST", lost.Title)
	require.Len(t, lost.Groups, maxNoticedGroups)
	require.Equal(t, 100-maxNoticedGroups, lost.More)
}

func TestLossNotice_CommandsNamePrefix(t *testing.T) {
	t.Parallel()

	p := pageOf(stoppedAt("nightly", 9000), emptyAt("nightly", 5))
	p.Groups.Flags = []string{"--prefix", "/staging"}

	lost := listOf(p, 0).Loss.Parts[0]
	require.Equal(t, "tenure checkpoint import GROUP FILE --lost --prefix /staging", lost.Do[0].Command)
}

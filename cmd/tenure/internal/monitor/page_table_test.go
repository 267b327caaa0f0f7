package monitor

import (
	"net/url"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/internal/groups"
)

// partitionsShown returns the names in the table of partitions for a query.
func partitionsShown(t *testing.T, s *groups.Snapshot, text string) []string {
	t.Helper()

	shown := pageOf(s).lookAtGroup(s.Group, time.Now())(mustQuery(t, text)).Group.Partitions

	return lists.Map(shown.Rows, func(r partitionRow) string { return r.Partition })
}

func TestPartitionTable_KeepsChosenOrderForExactMatch(t *testing.T) {
	t.Parallel()

	s := tenantsOf(0)
	for id, lag := range map[string]int64{"shard-7": 2740, "shard-70": 24978, "shard-71": 2927} {
		s.Ownerships.Put(id, tenure.Ownership{OwnerID: "a"})
		s.LagReports["a"].Lags[id] = groups.Lag{Events: lag}
	}

	require.Equal(t, []string{"shard-70", "shard-71", "shard-7"}, partitionsShown(t, s, "filter=shard-7&sort=-lag"))
}

func TestPartitionTable_DoesNotMatchHiddenPartOfOwner(t *testing.T) {
	t.Parallel()

	s := tenantsOf(0)
	s.Ownerships.Put("Müller GmbH", tenure.Ownership{OwnerID: "tenant-sync-7d9f8b6c54-x2k4p"})
	s.Ownerships.Put("Syncron", tenure.Ownership{OwnerID: "tenant-sync-7d9f8b6c54-q8wzt"})

	for filter, want := range map[string]string{
		"sync": "Syncron", "muller+x2k": "Müller GmbH", "tenant-sync-7d9f8b6c54-x2k4p": "Müller GmbH",
	} {
		assert.Equal(t, []string{want}, partitionsShown(t, s, "filter="+filter), filter)
	}
}

func TestPartitionTable_ListsWarningBeforeHealthyPartitions(t *testing.T) {
	t.Parallel()

	s := tenantsOf(250)
	s.Failures["00249"] = groups.Failure{OwnerID: "a", Seconds: 30}

	require.Equal(t, "00249", partitionsShown(t, s, "")[0])
}

// plannedGroup returns a healthy group with one partition.
func plannedGroup(stream, name string) *groups.Snapshot {
	s := tenantsOf(1)
	s.Group = tenure.NewGroup(stream, name)
	s.Planner = groups.PlannerRecord{OwnerID: "a"}

	return s
}

func TestGroupTable_ListsWarningBeforeHealthyGroups(t *testing.T) {
	t.Parallel()

	slow := plannedGroup("shop", "tax")
	slow.Failures["00000"] = groups.Failure{OwnerID: "a", Seconds: 30}

	first := pageOf(plannedGroup("shop", "billing"), slow).lookAtAll(time.Now())(query{}).Groups.Rows[0]
	require.Equal(t, "local/shop/tax", first.Name)
	require.False(t, first.IsProblem)
}

func TestGroupTable_FindsGroupAsHeadingsAndAlertsSpellIt(t *testing.T) {
	t.Parallel()

	contentFor := pageOf(plannedGroup("shipping", "tax"), plannedGroup("shop", "Größe x")).lookAtAll(time.Now())

	for filter, want := range map[string]int{
		"shipping / tax": 1, "grosse": 1, "local/shop/Gr%C3%B6%C3%9Fe%20x": 1, "20": 0,
	} {
		assert.Equal(t, want, contentFor(mustQuery(t, "filter="+url.QueryEscape(filter))).Groups.Matches, filter)
	}
}

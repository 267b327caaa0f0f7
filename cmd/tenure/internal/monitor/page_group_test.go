package monitor

import (
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/groups"
)

// pageOf returns the page of a monitor that has seen these snapshots.
func pageOf(snapshots ...*groups.Snapshot) *Page {
	all := NewGroups()
	all.PublicErrors = true

	for _, s := range snapshots {
		all.Update(s, time.Now())
	}

	return &Page{Groups: all, Pulse: NewPulse(nil), Hubs: new(Hubs), Read: all.ParseName}
}

func mustQuery(t *testing.T, text string) query {
	t.Helper()

	values, err := url.ParseQuery(text)
	require.NoError(t, err)

	return queryOf(values)
}

func TestGroupContent_SelectsPartitions(t *testing.T) {
	t.Parallel()

	s := tenantsOf(250)
	s.Failures["00200"] = groups.Failure{OwnerID: "a", Count: 3, Error: "No Database"}
	s.Controls.Paused["00100"] = groups.Control{Reason: "unpaid"}
	s.Ownerships.Put("0001", tenure.Ownership{OwnerID: "Zoë"})
	contentFor := pageOf(s).lookAtGroup(s.Group, time.Now())

	for text, want := range map[string]struct {
		first         string
		matches, page int
	}{
		"":                      {"00200 00100 00000", 251, 1},
		"sort=nonsense&page=x":  {"00200 00100 00000", 251, 1},
		"sort=-lag":             {"00006 00013 00020", 251, 1},
		"sort=partition&page=2": {"00099 00100 00101", 251, 2},
		"page=99":               {"00198 00199 00201", 251, 3},
		"filter=+no+database+":  {"00200", 1, 1},
		"filter=PAUSED":         {"00100", 1, 1},
		"filter=zoË":            {"0001", 1, 1},
		"filter=0001":           {"0001 00001 00010", 12, 1},
		"sort=state":            {"00200 00100 00000", 251, 1},
		"sort=-state":           {"00100 00200 00000", 251, 1},
		"filter=nothing&page=2": {"", 0, 1},
	} {
		got := contentFor(mustQuery(t, text)).Group.Partitions
		first := lists.Map(got.Rows[:min(len(got.Rows), 3)], func(r partitionRow) string { return r.Partition })

		require.Equal(t, want.first, strings.Join(first, " "), text)
		require.Equal(t, want.matches, got.Matches, text)
		require.Equal(t, want.page, got.Page, text)
	}
}

func TestGroupContent_StaysSmallInWorstCase(t *testing.T) {
	t.Parallel()

	// Each UUID moves to another of 300 pods, again and again, and each fails with a long error of its own.
	snapshotAt := func(round int) *groups.Snapshot {
		s := groups.NewSnapshot(tenure.NewGroup("tenants", "sync"), int64(round+1))
		for i := range 600 {
			id := fmt.Sprintf("%08x-1111-4222-8333-444455556666", i)
			pod := fmt.Sprintf("tenants-sync-7d9f8b6c54-%05d", (i+round)%300)

			s.Members[pod] = groups.MemberRecord{
				OwnerID: pod, StartedAt: time.Now(), Host: "ip-10-0-0-7.eu-central-1.compute.internal",
				ProgramVersion: "2026.12.23-3f9ab21c", TenureVersion: "v0.3.0",
			}
			s.Controls.Partitions = append(s.Controls.Partitions, id)
			s.Ownerships.Put(id, tenure.Ownership{OwnerID: pod, Since: time.Now(), Reason: strings.Repeat(id, 3)})
			s.Checkpoints.Put(id, tenure.Checkpoint{Position: tenure.At(7), LastModifiedTime: time.Now()})
			s.Failures[id] = groups.Failure{OwnerID: pod, Count: 3, Error: strings.Repeat(id, 25)}
		}

		return s
	}

	page := pageOf(lists.Map([]int{0, 1, 2, 3, 4, 5, 6, 7}, snapshotAt)...)
	shown := page.lookAtGroup(tenure.NewGroup("tenants", "sync"), time.Now())(
		mustQuery(t, "partition=00000007-1111-4222-8333-444455556666"))

	var text strings.Builder
	require.NoError(t, screen.WriteJSON(&text, shown, false))
	require.Less(t, text.Len(), 200_000)

	require.NotNil(t, shown.Group.Partition)
	require.Regexp(t, `^there are \d+ findings in all$`, shown.Group.Findings[maxFindings].What)
}

func TestElsewhere_ReadsNamesAsCommandDoes(t *testing.T) {
	t.Parallel()

	group := func(name string) *groups.Snapshot {
		parsed, err := tenure.ParseGroup(name)
		require.NoError(t, err)

		s := groups.NewSnapshot(parsed, 1)
		s.Controls.Partitions = []string{"7"}

		return s
	}

	page := pageOf(group("local/shop/billing"), group("eu/orders/audit"), group("us/orders/audit"), group("eu/a/b"))

	for text, want := range map[string]content{
		"group=shop/billing/7":             {Moved: &place{Group: "local/shop/billing", Partition: "7"}},
		"group=shop/billing/x&partition=y": {Moved: &place{Group: "local/shop/billing", Partition: "x/y"}},
		"group=shop/billing/Acme":          {Moved: &place{Group: "local/shop/billing", Partition: "Acme"}},
		"group=a/b":                        {Moved: &place{Group: "eu/a/b"}},
		"group=local/shop/biling":          {Missing: &missing{"local/shop/biling", []string{"local/shop/billing"}}},
		"group=orders/audit": {
			Missing: &missing{"local/orders/audit", []string{"eu/orders/audit", "us/orders/audit"}},
		},
	} {
		q := mustQuery(t, text)
		named, err := page.Read(q.name)
		require.NoError(t, err)
		require.Equal(t, want, page.elsewhere(q, named), text)
	}
}

// live returns what the page of a group would show.
func (g *Groups) live(group tenure.Group, lags map[string]*int64, at time.Time) (live inspect.Live) {
	g.withHistory(group, func(h *inspect.History) { live = h.Live(lags, at) })
	return live
}

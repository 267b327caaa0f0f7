package top

import (
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"charm.land/lipgloss/v2"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/groups"
)

// sampleFrame is a group of 30 partitions and three members, of which one is being drained.
func sampleFrame() *frame {
	at := time.Date(2026, 3, 1, 12, 34, 56, 0, time.UTC)
	ago := func(d time.Duration) time.Time { return at.Add(-d) }
	f := &frame{
		name: "tenure top",
		at:   at,
		Live: inspect.Live{View: &inspect.View{Snapshot: new(groups.Snapshot), Rate: 1234.5, Summary: inspect.Group{
			Group: "local/orders/billing", Partitions: 30, Owned: 28, Unowned: 1, Members: 3, Paused: 1, Revision: 98765,
			Planner: "pod-2", PlannerSince: ago(2 * time.Hour),
		}}},
	}
	owners := []string{"pod-1", "pod-2", "pod-10"}
	for _, owner := range owners {
		f.Members = append(f.Members, inspect.MemberView{
			OwnerID: owner, Rate: 411.5, State: inspect.Joined, Weight: 1, StartedAt: ago(3 * time.Hour),
			Host: "node-7", ProcessID: 12, TenureVersion: "v0.3.0", ProgramVersion: "1.4.2",
		})
	}
	f.Members[2].Controls = []inspect.Control{{Kind: "drain", Control: groups.Control{Reason: "bad disk"}}}
	for i := range 30 {
		sequence := int64(1000 * i)
		p := inspect.Partition{
			ID: strconv.Itoa(i), OwnerID: owners[i%3], Since: ago(time.Duration(i) * time.Minute), Reason: "released by pod-7",
			Checkpoint: &inspect.Checkpoint{SequenceNumber: &sequence, WrittenAt: ago(time.Duration(i) * time.Second)},
			Rate:       float64(i) * 2.5, PreviousOwner: "pod-7",
		}
		if i == 7 {
			p.OwnerID, p.Since, p.Reason, p.PreviousOwner = "", time.Time{}, "", ""
			p.State, p.Condition = "paused", inspect.Condition{State: inspect.Paused, Reason: "poisoned"}
			p.Controls = []inspect.Control{{Kind: "pause", Control: groups.Control{Reason: "poisoned"}}}
		}
		if i == 8 {
			p.OwnerID, p.Since, p.Reason, p.Checkpoint, p.Rate = "", time.Time{}, "", nil, inspect.UnknownRate
			p.State, p.Condition = "unowned", inspect.Condition{State: inspect.Unowned, Reason: "pod-2 has not claimed it yet"}
		}
		m := &f.Members[i%3]
		m.Partitions = append(m.Partitions, p.ID)
		f.Partitions = append(f.Partitions, p)
	}
	for i := range 6 {
		f.Changes = append(f.Changes, inspect.Change{
			Time: ago(time.Duration(60-i) * time.Second), Partition: strconv.Itoa(i), Text: "pod-7 -> pod-1: left by pod-7",
		})
	}
	return f
}

func TestFrame_Golden(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(f *frame){
		"partitions":      func(*frame) {},
		"by-rate":         func(f *frame) { f.sort[partitions], f.selected = "RATE", 28 },
		"members":         func(f *frame) { f.tab = members },
		"changes":         func(f *frame) { f.tab = changes },
		"by-lag":          func(f *frame) { f.sort[partitions] = "LAG"; f.lag() },
		"filtered":        func(f *frame) { f.filter, f.typing = "unowned", true },
		"of-one-member":   func(f *frame) { f.owner, f.selected = "pod-10", 2 },
		"partition":       func(f *frame) { f.detail = &detail{partition: "7"} },
		"partition-moves": func(f *frame) { f.detail = details(f.at) },
	} {
		f := sampleFrame()
		change(f)
		testkit.RequireGolden(t, name+"-80x24.txt", f.render(80, 24, screen.Ink{})+"\n")
	}
	testkit.RequireGolden(t, "partitions-120x40.txt", sampleFrame().render(120, 40, screen.Ink{})+"\n")
	testkit.RequireGolden(t, "partitions-50x12.txt", sampleFrame().render(50, 12, screen.Ink{})+"\n")
}

// lag sets the lags of all partitions but one.
func (f *frame) lag() {
	for i := range f.Partitions {
		if behind := int64(i * i); i != 9 {
			f.Partitions[i].Lag = &behind
		}
	}
}

func details(at time.Time) *detail {
	return &detail{partition: "3", loaded: true, since: 80000, moves: []inspect.Move{
		{Revision: 90001, OwnerID: "pod-7", At: at.Add(-time.Hour), Reason: "it was unowned"}, {Revision: 98000},
		{Revision: 98001, OwnerID: "pod-1", At: at.Add(-time.Minute), Reason: "left by pod-7"},
	}}
}

// Colors change nothing but the color, and nothing is wider or higher than the screen.
func TestFrame_FitsScreen(t *testing.T) {
	t.Parallel()
	colours := regexp.MustCompile("\x1b\\[[0-9;]*m")
	for v := range tabs {
		for _, open := range []*detail{nil, details(sampleFrame().at)} {
			f := sampleFrame()
			f.tab, f.detail, f.selected = v, open, 20
			const widths = 130
			for width := 0; width < widths; width += widths / testkit.Trials(widths) {
				for _, height := range []int{0, 1, 5, 12, 24, 60} {
					plain := f.render(width, height, screen.Ink{})
					lines := strings.Split(plain, "\n")
					require.LessOrEqual(t, len(lines), max(1, height))
					for _, line := range lines {
						require.LessOrEqual(t, lipgloss.Width(line), width, line)
					}
					coloured := f.render(width, height, screen.Ink{Names: []string{"pod-1", "pod-2", "pod-10"}})
					require.Equal(t, plain, colours.ReplaceAllString(coloured, ""))
				}
			}
		}
	}
}

// A failing partition and its state are on the screen wherever the selection is, even if names are long.
func TestFrame_KeepsFailingPartitionsVisible(t *testing.T) {
	t.Parallel()
	f := sampleFrame()
	f.lag()
	f.Partitions[21].State, f.Partitions[21].Condition = "FAILING", inspect.Condition{State: inspect.Failing}
	f.Partitions[21].OwnerID = "a_name_that_has_no_common_prefix"
	f.Found = f.Of(f.Partitions[21], f.at)
	for _, by := range []string{"", "RATE"} {
		for _, reversed := range []bool{false, true} {
			f.sort[partitions], f.reversed[partitions] = by, reversed
			selected := make(map[string]bool)
			for f.selected = range len(f.Partitions) {
				shown := f.render(80, 24, screen.Ink{})
				require.Regexp(t, `\n[ >]21 .*FAILING`, shown)
				selected[regexp.MustCompile(`\n>\d+`).FindString(shown)] = true
			}
			require.Len(t, selected, len(f.Partitions))
		}
	}
}

func TestFrame_SaysThatNothingHasChanged(t *testing.T) {
	t.Parallel()

	f := sampleFrame()
	f.tab = changes
	f.Changes = nil
	f.began = f.at.Add(-time.Minute)

	require.Contains(t, f.render(80, 24, screen.Ink{}), "\n No changes since 12:33:56.\n")
}

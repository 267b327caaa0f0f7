package top

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"charm.land/lipgloss/v2"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/groups"
)

func sampleTime() time.Time { return time.Date(2026, 3, 1, 12, 34, 56, 0, time.UTC) }

func ago(d time.Duration) time.Time { return sampleTime().Add(-d) }

// sampleSnapshot is a group of 30 partitions and three members, of which one is being drained. Partition 7 is paused,
// and 8 is unowned.
func sampleSnapshot() *groups.Snapshot {
	s := groups.NewSnapshot(tenure.NewGroup("orders", "billing"), 98765)
	s.Planner = groups.PlannerRecord{OwnerID: "pod-2", Since: ago(2 * time.Hour)}
	s.Controls.Drained["pod-10"] = groups.Control{Reason: "bad disk"}
	s.Controls.Paused["7"] = groups.Control{Reason: "poisoned"}
	s.Assignments["pod-2"] = groups.Assignment{Partitions: []string{"8"}}

	owners := []string{"pod-1", "pod-2", "pod-10"}
	for _, owner := range owners {
		s.Members[owner] = groups.MemberRecord{
			OwnerID: owner, StartedAt: ago(3 * time.Hour),
			Host: "node-7", ProcessID: 12, TenureVersion: "v0.3.0", ProgramVersion: "1.4.2",
		}
	}

	for i := range 30 {
		id := strconv.Itoa(i)
		s.Controls.Partitions = append(s.Controls.Partitions, id)

		if i != 8 {
			s.Checkpoints.Put(id, tenure.Checkpoint{
				PartitionID: id, Position: tenure.At(int64(1000 * i)), LastModifiedTime: ago(time.Duration(i) * time.Second),
			})
		}

		if i != 7 && i != 8 {
			s.Ownerships.Put(id, tenure.Ownership{
				OwnerID: owners[i%3], Since: ago(time.Duration(i) * time.Minute),
				Reason: "released by pod-7", PreviousOwner: "pod-7",
			})
		}
	}

	slices.Sort(s.Controls.Partitions)

	return s
}

// sampleRates returns the rates of all partitions that have a checkpoint.
func sampleRates() map[string]float64 {
	rates := make(map[string]float64)
	for i := range 30 {
		rates[strconv.Itoa(i)] = float64(i) * 2.5
	}

	delete(rates, "8")

	return rates
}

func sampleFrame() *frame { return frameOf(sampleSnapshot()) }

func frameOf(s *groups.Snapshot) *frame {
	f := &frame{name: "tenure top", at: sampleTime()}
	f.View = inspect.New(s).Measure(nil, sampleRates())

	for i := range 6 {
		f.Changes = append(f.Changes, inspect.Entry{
			Time: ago(time.Duration(60-i) * time.Second), Text: fmt.Sprintf("partition %d pod-7 -> pod-1: left by pod-7", i),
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
	lags := make(map[string]*int64)
	for i := range 30 {
		lags[strconv.Itoa(i)] = new(int64(i * i))
	}

	delete(lags, "9")
	f.View = f.Measure(lags, sampleRates())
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
			for width := 0; width < widths; width += widths / testkit.Trials(t, widths) {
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
	const owner = "a_name_that_has_no_common_prefix"
	s := sampleSnapshot()
	s.Members[owner] = groups.MemberRecord{OwnerID: owner}
	s.Ownerships.Put("21", tenure.Ownership{OwnerID: owner})
	s.Failures["21"] = groups.Failure{OwnerID: owner, Count: 3}

	f := frameOf(s)
	f.lag()
	failing, _ := f.Partition("21")
	f.Found = f.Of(failing, f.at)
	for _, by := range []string{"", "RATE"} {
		for _, reversed := range []bool{false, true} {
			f.sort[partitions], f.reversed[partitions] = by, reversed
			selected := make(map[string]bool)
			for f.selected = range f.Len() {
				shown := f.render(80, 24, screen.Ink{})
				require.Regexp(t, `\n[ >]21 .*FAILING`, shown)
				selected[regexp.MustCompile(`\n>\d+`).FindString(shown)] = true
			}
			require.Len(t, selected, f.Len())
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

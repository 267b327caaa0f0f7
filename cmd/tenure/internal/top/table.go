package top

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
)

// tab is one of the views.
type tab int

const (
	partitions tab = iota
	members
	changes
	problems
	tabs // the number of tabs
)

func (t tab) String() string { return [...]string{"partitions", "members", "changes", "problems"}[t] }

// table is the content of a tab. The first column holds the name of the partition or member.
type table struct {
	columns []screen.Column
	rows    [][]string
	pinned  int    // the number of leading rows, for failing partitions, that do not scroll
	next    string // the column that the sort key selects next
}

// table returns the content of the current tab: the rows of the corresponding command's table, filtered and sorted. A *
// marks the sort column. Failing partitions come first.
func (f *frame) table(width int) (t table) {
	var all inspect.Table
	switch f.tab {
	case partitions:
		all = f.PartitionTable(lists.Filter(f.Partitions, func(p inspect.Partition) bool {
			return f.owner == "" || p.OwnerID == f.owner
		}), true, f.at)

		all = all.Named(f.Names)
	case members:
		all = inspect.MemberTable(f.Members, f.at)
		all.Drop("WEIGHT", "CAPACITY", "WHY")
		for i, m := range f.Members {
			all.Rows[i][0] = f.Names.Of(m.OwnerID)
		}
	case changes, problems, tabs:
		all.Head = []string{"CHANGE"}
		for _, c := range slices.Backward(f.Changes) {
			all.Add(c.String())
		}
	}

	t.next = all.Head[(max(0, slices.Index(all.Head, f.sort[f.tab]))+1)%len(all.Head)]
	if f.tab == members {
		const forShares = 14
		all.Fit(width-forShares, f.sort[f.tab])
		f.addShares(&all, width-all.Width()-2)
	} else {
		all.Fit(width, f.sort[f.tab])
	}

	by := max(0, slices.Index(all.Head, f.sort[f.tab]))
	for i, head := range all.Head {
		// The first column has names, which may be numbers.
		isNumber := i > 0
		for _, row := range all.Rows {
			_, ok := number(row[i])
			isNumber = isNumber && ok
		}

		if i == by {
			head += "*"
		}

		t.columns = append(t.columns, screen.Column{Head: head, Right: isNumber})
	}

	filter := strings.ToLower(f.filter)
	ids := f.ownerIDs()
	t.rows = lists.Filter(all.Rows, func(row []string) bool {
		for i, cell := range row {
			if !t.columns[i].Right && strings.Contains(strings.ToLower(cmp.Or(ids[cell], cell)+" "+cell), filter) {
				return true
			}
		}

		return false
	})

	// Otherwise they are already sorted.
	if by > 0 {
		slices.SortStableFunc(t.rows, func(a, b []string) int {
			if t.columns[by].Right {
				x, _ := number(a[by])
				y, _ := number(b[by])
				return cmp.Compare(y, x)
			}

			return cmp.Or(-cmp.Compare(min(len(a[by]), 1), min(len(b[by]), 1)), inspect.Natural(a[by], b[by])) // "" is last
		})
	}

	if f.reversed[f.tab] {
		slices.Reverse(t.rows)
	}

	if f.tab == partitions {
		t.pin(f.Partitions)
	}

	return t
}

// pin moves the rows of partitions that fail, have failed or are corrupt to the top.
func (t *table) pin(all []inspect.Partition) {
	fails := make(map[string]bool)
	for _, p := range all {
		if state := p.Condition.State; state == inspect.Failing || state == inspect.Failed || len(p.Corrupt) > 0 {
			fails[p.ID] = true
		}
	}

	isPinned := func(row []string) bool { return fails[row[0]] }
	first := lists.Filter(t.rows, isPinned)
	t.pinned, t.rows = len(first), slices.Concat(first, slices.DeleteFunc(t.rows, isPinned))
}

// ownerIDs returns the IDs of the members, by their names.
func (f *frame) ownerIDs() map[string]string {
	ids := make(map[string]string, len(f.Members))
	for _, m := range f.Members {
		ids[f.Names.Of(m.OwnerID)] = m.OwnerID
	}

	return ids
}

// number returns the value of a cell with a number, a percentage or an age.
func number(cell string) (float64, bool) {
	if cell == "" || cell == "-" {
		return -1, true
	}

	days, rest, found := strings.Cut(cell, "d")
	if !found {
		days = "0"
		rest = cell
	}

	if age, err := time.ParseDuration(rest); err == nil {
		n, err := strconv.Atoi(days)
		return float64(n)*24*60*60 + age.Seconds(), err == nil
	}

	n, err := strconv.ParseFloat(strings.NewReplacer(",", "", "%", "").Replace(cell), 64)
	return n, err == nil
}

// addShares adds a bar for each member's share of the load, or of the partitions if the load is not known.
func (f *frame) addShares(to *inspect.Table, room int) {
	const head = "SHARE"
	if room < len(head) {
		return
	}

	most := 1
	for _, m := range f.Members {
		most = max(most, len(m.Partitions))
	}

	to.Head = append(to.Head, head)
	longest := min(room, 30)
	for i, m := range f.Members {
		length := len(m.Partitions) * longest / most
		if m.Load != nil {
			length = min(longest, int(float64(longest)/3*m.Load.Share))
		}

		to.Rows[i] = append(to.Rows[i], strings.Repeat("━", length))
	}
}

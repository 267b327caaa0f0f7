package top

import (
	"cmp"
	"iter"
	"slices"
	"strings"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/shell"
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
	columns  []screen.Column
	rows     [][]string
	pinned   int    // the number of leading rows, for failing partitions, that do not scroll
	nextSort string // the column that the sort key selects next
}

// tableKey is what a table depends on.
type tableKey struct {
	view  *inspect.View // each refresh has its own
	width int

	tab                 tab
	sort, filter, owner string
	reversed            bool
}

// table returns the content of the current tab, which the caller must not modify. It keeps the latest one: with 100,000
// partitions, each arrow key would otherwise take a second.
func (f *frame) table(width int) table {
	key := tableKey{
		view: f.View, width: width,
		tab: f.tab, sort: f.sort[f.tab], filter: f.filter, owner: f.owner, reversed: f.reversed[f.tab],
	}

	if key != f.lastKey {
		// The collector may free the old rows while we build the new ones.
		f.lastTable = table{}
		f.lastTable = f.buildTable(width)
		f.lastKey = key
	}

	return f.lastTable
}

// buildTable returns the rows of the corresponding command's table, filtered and sorted. A * marks the sort column.
// Failing partitions come first.
func (f *frame) buildTable(width int) table {
	all := f.fullTable()
	sortHead := f.sort[f.tab]

	// Pick the next sort column before Fit drops any, so that the user can reach those that do not fit.
	current := max(0, slices.Index(all.Head, sortHead))
	t := table{nextSort: all.Head[(current+1)%len(all.Head)]}

	if f.tab == members {
		const sharesWidth = 14
		all.Fit(width-sharesWidth, sortHead)
		f.addShares(&all, width-all.Width()-2)
	} else {
		all.Fit(width, sortHead)
	}

	sortColumn := max(0, slices.Index(all.Head, sortHead))
	t.columns = f.columnsOf(all.Head, sortColumn)
	t.rows = f.filterRows(all)

	// The rows are already sorted by the first column.
	if sortColumn > 0 {
		t.sortBy(sortColumn, f.valuesOf(sortHead))
	}

	if f.reversed[f.tab] {
		slices.Reverse(t.rows)
	}

	if f.tab == partitions {
		t.pin(f.Unusual(), sortColumn == 0 && !f.reversed[f.tab])
	}

	return t
}

// fullTable returns the table of the current tab before it is fitted to the terminal, filtered by text and sorted.
func (f *frame) fullTable() inspect.Table {
	var all inspect.Table
	switch f.tab {
	case partitions:
		shown := f.Partitions()
		if f.owner != "" {
			shown = f.OfMember(f.owner)
		}

		all = f.PartitionTable(shown, f.Names, true, f.at)
		omitCommands(&all)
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

	return all
}

// omitCommands ends each reason before its command. The window's edge could cut off the flags that select the group's
// environment. The partition's details have the whole command.
func omitCommands(all *inspect.Table) {
	column := slices.Index(all.Head, "WHY")
	if column < 0 {
		return
	}

	for _, row := range all.Rows {
		if before, command, _ := shell.Cut(row[column]); command != nil {
			row[column] = before + " …"
		}
	}
}

// isNumeric reports whether a column of the current tab has numbers.
func (f *frame) isNumeric(head string) bool {
	if f.tab == members {
		return inspect.MemberValues(f.at)[head] != nil
	}

	return inspect.PartitionValues(f.at)[head] != nil
}

// valuesOf returns the numbers in a column of the current tab, by the names of their rows. It returns nil for text.
func (f *frame) valuesOf(head string) map[string]float64 {
	if !f.isNumeric(head) {
		return nil
	}

	values := make(map[string]float64)

	if f.tab == members {
		valueOf := inspect.MemberValues(f.at)[head]
		for _, m := range f.Members {
			values[f.Names.Of(m.OwnerID)] = valueOf(m)
		}

		return values
	}

	valueOf := inspect.PartitionValues(f.at)[head]
	for i := range f.Len() {
		p := f.At(i)
		values[p.ID] = valueOf(p)
	}

	return values
}

// columnsOf returns a table's columns. Those with numbers are aligned to the right.
func (f *frame) columnsOf(heads []string, sortColumn int) []screen.Column {
	columns := make([]screen.Column, len(heads))
	for i, head := range heads {
		isNumber := f.isNumeric(head)
		if i == sortColumn {
			head += "*"
		}

		columns[i] = screen.Column{Head: head, Right: isNumber}
	}

	return columns
}

// filterRows returns the rows that the filter selects by their text columns.
func (f *frame) filterRows(all inspect.Table) [][]string {
	if f.filter == "" {
		return all.Rows
	}

	var folder inspect.Folder
	filter := inspect.ParseFilter(f.filter)
	isNumeric := lists.Map(all.Head, f.isNumeric)

	// All rows of a member share its texts.
	owners := make(map[string]inspect.Searchable)
	for name, id := range f.ownerIDs() {
		owners[name] = inspect.Searchable{Owner: folder.Fold(name), Alias: folder.Fold(id), Member: id}
	}

	return lists.Filter(all.Rows, func(cells []string) bool {
		var row inspect.Searchable
		for i, cell := range cells {
			switch head := all.Head[i]; {
			case head == "OWNER", head == "MEMBER":
				owner := owners[cell]
				row.Owner = owner.Owner
				row.Alias = owner.Alias
				row.Member = owner.Member
			case i == 0:
				row.Name = folder.Fold(cell)
			case head == "STATE":
				row.State = folder.Fold(cell)
			case !isNumeric[i] && cell != "":
				row.Details += " " + folder.Fold(cell)
			}
		}

		// A reserved partition has no owner.
		if f.tab == partitions && row.Member == "" {
			row.Member = f.MemberOf(cells[0])
		}

		return filter.Matches(&row)
	})
}

// sortBy sorts the rows by a column: numbers in descending order, and text in natural order with empty cells last.
// For values, see [frame.valuesOf].
func (t *table) sortBy(column int, values map[string]float64) {
	slices.SortStableFunc(t.rows, func(a, b []string) int {
		switch {
		case values != nil:
			return cmp.Compare(values[b[0]], values[a[0]])
		case a[column] == "" && b[column] != "":
			return 1
		case a[column] != "" && b[column] == "":
			return -1
		default:
			return inspect.Natural(a[column], b[column])
		}
	})
}

// pin moves the rows of partitions that are failing, failed, stuck or corrupt to the top. Unless the user has chosen an
// order, the paused ones follow.
func (t *table) pin(unusual iter.Seq[inspect.Partition], hasDefaultOrder bool) {
	fails := make(map[string]bool)
	paused := make(map[string]bool)

	for p := range unusual {
		if p.IsBroken() {
			fails[p.ID] = true
		} else if hasDefaultOrder && p.IsPaused() {
			paused[p.ID] = true
		}
	}

	pinned := lists.Filter(t.rows, func(row []string) bool { return fails[row[0]] })
	next := lists.Filter(t.rows, func(row []string) bool { return paused[row[0]] })
	others := slices.DeleteFunc(t.rows, func(row []string) bool { return fails[row[0]] || paused[row[0]] })

	t.pinned = len(pinned)
	t.rows = slices.Concat(pinned, next, others)
}

// ownerIDs returns the IDs of the members, by their names.
func (f *frame) ownerIDs() map[string]string {
	ids := make(map[string]string, len(f.Members))
	for _, m := range f.Members {
		ids[f.Names.Of(m.OwnerID)] = m.OwnerID
	}

	return ids
}

// addShares adds a bar for each member's share of the load, or of the partitions if the load is not known.
func (f *frame) addShares(to *inspect.Table, room int) {
	const head = "SHARE"
	if room < len(head) {
		return
	}

	maxOwned := 1
	for _, m := range f.Members {
		maxOwned = max(maxOwned, len(m.Partitions))
	}

	to.Head = append(to.Head, head)

	maxLength := min(room, 30)
	for i, m := range f.Members {
		length := len(m.Partitions) * maxLength / maxOwned
		if m.Load != nil {
			length = min(maxLength, int(float64(maxLength)/3*m.Load.Share))
		}

		to.Rows[i] = append(to.Rows[i], strings.Repeat("━", length))
	}
}

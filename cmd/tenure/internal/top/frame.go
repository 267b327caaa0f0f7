package top

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
)

// minHeightForExtras is the terminal height below which the worst problem and the latest changes are omitted, to leave
// room for the table.
const minHeightForExtras = 18

// frame is what the screen shows: a group at one moment, and what the user has selected.
type frame struct {
	inspect.Live

	name   string    // of the command
	at     time.Time // of the group's state
	began  time.Time // when the command began to record changes
	etcd   inspect.Etcd
	lagErr error

	connection []string // see [Config]

	// The remaining fields change in response to key presses.
	tab      tab
	sort     [tabs]string // the column, "" for the first one
	reversed [tabs]bool
	filter   string
	owner    string // if set, only this owner's partitions are shown
	typing   bool   // keys go to the filter
	selected int    // the selected row
	detail   *detail
	scroll   int // the first line of a text

	lastKey   tableKey
	lastTable table
}

// detail is a partition that the user has opened.
type detail struct {
	partition string
	moves     []inspect.Move
	since     int64 // the oldest revision that etcd has not compacted
	loaded    bool
	err       error
}

// render draws the frame. The layout is designed for 80 by 24 characters.
func (f *frame) render(width, height int, ink screen.Ink) string {
	head := []string{f.title(width, ink)}
	if f.etcd.Unavailable == nil {
		head = append(head, f.summaryLine(ink))
	}

	problem := f.worstProblem(width, height, ink)
	head = append(head, f.hint(width, ink))
	head = append(head, problem...)
	head = append(head, "")

	text := f.text(width, height-len(problem))
	foot := f.foot(height-len(problem), text != nil, ink)

	body := make([]string, max(0, height-len(head)-len(foot)))
	if text != nil {
		f.scroll = max(0, min(f.scroll, len(text)-len(body)))

		end := min(len(text), f.scroll+len(body))
		if end < len(text) && len(body) > 0 {
			end--
			body[len(body)-1] = ink.Faint(fmt.Sprintf(" %d more lines (arrows)", len(text)-end))
		}

		copy(body, wholeCommands(text, f.scroll, end))
	} else {
		copy(body, f.grid(width, len(body), ink))
	}

	lines := slices.Concat(head, body, foot)
	lines = wholeCommands(lines, 0, min(len(lines), max(0, height)))
	lines = lists.Map(lines, func(line string) string { return screen.Cut(line, width) })

	return strings.Join(lines, "\n")
}

// wholeCommands returns lines[from:to], with blank lines in place of a command that an edge divides. Pasted, its first
// lines would lack the flags that select an etcd. Its last lines may begin with a partition ID, which the shell would
// run.
func wholeCommands(lines []string, from, to int) []string {
	isContinued := func(i int) bool { return i >= 0 && strings.HasSuffix(lines[i], ` \`) }
	visible := slices.Clone(lines[from:to])

	for i := from; i < to && isContinued(i-1); i++ {
		visible[i-from] = ""
	}

	for i := to - 1; i >= from && isContinued(i); i-- {
		visible[i-from] = ""
	}

	return visible
}

func (f *frame) title(width int, ink screen.Ink) string {
	left := ink.Strong(" "+f.name+" ") + " " + f.Summary.Name
	return screen.Justify(left, ink.Faint(f.at.Format("15:04:05")), width-1)
}

func (f *frame) summaryLine(ink screen.Ink) string {
	if f.Summary.Job {
		return " " + f.Summary.Progress() + "   " + screen.Count(f.Summary.Members, "member", "members")
	}

	return fmt.Sprintf(" %s, %s owned   %s   %s events/s   %s",
		screen.Count(f.Summary.Partitions, "partition", "partitions"), screen.Number(f.Summary.Owned),
		screen.Count(f.Summary.Members, "member", "members"), inspect.PerSecond(f.Rate),
		ink.Faint(fmt.Sprintf("revision %d", f.Summary.Revision)))
}

// hint returns the third line: the filter if there is one, otherwise errors and the group's notes.
func (f *frame) hint(width int, ink screen.Ink) string {
	var only []string
	if f.owner != "" {
		only = append(only, "owned by "+f.Names.Of(f.owner))
	}

	if f.filter != "" {
		only = append(only, "with "+f.filter)
	}

	switch {
	case f.typing:
		return " filter: " + f.filter + "▏"
	case len(only) > 0:
		process := ""
		if i := slices.IndexFunc(f.Members, func(m inspect.MemberView) bool { return m.OwnerID == f.owner }); i >= 0 {
			process = f.Members[i].Process()
		}

		return " only " + strings.Join(only, ", ") + ink.Faint("  (esc: all)  "+process)
	case f.lagErr != nil:
		first, _, _ := strings.Cut(f.lagErr.Error(), "\n")
		return " " + ink.Strong("lag unknown: "+first)
	}

	hint := " " + ink.Strong(f.Summary.Notes())

	// The notes report a missing planner.
	if f.Summary.Planner != "" {
		hint = screen.Justify(hint, ink.Faint(f.Summary.PlannerText(f.Names, f.at)), width-1)
	}

	return hint
}

// worstProblem returns the most severe finding and its first step. The problems tab has the rest.
func (f *frame) worstProblem(width, height int, ink screen.Ink) []string {
	found := lists.Filter(f.Found, inspect.Finding.NeedsAttention)
	isHidden := f.tab == problems || height < minHeightForExtras
	if isHidden || len(found) == 0 {
		return nil
	}

	// A long error is cut, but never a command.
	const maxLines = 3

	worst := found[0]
	render := func(steps int) []string {
		shown := worst
		shown.Do = worst.Do[:min(steps, len(worst.Do))]

		page := f.page(width, height/3)
		page.Findings([]inspect.Finding{shown})

		return linesOf(page)
	}

	what := len(render(0))
	all := render(1)

	// The error itself may have a command, from its owner.
	start := slices.DeleteFunc(wholeCommands(all, 0, min(what, maxLines)), func(line string) bool { return line == "" })
	lines := slices.Concat(start, all[what:])

	if what > maxLines || len(worst.Do) > 1 || len(found) > 1 {
		count := screen.Count(len(found), "problem", "problems")
		lines = append(lines, ink.Faint(fmt.Sprintf("          %s (press 4)", count)))
	}

	return lines
}

// text returns the lines of the current view, or nil if the view is a table.
func (f *frame) text(width, height int) []string {
	// The head has four lines, and the keys and the count of further lines have one each.
	page := f.page(width, height-6)

	if f.detail != nil {
		return f.details(page)
	}

	if f.tab == changes && len(f.Changes) == 0 {
		return []string{" No changes since " + f.began.Format(time.TimeOnly) + "."}
	}

	if f.tab != problems {
		return nil
	}

	page.Findings(f.Found)
	if len(f.Found) == 0 {
		page.Linef("There are none.")
	}

	return linesOf(page)
}

// page returns a page that only names a command with more than commandLines lines.
func (f *frame) page(width, commandLines int) *inspect.Page {
	return &inspect.Page{
		Width: max(1, width-1), MaxCommandLines: max(1, commandLines), Names: f.Names, Connection: f.connection,
	}
}

func linesOf(page *inspect.Page) []string {
	lines := strings.Split(strings.TrimRight(page.String(), "\n"), "\n")
	return lists.Map(lines, func(line string) string { return " " + line })
}

// grid draws the rows around the selected one that fit in room, and a count of the hidden rows. Pinned rows do not
// scroll, unless they need more than half of the room.
func (f *frame) grid(width, room int, ink screen.Ink) []string {
	t := f.table(width)
	selected := min(f.selected, len(t.rows)-1)

	room-- // for the header
	if len(t.rows) > room {
		room-- // for the count of hidden rows
	}

	pinned := max(0, min(t.pinned, room/2))
	from, to := screen.Window(len(t.rows)-pinned, selected-pinned, room-pinned)
	rows := slices.Concat(t.rows[:pinned], t.rows[pinned+from:pinned+to])

	// Only the cells that name a member get a color.
	for i, row := range rows {
		rows[i] = lists.Map(row, func(cell string) string { return ink.Name(cell, cell) })
	}

	lines := screen.Grid(t.columns, rows, width, ink)
	if len(rows) > 0 {
		line := 1 + selected - from
		lines[line] = ink.Selected(">" + strings.TrimPrefix(lines[line], " "))
	}

	if hidden := len(t.rows) - len(rows); hidden > 0 {
		lines = append(lines, ink.Faint(fmt.Sprintf(" %d more", hidden)))
	}

	return lines
}

// foot returns the latest changes, if there is room for them, and the keys.
func (f *frame) foot(height int, isText bool, ink screen.Ink) []string {
	keys := " q quit  tab " + ((f.tab + 1) % tabs).String() + "  s sort  r reverse  / filter  enter open  esc back"
	if f.typing {
		keys = " enter done  esc all"
	}

	hidesChanges := height < minHeightForExtras || f.tab == changes || isText
	if hidesChanges || len(f.Changes) == 0 {
		return []string{ink.Faint(keys)}
	}

	const maxChanges = 4
	lines := make([]string, min(maxChanges, max(1, height-minHeightForExtras-1)))
	for i := range min(len(lines), len(f.Changes)) {
		lines[i] = " " + f.Changes[len(f.Changes)-1-i].String()
	}

	return slices.Concat([]string{"", ink.Faint(" latest changes")}, lines, []string{ink.Faint(keys)})
}

// details returns the lines of the opened partition, as "tenure partition show" prints them.
func (f *frame) details(page *inspect.Page) []string {
	d := f.detail

	partition, exists := f.Partition(d.partition)
	if exists {
		page.Partition(f.View, partition, f.at)
	}

	switch {
	case !exists:
		page.Linef("The group no longer has partition %s.", d.partition)
	case d.err != nil:
		page.Linef("Its moves cannot be read: %v", d.err)
	case !d.loaded:
		page.Linef("Reading its moves ...")
	default:
		page.Moves(d.moves, d.since, f.at)
	}

	return linesOf(page)
}

package top

import (
	"context"
	"slices"
	"strings"
	"time"

	tea "charm.land/bubbletea/v2"

	"github.com/tenure-go/tenure/cmd/tenure/internal/background"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
)

// listInterval is the time between two reads of the list of groups.
const listInterval = 2 * time.Second

// Choose shows all groups, and returns the one that the user opens, or "" if the user quits. list returns the groups.
func Choose(
	ctx context.Context, terminal screen.Terminal, list func(context.Context) ([]inspect.Group, error),
) (group string, err error) {
	ctx, quit := context.WithCancel(ctx)
	defer quit()

	c := &chooser{ctx: ctx, list: list}
	if err := screen.Show(ctx, terminal, c); err != nil {
		return "", err
	}

	return c.opened, c.err
}

// chooser implements [tea.Model].
type chooser struct {
	ctx           context.Context
	list          func(context.Context) ([]inspect.Group, error)
	width, height int
	groups        []inspect.Group
	selected      int
	opened        string
	err           error
}

// Init implements [tea.Model].
func (c *chooser) Init() tea.Cmd { return c.update(0) }

// update reads the list after a pause, and then periodically.
func (c *chooser) update(pause time.Duration) tea.Cmd {
	return func() tea.Msg {
		background.Pause(c.ctx, pause)
		groups, err := c.list(c.ctx)

		return event(func() tea.Cmd {
			// Only a failure of the first read is fatal. After that, the last list stays on the screen.
			if c.groups == nil && err != nil {
				c.err = err
				return tea.Quit
			}

			if err == nil {
				c.groups = groups
			}

			return c.update(listInterval)
		})
	}
}

// Update implements [tea.Model].
func (c *chooser) Update(message tea.Msg) (tea.Model, tea.Cmd) { //nolint:ireturn // The interface requires it.
	switch msg := message.(type) {
	case event:
		return c, msg()
	case tea.WindowSizeMsg:
		c.width = msg.Width
		c.height = msg.Height
	case tea.KeyPressMsg:
		switch key := msg.String(); key {
		case "q", "ctrl+c":
			return c, tea.Quit
		case "enter":
			if len(c.groups) > 0 {
				c.opened = c.groups[min(c.selected, len(c.groups)-1)].Group
				return c, tea.Quit
			}
		default:
			c.selected = screen.Move(key, c.selected, len(c.groups), c.height/2)
		}
	}

	return c, nil
}

// View implements [tea.Model].
func (c *chooser) View() tea.View {
	var ink screen.Ink
	table := inspect.GroupTable(c.groups)

	// On a narrow terminal, make room for the notes, which matter more than the counts.
	if table.Width() > c.width {
		table.Drop("PARTITIONS", "OWNED")
		for _, row := range table.Rows {
			row[0] = strings.Replace(row[0], ".servicebus.windows.net/", "…/", 1)
		}
	}

	const otherLines = 5 // the title, the header, the keys and two blank lines
	selected := min(c.selected, len(table.Rows)-1)
	from, to := screen.Window(len(table.Rows), selected, c.height-otherLines)

	columns := lists.Map(table.Head, func(head string) screen.Column { return screen.Column{Head: head} })
	rows := screen.Grid(columns, table.Rows[from:to], c.width, ink)
	if from < to {
		rows[1+selected-from] = ink.Selected(">" + strings.TrimPrefix(rows[1+selected-from], " "))
	}

	title := ink.Strong(" tenure top ") + " " + screen.Count(len(c.groups), "group", "groups")
	keys := ink.Faint(" enter open  arrows select  q quit")
	lines := slices.Concat([]string{title, ""}, rows, []string{"", keys})
	lines = lists.Map(lines, func(line string) string { return screen.Cut(line, c.width) })

	return screen.View("tenure top", strings.Join(lines, "\n"))
}

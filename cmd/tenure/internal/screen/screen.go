// Package screen provides the building blocks of live terminal views: colored names, numbers, tables and scrolling
// lists. Without colors, the output is plain text.
package screen

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"unicode"

	tea "charm.land/bubbletea/v2"
	"charm.land/lipgloss/v2"
	"github.com/charmbracelet/x/ansi"
	"github.com/dustin/go-humanize"
	"golang.org/x/term"

	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
)

// Number formats a number with commas between thousands.
func Number(n int) string { return humanize.Comma(int64(n)) }

// Count formats a number with its noun, in the singular or plural.
func Count(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}

	return Number(n) + " " + many
}

// Printable makes text safe to print on one line. It replaces control characters and bidirectional controls, with which
// a name could break the layout, move the cursor or pass for a different name.
func Printable(text string) string {
	if isPlain(text) {
		return text
	}

	return strings.Map(func(r rune) rune {
		switch {
		case r == '\n', r == '\t':
			return ' '
		case isUnsafe(r):
			return unicode.ReplacementChar
		}

		return r
	}, text)
}

// Cut truncates text to width, and marks the cut with an ellipsis. The text may contain colors.
func Cut(text string, width int) string {
	// No text is wider than its length in bytes.
	if len(text) <= width {
		return text
	}

	return ansi.Truncate(text, max(0, width), "…")
}

// Width returns the number of terminal columns that text takes. It may contain colors.
func Width(text string) int {
	if isPlain(text) {
		return len(text)
	}

	return ansi.StringWidth(text)
}

// isPlain reports whether text has only printable ASCII. A table can have a million cells, and nearly all are plain.
func isPlain(text string) bool {
	for i := range len(text) {
		if text[i] < ' ' || text[i] > '~' {
			return false
		}
	}

	return true
}

// Justify returns a line with one text at each end.
func Justify(left, right string, width int) string {
	gap := max(1, width-ansi.StringWidth(left)-ansi.StringWidth(right))
	return left + strings.Repeat(" ", gap) + right
}

// Ink styles text. The zero value returns it unchanged.
type Ink struct {
	Names []string // each name has the color of its index
}

// colors returns colors of the Okabe-Ito palette, which color-blind people can distinguish.
func colors() []string { return []string{"#56B4E9", "#E69F00", "#009E73", "#CC79A7"} }

// Name returns a text in the color of a name. If Names does not contain the name, the text stays unchanged.
func (i Ink) Name(name, text string) string {
	n := slices.Index(i.Names, name)
	if n < 0 || text == "" {
		return text
	}

	palette := colors()
	foreground := lipgloss.Color(palette[n%len(palette)])

	return lipgloss.NewStyle().Foreground(foreground).Render(text)
}

// Strong returns a text in bold.
func (i Ink) Strong(text string) string { return i.draw(text, lipgloss.NewStyle().Bold(true)) }

// Faint returns a text in a fainter color.
func (i Ink) Faint(text string) string { return i.draw(text, lipgloss.NewStyle().Faint(true)) }

// Selected returns the selected line of a list with inverted colors. Callers must also mark it in another way, because
// there may be no colors.
func (i Ink) Selected(text string) string {
	// The end of a color would end the inversion.
	return i.draw(ansi.Strip(text), lipgloss.NewStyle().Reverse(true))
}

func (i Ink) draw(text string, style lipgloss.Style) string {
	if i.Names == nil || text == "" {
		return text
	}

	return style.Render(text)
}

// Column is a column of a [Grid].
type Column struct {
	Head  string
	Right bool // align to the right, for numbers
}

// Grid returns the lines of a table: a header and the rows. Columns are as wide as their widest cell. There is one
// space before the first column and two between columns. Lines are cut off at width. Cells may have colors.
// Rows may have more cells than there are columns.
func Grid(columns []Column, rows [][]string, width int, ink Ink) []string {
	widths := make([]int, len(columns))
	for i, c := range columns {
		widths[i] = Width(c.Head)
		for _, row := range rows {
			widths[i] = max(widths[i], Width(row[i]))
		}
	}

	var text bytes.Buffer
	line := func(cells []string) string {
		text.Reset()
		for i, c := range columns {
			text.WriteString(strings.Repeat(" ", min(i+1, 2)))

			pad := strings.Repeat(" ", widths[i]-Width(cells[i]))
			if c.Right {
				text.WriteString(pad)
				text.WriteString(cells[i])
			} else {
				text.WriteString(cells[i])
				text.WriteString(pad)
			}
		}

		return Cut(string(bytes.TrimRight(text.Bytes(), " ")), width)
	}

	heads := lists.Map(columns, func(c Column) string { return c.Head })
	return append([]string{ink.Faint(line(heads))}, lists.Map(rows, line)...)
}

// Window returns the range of a list's rows to show when only room of them fit. The range includes the selected row.
func Window(rows, selected, room int) (from, to int) {
	room = max(0, room)
	from = min(max(0, selected-room/2), max(0, rows-room))
	return from, min(rows, from+room)
}

// Move returns the selected row of a list after a key press. Keys that do not move the selection leave it unchanged.
func Move(key string, from, rows, page int) int {
	to := min(from, rows-1)
	switch key {
	case "up", "k":
		to--
	case "down", "j":
		to++
	case "pgup":
		to -= page
	case "pgdown":
		to += page
	case "home", "g":
		to = 0
	case "end", "G":
		to = rows
	}

	return max(0, min(to, rows-1))
}

// Terminal is a file that refers to a terminal.
type Terminal interface {
	io.ReadWriteCloser
	Fd() uintptr
}

// Show runs a model on a terminal until the model quits or ctx is canceled. It does not handle signals. If standard
// input is not a terminal, the model receives no key presses.
func Show(ctx context.Context, terminal Terminal, model tea.Model) error {
	options := []tea.ProgramOption{tea.WithOutput(terminal), tea.WithoutSignalHandler()}
	if !term.IsTerminal(int(os.Stdin.Fd())) {
		options = append(options, tea.WithInput(nil))
	}

	program := tea.NewProgram(model, options...)
	defer context.AfterFunc(ctx, program.Quit)()

	if _, err := program.Run(); err != nil {
		return fmt.Errorf("draw on the terminal: %w", err)
	}

	return nil
}

// View returns a view that fills the terminal with a text.
func View(title, text string) tea.View {
	v := tea.NewView(string(escape([]byte(text))))
	v.AltScreen = true
	v.WindowTitle = Printable(title)

	return v
}

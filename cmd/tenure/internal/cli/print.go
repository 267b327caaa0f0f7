package cli

import (
	"fmt"
	"io"

	"golang.org/x/term"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
)

// The values of --output.
const (
	OutputTable = "table"
	OutputWide  = "wide"
	OutputJSON  = "json"
)

// Print writes text to standard output, and escapes the characters that could control a terminal.
func (a *App) Print(text string) error {
	if _, err := io.WriteString(screen.Escaping(a.Stdout), text); err != nil {
		return fmt.Errorf("write to standard output: %w", err)
	}

	return nil
}

// Sayf prints a line to standard output.
func (a *App) Sayf(format string, values ...any) error {
	return a.Print(screen.Printable(fmt.Sprintf(format, values...)) + "\n")
}

// Notef prints a line to standard error.
func (a *App) Notef(format string, values ...any) {
	_, _ = fmt.Fprintln(a.Stderr, screen.Printable(fmt.Sprintf(format, values...)))
}

// Advise prints advice to standard error.
func (a *App) Advise(step advice.Advice) {
	page := a.NewPage(WidthOf(a.Stderr))
	page.Advise(0, step)
	_, _ = a.Stderr.Write(page.Bytes())
}

// IsTerminal reports whether w is a terminal.
func IsTerminal(w io.Writer) bool {
	file, ok := w.(interface{ Fd() uintptr })
	return ok && term.IsTerminal(int(file.Fd()))
}

// WidthOf returns the width of a terminal, or 0 for anything else.
func WidthOf(w io.Writer) int {
	if file, ok := w.(interface{ Fd() uintptr }); ok {
		if width, _, err := term.GetSize(int(file.Fd())); err == nil {
			return width
		}
	}

	return 0
}

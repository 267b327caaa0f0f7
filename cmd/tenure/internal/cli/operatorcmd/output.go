package main

import (
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/groups"
)

// The values of --output.
const (
	outputTable = "table"
	outputWide  = "wide"
	outputJSON  = "json"
)

// outputFlags are the flags of commands that show records.
type outputFlags struct {
	output string
	watch  bool
	wide   bool // The command supports -o wide, which adds reasons.

	// changes returns what --watch prints. If it is nil, the command has no --watch flag.
	changes func(before, after *groups.Snapshot, names inspect.Names, now time.Time) []inspect.Change
}

func (f *outputFlags) define(command *cobra.Command) {
	command.Flags().StringVarP(&f.output, "output", "o", outputTable, f.formats())
	if f.changes != nil {
		command.Flags().BoolVarP(&f.watch, "watch", "w", false, "print a line for each change until you press Ctrl-C")
	}

	command.PreRunE = f.check
}

func (f *outputFlags) formats() string {
	if f.wide {
		return "table, wide or json"
	}

	return "table or json"
}

func (f *outputFlags) check(*cobra.Command, []string) error {
	isValid := f.output == outputTable || f.output == outputJSON || (f.wide && f.output == outputWide)
	if isValid {
		return nil
	}

	return problem.Misuse(fmt.Sprintf("--output is %q", f.output), "Use "+f.formats()+".")
}

// view is a command that shows a group.
type view struct {
	*groupScope
	*outputFlags

	snapshot *groups.Snapshot
	now      time.Time
}

// viewCommand returns a command that shows a group.
func (a *app) viewCommand(
	f *outputFlags, command *cobra.Command, work func(v *view, args []string) error,
) *cobra.Command {
	f.define(command)
	command.RunE = func(command *cobra.Command, args []string) error {
		return a.withGroup(command.Context(), args[0], func(s *groupScope) error {
			if f.watch {
				return s.showChanges(f)
			}

			defer s.reportEtcd(s.ctx, s.store, s.mirror.Snapshot())

			return work(&view{groupScope: s, outputFlags: f, snapshot: s.mirror.Snapshot(), now: time.Now()}, args)
		})
	}

	return command
}

// print prints value as JSON, or the page rendered by write.
func (v *view) print(value any, write func(*inspect.Page)) error {
	return v.show(v.outputFlags, value, func(page *inspect.Page) {
		page.Names = page.NamesOf(v.snapshot)
		write(page)
	})
}

// show prints value as JSON, or the page rendered by write.
func (a *app) show(f *outputFlags, value any, write func(*inspect.Page)) error {
	page := a.newPage(widthOf(a.stdout))
	if f.output == outputJSON {
		// --watch prints one object per line.
		if err := screen.WriteJSON(page, value, !f.watch); err != nil {
			return err
		}
	} else {
		write(page)
	}

	return a.print(page.String())
}

func (a *app) print(text string) error {
	if _, err := io.WriteString(screen.Escaping(a.stdout), text); err != nil {
		return fmt.Errorf("write to standard output: %w", err)
	}

	return nil
}

// notef prints a line to standard error.
func (a *app) notef(format string, values ...any) {
	_, _ = fmt.Fprintln(a.stderr, screen.Printable(fmt.Sprintf(format, values...)))
}

// advise prints advice to standard error.
func (a *app) advise(step advice.Advice) {
	page := a.newPage(widthOf(a.stderr))
	page.Advise(0, step)
	_, _ = a.stderr.Write(page.Bytes())
}

// showChanges prints the changes of a group until the command is stopped.
func (s *groupScope) showChanges(f *outputFlags) error {
	before := s.mirror.Snapshot()
	for {
		select {
		case <-s.ctx.Done():
			return nil
		case <-before.Changed():
		}

		if err := s.mirror.Err(); err != nil {
			return fmt.Errorf("follow the group: %w", err)
		}

		after := s.mirror.Snapshot()

		// JSON has the owner IDs.
		var names inspect.Names
		if f.output != outputJSON {
			names = s.newPage(widthOf(s.stdout)).NamesOf(before, after)
		}

		for _, change := range f.changes(before, after, names, time.Now()) {
			if err := s.show(f, change, func(page *inspect.Page) { page.Linef("%v", change) }); err != nil {
				return err
			}
		}

		before = after
	}
}

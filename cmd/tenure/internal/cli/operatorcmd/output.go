package operatorcmd

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/background"
	"github.com/tenure-go/tenure/internal/groups"
)

// outputFlags are the flags of commands that show records.
type outputFlags struct {
	output string
	watch  bool
	wide   bool // The command supports -o wide, which adds reasons.

	// changes returns what --watch prints. If it is nil, the command has no --watch flag.
	changes func(before, after *groups.Snapshot, names inspect.Names, now time.Time) []inspect.Change

	// needs returns the records to read, given the arguments after GROUP. If it is nil, the command reads all.
	needs func(args []string) needs
}

func (f *outputFlags) define(command *cobra.Command) {
	command.Flags().StringVarP(&f.output, "output", "o", cli.OutputTable, f.formats())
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
	isValid := f.output == cli.OutputTable || f.output == cli.OutputJSON || (f.wide && f.output == cli.OutputWide)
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
func viewCommand(
	a *cli.App, f *outputFlags, command *cobra.Command, work func(v *view, args []string) error,
) *cobra.Command {
	f.define(command)
	command.RunE = func(command *cobra.Command, args []string) error {
		needed := wholeGroup()
		if f.needs != nil {
			needed = f.needs(args[1:])
		}

		return withGroup(command.Context(), a, args[0], needed, func(s *groupScope) error {
			if f.watch {
				return s.showChanges(f)
			}

			snapshot := s.mirror.Snapshot()
			defer s.reportEtcd(snapshot)

			return work(&view{groupScope: s, outputFlags: f, snapshot: snapshot, now: time.Now()}, args)
		})
	}

	return command
}

// print prints value as JSON, or the page rendered by write.
func (v *view) print(value any, write func(*inspect.Page)) error {
	return show(v.App, v.outputFlags, value, func(page *inspect.Page) {
		page.Names = page.NamesOf(v.snapshot)
		write(page)
	})
}

// show prints value as JSON, or the page rendered by write.
func show(a *cli.App, f *outputFlags, value any, write func(*inspect.Page)) error {
	out := screen.Escaping(a.Stdout)

	var err error
	if f.output == cli.OutputJSON {
		// --watch prints one object per line.
		err = screen.WriteJSON(out, value, !f.watch)
	} else {
		page := a.NewPage(cli.WidthOf(a.Stdout))
		write(page)
		_, err = page.WriteTo(out)
	}

	if err != nil {
		return fmt.Errorf("write to standard output: %w", err)
	}

	return nil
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

		began := time.Now()
		after := s.mirror.Snapshot()
		if after.LaterFormat != nil {
			return after.LaterFormat
		}

		// JSON has the owner IDs. Names take a look at every partition, and most snapshots differ only in checkpoints.
		changes := f.changes(before, after, inspect.Names{}, began)
		if len(changes) > 0 && f.output != cli.OutputJSON {
			changes = f.changes(before, after, s.NewPage(cli.WidthOf(s.Stdout)).NamesOf(before, after), began)
		}

		// The time that a slow reader of the output takes must not count.
		rest := restAfter(after, time.Since(began))

		for _, change := range changes {
			if err := show(s.App, f, change, func(page *inspect.Page) { page.Linef("%v", change) }); err != nil {
				return err
			}
		}

		before = after
		background.Pause(s.ctx, rest)
	}
}

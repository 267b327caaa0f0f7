package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
)

// Parent returns a command that only has subcommands.
func Parent(use, short, long string, of ...*cobra.Command) *cobra.Command {
	parent := &cobra.Command{
		Use: use, Short: short, Long: long, Args: RejectUnknownCommand,
		RunE: func(command *cobra.Command, _ []string) error { return command.Help() },
	}

	parent.AddCommand(of...)
	return parent
}

// RejectUnknownCommand validates the arguments of a command that only has subcommands, where any argument is a
// mistyped subcommand.
func RejectUnknownCommand(command *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}

	do := SeeHelp(command)
	if !command.HasParent() && asksForOverview(args[0]) {
		do = inspect.ListGroups()
	} else if meant := suggestions(command, args[0]); len(meant) > 0 {
		do = advice.Text("Did you mean " + strings.Join(meant, " or ") + "?")
	}

	_, name, _ := strings.Cut(command.CommandPath()+" "+args[0], " ")
	return problem.MisuseWith(fmt.Sprintf("there is no command %q", name), do)
}

// asksForOverview reports whether other tools use a word for what "tenure group list" does. SuggestFor cannot express
// that, because it only applies among the subcommands of one parent.
func asksForOverview(word string) bool {
	return slices.Contains([]string{"status", "list", "ls", "ps", "get", "show", "describe", "info", "groups"}, word)
}

// SeeHelp returns the advice to read a command's help text.
func SeeHelp(command *cobra.Command) advice.Advice { return advice.Help("See:", command.CommandPath()) }

// suggestions returns the subcommands that the user may have meant: those that list word in SuggestFor, or else those
// with a similar name. Similar names can mean different things, so they never include destructive commands.
func suggestions(command *cobra.Command, word string) (meant []string) {
	for _, c := range command.Commands() {
		if slices.Contains(c.SuggestFor, word) {
			meant = append(meant, c.Name())
		}
	}

	if len(meant) > 0 {
		return meant
	}

	command.SuggestionsMinimumDistance = 2 // as cobra itself does
	return slices.DeleteFunc(command.SuggestionsFor(word), func(name string) bool {
		return slices.Contains([]string{"delete", "remove", "forget"}, name)
	})
}

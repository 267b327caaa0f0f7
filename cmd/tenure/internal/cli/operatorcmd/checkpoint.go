package operatorcmd

import (
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
)

const checkpointHelp = `Show, set, export and import the checkpoints of a group. A partition's checkpoint is the
position of the last event that was handled.`

// Checkpoint returns the command "tenure checkpoint", with its subcommands.
func Checkpoint(a *cli.App) *cobra.Command {
	return cli.Parent("checkpoint", "Show, set, export and import the checkpoints of a group", checkpointHelp,
		checkpointListCommand(a), checkpointResetCommand(a), checkpointTruncateCommand(a),
		checkpointDeleteCommand(a), checkpointExportCommand(a), checkpointImportCommand(a))
}

func checkpointListCommand(a *cli.App) *cobra.Command {
	command := viewCommand(a, &outputFlags{}, &cobra.Command{
		Use: "list", SuggestFor: []string{"show"}, Short: "List a group's checkpoints",
		Example: "  tenure checkpoint list orders/billing",
	}, func(v *view, _ []string) error {
		checkpoints := inspect.Checkpoints(v.snapshot)
		return v.print(checkpoints, func(page *inspect.Page) {
			page.Table(inspect.CheckpointTable(checkpoints, page.Names, v.now))
		})
	})

	return a.Takes(command, cli.GroupArgument())
}

// rejectEmpty rejects empty arguments, and flags that are set to an empty value. They probably come from an unset
// variable, and must not mean the default. It also rejects the placeholder in our advice, which is a valid offset.
func rejectEmpty(command *cobra.Command, args []string) error {
	var p cli.Problems
	for i, arg := range args {
		p.Wantf(arg != "", "argument %d must not be empty", i+1)
	}

	command.LocalFlags().VisitAll(func(flag *pflag.Flag) {
		p.Wantf(!flag.Changed || flag.Value.String() != "", "--%s must not be empty", flag.Name)

		isPlaceholder := strings.HasSuffix(":"+flag.Value.String(), ":OFFSET")
		p.Wantf(!isPlaceholder, "--%s has the placeholder OFFSET; replace it with the event's offset", flag.Name)
	})

	return p.Err()
}

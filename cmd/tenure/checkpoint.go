package main

import (
	"github.com/spf13/cobra"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
)

const checkpointHelp = `Show, set, export and import the checkpoints of a group. A partition's checkpoint is the
position of the last event that was handled.`

func (a *app) checkpointCommand() *cobra.Command {
	return commands("checkpoint", "Show, set, export and import the checkpoints of a group", checkpointHelp,
		a.checkpointListCommand(), a.checkpointResetCommand(), a.checkpointTruncateCommand(),
		a.checkpointDeleteCommand(), a.checkpointExportCommand(), a.checkpointImportCommand())
}

func (a *app) checkpointListCommand() *cobra.Command {
	return a.viewCommand(&outputFlags{}, &cobra.Command{
		Use: "list GROUP", SuggestFor: []string{"show"}, Short: "List a group's checkpoints",
		Example: "  tenure checkpoint list orders/billing",
	}, func(v *view, _ []string) error {
		checkpoints := inspect.Checkpoints(v.snapshot)
		return v.print(checkpoints, func(page *inspect.Page) { page.Table(inspect.CheckpointTable(checkpoints, v.now)) })
	})
}

package main

import (
	"github.com/spf13/cobra"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
)

const checkpointHelp = `Show, set, export and import the checkpoints of a group. A partition's checkpoint is the
position of the last event that was handled.`

func (a *app) checkpointCommand() *cobra.Command {
	return commands("checkpoint", "Show, set, export and import the checkpoints of a group", checkpointHelp,
		a.checkpointListCommand(), a.checkpointShowCommand(), a.checkpointResetCommand(), a.checkpointDeleteCommand(),
		a.checkpointExportCommand(), a.checkpointImportCommand())
}

func (a *app) checkpointListCommand() *cobra.Command {
	return a.viewCommand(&outputFlags{}, &cobra.Command{
		Use: "list GROUP", Short: "List a group's checkpoints",
		Example: "  tenure checkpoint list orders/billing",
	}, func(v *view, _ []string) error {
		checkpoints := inspect.Checkpoints(v.snapshot)
		return v.print(checkpoints, func(page *inspect.Page) { page.Table(inspect.CheckpointTable(checkpoints, v.now)) })
	})
}

func (a *app) checkpointShowCommand() *cobra.Command {
	return a.viewCommand(&outputFlags{}, &cobra.Command{
		Use: "show GROUP PARTITION", Short: "Show a partition's checkpoint",
		Example: "  tenure checkpoint show orders/billing 7 -o json",
	}, func(v *view, args []string) error {
		checkpoints := inspect.Checkpoints(v.snapshot)
		names := lists.Map(checkpoints, func(c inspect.Checkpoint) string { return c.ID })
		found, err := find(checkpoints, names, args[1], "checkpoint of partition", v.snapshot, "tenure checkpoint list ")
		if err != nil {
			return err
		}
		return v.print(found, func(page *inspect.Page) {
			page.Table(inspect.CheckpointTable([]inspect.Checkpoint{found}, v.now))
		})
	})
}

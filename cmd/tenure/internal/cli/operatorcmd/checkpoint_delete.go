package operatorcmd

import (
	"github.com/spf13/cobra"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
)

const deleteHelp = `Delete the checkpoints of partitions. Their next owners treat the partitions as new. For example,
"tenure consume" starts at --from, and a part of a job starts over, even if it is done.
` + rewriteHelp

func checkpointDeleteCommand(a *cli.App) *cobra.Command {
	var f rewriteFlags
	var all bool

	command := &cobra.Command{
		Use: "delete", Short: "Delete checkpoints", Long: deleteHelp,
		Example: "  tenure checkpoint delete orders/billing 7",
		PreRunE: rejectEmpty,
		RunE: func(command *cobra.Command, args []string) error {
			if err := checkSelection(all, args); err != nil {
				return err
			}

			return withGroup(command.Context(), a, args[0], func(s *groupScope) error {
				return s.deleteCheckpoints(f, all, args[1:])
			})
		},
	}

	f.define(command.Flags())
	command.Flags().BoolVar(&all, "all", false, allUsage)
	return a.Takes(command, cli.GroupArgument(), cli.PartitionArgument().Repeated().Optional())
}

func (s *groupScope) deleteCheckpoints(f rewriteFlags, all bool, ids []string) error {
	since := s.mirror.Snapshot()
	if err := checkKnown(since, "partition", ids...); err != nil {
		return err
	}

	if all {
		ids = inspect.PartitionNames(since)
	}

	none := lists.Map(ids, func(id string) tenure.Checkpoint { return tenure.Checkpoint{Group: s.group, PartitionID: id} })
	return s.rewrite(rewrite{rewriteFlags: f, since: since, targets: targetsOf(since, none...)})
}

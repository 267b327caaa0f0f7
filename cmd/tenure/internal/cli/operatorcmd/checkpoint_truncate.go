package operatorcmd

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin/edit"
)

const truncateHelp = `Tell a group that a partition of its stream has lost its most recent events, and reuses their
sequence numbers, as after a broker's restore from a backup. A consumer that notices this pauses
the partition.

--after is the sequence number of the last event that has survived, or -1 if none has. All later
events count as new: the checkpoint moves back if it is past that number, and exactly-once handlers
forget that they have applied later numbers. If the number is too high, new events are missed. If it
is too low, old ones are applied twice. Look it up in the backup: the number in the pause's reason
can be too high, because it may include new events. See docs/positions.md.

The partition must have no owner, which could still apply the lost events in its buffer. So pause it
first, unless its consumer has. Afterwards, run "tenure partition resume".
The checkpoint loses its offset if it moves. Unless consumers are running or have paused the
partition, confirm that with --no-offset.
` + undoHelp

func checkpointTruncateCommand(a *cli.App) *cobra.Command {
	var f rewriteFlags
	var last int64

	command := &cobra.Command{
		Use:     "truncate --after N",
		Short:   "Go on after a stream has lost its most recent events",
		Long:    truncateHelp,
		Example: "  tenure checkpoint truncate orders/billing 7 --after 812\n  tenure partition resume orders/billing 7",
		PreRunE: rejectEmpty,
		RunE: func(command *cobra.Command, args []string) error {
			if !command.Flags().Changed("after") || last < -1 {
				return problem.MisuseWith("--after needs the sequence number of the last event that has survived, or -1",
					advice.Help("For how to find it:", "tenure checkpoint truncate"))
			}

			return withGroup(command.Context(), a, args[0], namedOrAll(args[1:]), func(s *groupScope) error {
				return s.truncate(f, args[1], last)
			})
		},
	}

	f.defineDryRun(command.Flags())
	f.defineNoOffset(command.Flags())
	command.Flags().Int64Var(&last, "after", 0, "sequence `number` of the last event that has survived")
	return a.Takes(command, cli.GroupArgument(), cli.PartitionArgument())
}

func (s *groupScope) truncate(f rewriteFlags, partition string, last int64) error {
	since := s.mirror.Snapshot()
	if err := s.checkKnown(since, "partition", partition); err != nil {
		return err
	}

	group := since.Group.String()
	next, err := edit.Truncate(since, edit.NewRequest(partition, operator()), last)
	switch {
	case errors.Is(err, edit.ErrNoSequenceNumber):
		return problem.MisuseWith(fmt.Sprintf("partition %s has no checkpoint with a sequence number", partition),
			advice.Run("To set one:", "tenure checkpoint reset", group, partition).With("--to", "POSITION", "--reapply"))
	case err != nil:
		return problem.Misuse(fmt.Sprintf("--after is %d, but %v", last, err),
			"The later events are new, and would be missed. Look up the last event in the backup.")
	}

	supplyOffset := func(c tenure.Checkpoint) advice.Advice {
		return advice.Run(noOffsetHint+"Otherwise reset the checkpoint to that event, with its offset:",
			"tenure checkpoint reset", group, partition).With(f.resetWithOffset(c)...)
	}

	err = s.rewrite(rewrite{rewriteFlags: f, since: since, targets: targetsOf(since, next), supplyOffset: supplyOffset})
	if _, isMember := since.Members[since.Ownerships.Get(partition).OwnerID]; isMember && errors.Is(err, groups.ErrOwned) {
		return &problem.Error{What: "nothing was changed", Err: groups.ErrOwned,
			Do: advice.Run("Pause it first, which waits until its owner has stopped:",
				"tenure partition pause", group, partition)}
	}

	if err == nil && since.Controls.Has(partition, groups.Pause) && !f.dryRun {
		s.Advise(advice.Run("The partition is still paused. To go on:", "tenure partition resume", group, partition))
	}

	return err
}

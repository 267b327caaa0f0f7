package operatorcmd

import (
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/groups/admin/edit"
)

const resumeHelp = `Resume paused partitions. The command does not wait until members own them.

--all lifts every pause that an operator has set. If an owner has paused its partition, for example
because the stream was truncated, that pause stays and the exit status is 1. Do what its reason says,
and resume the partition by its name. If its stream has gone back, that needs "tenure checkpoint
truncate" first, or --force after a false alarm. To continue at a new event, truncate, reset, and
add --force.

--lost lifts the pauses that the fleet has set because etcd has lost its data, and no others. --all
keeps those. Partitions without a checkpoint then start as new ones do, so they repeat or skip
events. First follow docs/runbooks/etcd-lost.md.`

func partitionResumeCommand(a *cli.App) *cobra.Command {
	f := operatorFlags{namesPartitions: true}
	command := pauseOrResumeCommand(a, &f, &cobra.Command{
		Use: "resume", SuggestFor: []string{"unpause", "start"},
		Short: "Resume paused partitions", Long: resumeHelp,
		Example: "  tenure partition resume orders/billing 7\n  tenure partition resume orders/billing --all",
	}, (*operation).resume)

	command.Flags().BoolVar(&f.force, "force", false, "resume even if the checkpoint is lost, or the stream is behind it")
	command.Flags().BoolVar(&f.lost, "lost", false, "all partitions that are paused because etcd has lost its data")

	return a.Takes(command, cli.GroupArgument(), cli.PartitionArgument().Repeated().Optional())
}

func (s *operation) resume(before *groups.Snapshot, partitions []string) error {
	var kept []string
	if s.flags.all {
		isByOwner := func(id string) bool { return before.Controls.Paused[id].Failed }
		partitions = inspect.PartitionNames(before)
		kept = lists.Filter(partitions, isByOwner)
		partitions = slices.DeleteFunc(partitions, isByOwner)
	}

	if err := s.checkResumable(before, partitions); err != nil {
		return err
	}

	resumed, err := s.liftPauses(before, partitions)
	if err != nil {
		err = fmt.Errorf("lift the pause: %w", err)
	}

	s.noteStartOver(before, resumed)

	// With --all, the operator may not know of each pause, or why it was set.
	err = errors.Join(err, s.sayEach("partition", resumed, func(id string) string {
		if pause, wasPaused := before.Controls.Paused[id]; wasPaused {
			return "is no longer " + pause.PausedBy()
		}

		return "was not paused"
	}))
	if err != nil || len(kept) == 0 {
		return err
	}

	return stayPaused(before, kept)
}

// liftPauses resumes partitions, and returns those that are done, even with an error.
func (s *operation) liftPauses(before *groups.Snapshot, partitions []string) ([]string, error) {
	return s.inBatches("partitions resumed", partitions, func(batch []string) error {
		return admin.Resume(s.ctx, s.store, before, batch...)
	})
}

// checkResumable returns an error if a partition may miss events, because its stream has gone back and it was not
// truncated. Once the stream has grown again, the next owner would notice nothing. See also [checkNotLost].
func (s *operation) checkResumable(before *groups.Snapshot, partitions []string) error {
	if s.flags.force {
		return nil
	}

	for _, id := range partitions {
		if err := checkNotLost(before, id); err != nil {
			return err
		}

		// A reset since the pause is no exception. It may only have undone a mistyped one, or name a lost event.
		if !edit.NeedsTruncate(before, id) {
			continue
		}

		return &problem.Error{
			What: fmt.Sprintf("nothing was resumed: partition %s may miss new events, because its stream has gone back "+
				"to sequence number %s or earlier, and reuses the later numbers", id, before.Controls.Paused[id].Survived),
			Do: advice.Run("If the stream has lost nothing, or you have truncated and then reset to a new event, "+
				"add --force. Otherwise, with N as the last event that has survived, first run:",
				"tenure checkpoint truncate", s.group.String(), id).With("--after", "N"),
		}
	}

	return nil
}

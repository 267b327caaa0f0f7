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
)

const pauseHelp = `Pause partitions, and wait until no member owns them. Their handlers finish first. The pause lasts
until "tenure partition resume", or for the duration given by --for. SDK clients ignore it.

A pause that a partition's owner has set, or the fleet after etcd has lost its data, is never
replaced. With --all, neither is any other pause that does not expire.

If the command fails or is interrupted before it has set all pauses, it prints those that it has set.
Repeat it to set the others.`

func partitionPauseCommand(a *cli.App) *cobra.Command {
	f := operatorFlags{
		namesPartitions: true, sets: true, until: "no member owns them", doing: "pausing", request: "pause",
	}
	command := pauseOrResumeCommand(a, &f, &cobra.Command{
		Use: "pause", SuggestFor: []string{"stop"},
		Short: "Stop the handlers of partitions", Long: pauseHelp,
		Example: `  tenure partition pause orders/billing 7 --reason "poisoned event at 812"` + "\n" +
			"  tenure partition pause orders/billing --all",
	}, (*operation).pause)

	return a.Takes(command, cli.GroupArgument(), cli.PartitionArgument().Repeated().Optional())
}

// pauseOrResumeCommand returns a command that takes either partitions or --all.
func pauseOrResumeCommand(
	a *cli.App, f *operatorFlags, command *cobra.Command,
	work func(s *operation, before *groups.Snapshot, named []string) error,
) *cobra.Command {
	command.Flags().BoolVar(&f.all, "all", false, "all partitions of the group")

	return operatorCommand(a, f, command, func(s *operation, named []string) error {
		if f.lost {
			return s.resumeLost(named)
		}

		if f.all == (len(named) > 0) {
			return problem.MisuseWith("specify either partitions or --all", inspect.ListPartitions(s.group.String()))
		}

		before := s.mirror.Snapshot()
		if err := s.checkKnown(before, "partition", named...); err != nil {
			return err
		}

		return work(s, before, named)
	})
}

// askedToPause continues "partition 7".
const askedToPause = "was asked to pause"

func (s *operation) pause(before *groups.Snapshot, partitions []string) error {
	if s.flags.all {
		// An abandoned partition would start as soon as its member returns.
		partitions = slices.Concat(streamPartitions(s.viewOf(before)), before.Abandoned().Partitions)
		partitions = slices.Compact(slices.SortedFunc(slices.Values(partitions), inspect.Natural))
		s.noteOmitted(before, partitions)
	}

	// An owner's pause holds what "tenure checkpoint truncate" needs, and must not expire. And a pause of the whole
	// group must not end one that an operator has set for a particular partition. One that has outlived its
	// checkpoint stays too, because a new one would let the partition start over.
	keepsPause := func(id string) bool {
		pause, isPaused := before.Controls.Paused[id]
		isLasting := isPaused && pause.ExpiresAt.IsZero()
		return pause.Failed || (s.flags.all && isLasting) || checkNotLost(before, id) != nil
	}

	// The pauses may take several transactions. If the running partitions came first, the planner would start others in
	// their place.
	isRunning := func(id string) bool { return before.Ownerships.Get(id).OwnerID != "" }
	pausing := slices.DeleteFunc(slices.Clone(partitions), keepsPause)
	idle := slices.DeleteFunc(slices.Clone(pausing), isRunning)
	pausing = slices.Concat(idle, lists.Filter(pausing, isRunning))

	paused, err := s.inBatches("partitions paused", pausing, func(batch []string) error {
		return admin.Pause(s.ctx, s.store, before, s.control(), batch...)
	})
	if err != nil {
		return errors.Join(fmt.Errorf("set the pause: %w", err), s.sayEach("partition", paused, saying(askedToPause)))
	}

	err = s.await(partitions, func(v *inspect.View, p inspect.Partition) *obstacle {
		// A partition that is between two owners is unowned too, but the next one is about to start its handler.
		isClients := isReadByClient(v.Snapshot, p)
		if p.OwnerID == "" && p.MovingTo == "" && !isClients {
			return nil
		}

		why := whyNotMoved(v, p, advice.Run("The planner has not acted. To see which member it is:", "tenure group show",
			s.group.String()))
		why.isFinal = isClients

		return why
	})
	if err != nil {
		return err
	}

	return s.sayEach("partition", partitions, func(id string) string {
		if before.Controls.Paused[id].Lost {
			return pausedByLoss + ", and keeps that pause, which --lost lifts"
		}

		if keepsPause(id) {
			return "keeps its earlier pause"
		}

		return s.outcome("is paused", askedToPause)(id)
	})
}

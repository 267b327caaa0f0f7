package main

import (
	"slices"

	"github.com/spf13/cobra"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
)

const pinHelp = `Move partitions to a member, and wait until they have moved. They stay there as long as that member
is running, accepts partitions and is not full. Otherwise they go to other members. The pin lasts
until "tenure partition unpin", or for the duration given by --for.`

func (a *app) partitionPinCommand() *cobra.Command {
	f := operatorFlags{
		sets: true, until: "it owns them", doing: "pinning",
		late: "A member gets no partitions while it is full, cordoned or draining. See: tenure member show",
	}

	command := a.operatorCommand(&f, &cobra.Command{
		Use: "pin GROUP PARTITION... --to MEMBER", SuggestFor: []string{"move", "assign"},
		Short: "Move partitions to a member and keep them there", Long: pinHelp,
		Example: "  tenure partition pin orders/billing 7 12 --to pod-3 --for 1h",
	}, (*operation).pin)

	command.Flags().StringVar(&f.to, "to", "", "owner ID of the `member`")
	return command
}

func (s *operation) pin(partitions []string) error {
	if s.flags.to == "" {
		return problem.Misuse("--to is missing: specify the member that should own the partitions",
			"See: tenure member list "+advice.Quoted(s.group.String()))
	}

	return s.change(partitions, func(_ string, now tenure.Ownership) bool { return now.OwnerID != s.flags.to },
		"is pinned to "+s.flags.to, "")
}

func (a *app) partitionUnpinCommand() *cobra.Command {
	return a.operatorCommand(&operatorFlags{}, &cobra.Command{
		Use: "unpin GROUP PARTITION...", Short: "Remove a pin", Example: "  tenure partition unpin orders/billing 7 12",
	}, func(s *operation, partitions []string) error {
		return s.change(partitions, nil, "is no longer pinned", "was not pinned")
	})
}

// stuckHandler is the advice for owners that do not release their partitions.
const stuckHandler = "If a handler is stuck, delete its ownership: tenure partition release --force"

const pauseHelp = `Pause partitions, and wait until no member owns them. Their handlers finish first. The pause lasts
until "tenure partition resume", or for the duration given by --for.`

func (a *app) partitionPauseCommand() *cobra.Command {
	f := operatorFlags{sets: true, until: "no member owns them", doing: "pausing", late: stuckHandler}
	return a.operatorCommand(&f, &cobra.Command{
		Use: "pause GROUP PARTITION...", SuggestFor: []string{"stop"},
		Short: "Stop the handlers of partitions", Long: pauseHelp,
		Example: `  tenure partition pause orders/billing 7 --reason "poisoned event at 812"`,
	}, func(s *operation, partitions []string) error { return s.change(partitions, isOwned, "is paused", "") })
}

func (a *app) partitionResumeCommand() *cobra.Command {
	return a.operatorCommand(&operatorFlags{}, &cobra.Command{
		Use: "resume GROUP PARTITION...", SuggestFor: []string{"unpause", "start"},
		Short: "Resume paused partitions", Example: "  tenure partition resume orders/billing 7",
	}, func(s *operation, partitions []string) error {
		return s.change(partitions, nil, "is no longer paused", "was not paused")
	})
}

const releaseHelp = `Move partitions from their owners to other members. The former owner is excluded for a minute: it
gets the partition back only if no other member can take it.

The handler finishes first, so no event is repeated. The command waits until another member owns the
partition. With --force, it deletes the ownership immediately. Use --force if the handler is stuck
or the owner is an SDK client. etcd then rejects the former owner's checkpoints, and the next owner
repeats the events after the last stored checkpoint.`

func (a *app) partitionReleaseCommand() *cobra.Command {
	f := operatorFlags{until: "other members own them", doing: "releasing", late: stuckHandler}
	command := a.operatorCommand(&f, &cobra.Command{
		Use: "release GROUP PARTITION...", SuggestFor: []string{"move", "restart", "evict"},
		Short: "Move partitions away from their owners", Long: releaseHelp,
		Example: "  tenure partition release orders/billing 7\n  tenure partition release orders/billing 7 --force",
	}, (*operation).release)

	command.Flags().StringVar(&f.reason, "reason", "", "reason to record; other commands display it")
	command.Flags().BoolVar(&f.force, "force", false,
		"delete the ownership immediately; the old and new handlers may overlap briefly")
	return command
}

func (s *operation) release(partitions []string) error {
	snapshot := s.mirror.Snapshot()
	owned := filterPartitions(snapshot, partitions, isOwned)
	if err := s.apply(snapshot, partitions); err != nil {
		return err
	}

	err := s.await(owned, func(id string, now tenure.Ownership) bool {
		before := snapshot.Ownerships[id]
		notClaimedAgain := now.OwnerID == "" || now.ETag == before.ETag

		// Without --force, the partition has to reach another member. With it, any new claim will do.
		stillWithOwner := !s.flags.force && now.OwnerID == before.OwnerID

		return notClaimedAgain || stillWithOwner
	})
	if err != nil {
		return err
	}

	after := s.mirror.Snapshot()
	for _, id := range partitions {
		from := ownerLabel(snapshot.Ownerships[id].OwnerID)
		to := ownerLabel(after.Ownerships[id].OwnerID)
		text := from + " -> " + to
		switch {
		case !slices.Contains(owned, id):
			text = "it had no owner"
		case s.flags.timeout == 0:
			text = from + " was asked to release it"
			if s.flags.force {
				text = "the ownership of " + from + " was deleted"
			}
		case from == to:
			// The others are excluded, too, or do not accept partitions.
			text = to + " owns it again"
		}

		if err := s.sayf("partition %s: %s", id, text); err != nil {
			return err
		}
	}

	return nil
}

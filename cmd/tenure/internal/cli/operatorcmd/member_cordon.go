package operatorcmd

import (
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

const cordonHelp = `Cordon members, so that they are assigned no more partitions. They keep the partitions that they
own, up to their share. The cordon lasts until "tenure member uncordon", or for the duration given
by --for.

It applies to the owner ID, so it survives a restart only if that ID is fixed, as with --owner-id.
The default ID is random.

To let a new fleet start idle, cordon its owner IDs with --force before you start it.`

func memberCordonCommand(a *cli.App) *cobra.Command {
	f := operatorFlags{sets: true}
	command := operatorCommand(a, &f, &cobra.Command{
		Use: "cordon", Short: "Stop members from getting more partitions", Long: cordonHelp,
		Example: `  tenure member cordon orders/billing pod-1 --reason "node restarts at noon" --for 2h`,
	}, (*operation).cordon)

	command.Flags().BoolVar(&f.force, "force", false, "also accept owner IDs that have not joined yet")
	return a.Takes(command, cli.GroupArgument(), cli.MemberArgument().Repeated())
}

func (s *operation) cordon(members []string) error {
	if err := s.checkKnown(s.mirror.Snapshot(), "member", members...); err != nil && !s.flags.force {
		s.Notef("to cordon a member before it joins, add --force")
		return err
	}

	if err := s.set(groups.Cordon, members); err != nil {
		return err
	}

	return s.sayEach("member", members, saying("is cordoned and gets no more partitions"))
}

func memberUncordonCommand(a *cli.App) *cobra.Command {
	command := operatorCommand(a, &operatorFlags{}, &cobra.Command{
		Use: "uncordon", SuggestFor: []string{"undrain", "resume"}, Short: "Lift a cordon or a drain",
		Example: "  tenure member uncordon orders/billing pod-1",
	}, (*operation).uncordon)

	return a.Takes(command, cli.GroupArgument(), cli.MemberArgument().Repeated())
}

func (s *operation) uncordon(members []string) error {
	before := s.mirror.Snapshot()
	if err := s.checkKnown(before, "member", members...); err != nil {
		return err
	}

	kinds := []groups.ControlKind{groups.Drain, groups.Cordon}
	for _, kind := range kinds {
		if err := admin.RemoveControl(s.ctx, s.store, s.group, kind, members...); err != nil {
			return fmt.Errorf("lift the %s: %w", kind, err)
		}
	}

	return s.sayEach("member", members,
		lifted(before, "gets partitions again", "was neither cordoned nor drained", kinds...))
}

const drainHelp = `Move all partitions of the given members to other members, and wait until those own them. Each
partition's handler finishes first, so no event is repeated. A job's part may instead finish, or wait
for another member's capacity. The drain lasts until "tenure member uncordon", or for the duration
given by --for.

It applies to the owner ID, so it survives a restart only if that ID is fixed, as with --owner-id.
The default ID is random, so the restarted process gets its share again.

Exit status 1 means that after --timeout the members still owned partitions, or that no other member
had taken them. The drain continues regardless. Repeat the command to wait again.`

func memberDrainCommand(a *cli.App) *cobra.Command {
	f := operatorFlags{sets: true, until: "other members own their partitions", doing: "draining", request: "drain"}
	command := operatorCommand(a, &f, &cobra.Command{
		Use: "drain", SuggestFor: []string{"evict", "stop", "remove", "delete"},
		Short: "Move all partitions off members", Long: drainHelp,
		Example: `  tenure member drain orders/billing pod-1 --reason "bad disk"`,
	}, (*operation).drain)

	return a.Takes(command, cli.GroupArgument(), cli.MemberArgument().Repeated())
}

func (s *operation) drain(members []string) error {
	before := s.mirror.Snapshot()
	if err := s.checkKnown(before, "member", members...); err != nil {
		return err
	}

	if err := s.set(groups.Drain, members); err != nil {
		return err
	}

	isTheirs := func(p inspect.Partition) bool {
		return slices.ContainsFunc([]string{p.OwnerID, p.MovingTo, p.ReservedFor}, func(member string) bool {
			return slices.Contains(members, member)
		})
	}

	// An unowned partition has no record of its last owner. So if the drain began earlier, any partition that is not
	// reserved for another member may have been theirs. And in a job, any part that waits may need them.
	isRepeated := slices.ContainsFunc(members, func(m string) bool { return before.Controls.Has(m, groups.Drain) })
	mayNeedThem := isRepeated || before.IsJob()

	wasTheirs := make(map[string]bool)
	for p := range s.viewOf(before).Partitions() {
		wasTheirs[p.ID] = isTheirs(p) || (mayNeedThem && p.ReservedFor == "")
	}

	undo := advice.Run("Start a member that can take the partitions, or undo the drain:", "tenure member uncordon",
		slices.Concat([]string{s.group.String()}, members)...)

	err := s.await(s.viewOf(before).IDs(), func(v *inspect.View, p inspect.Partition) *obstacle {
		// A plan from before the drain may have given them another partition.
		wasTheirs[p.ID] = wasTheirs[p.ID] || isTheirs(p)

		if slices.Contains(members, p.OwnerID) || (wasTheirs[p.ID] && lacksOwner(v, p)) {
			return whyNotMoved(v, p, undo)
		}

		return nil
	})
	if err != nil {
		return err
	}

	return s.sayEach("member", members, s.outcome("is drained and gets no partitions", "is draining"))
}

package main

import (
	"slices"

	"github.com/spf13/cobra"

	"github.com/tenure-go/tenure"
)

const cordonHelp = `Cordon members, so that they are assigned no more partitions. They keep the partitions that they
own, up to their share. The cordon applies to the owner ID and survives restarts. It lasts until
"tenure member uncordon", or for the duration given by --for.`

func (a *app) memberCordonCommand() *cobra.Command {
	return a.operatorCommand(&operatorFlags{sets: true}, &cobra.Command{
		Use: "cordon GROUP MEMBER...", Short: "Stop members from getting more partitions", Long: cordonHelp,
		Example: `  tenure member cordon orders/billing pod-1 --reason "node restarts at noon" --for 2h`,
	}, func(s *operation, members []string) error {
		return s.change(members, nil, "is cordoned and gets no more partitions", "")
	})
}

func (a *app) memberUncordonCommand() *cobra.Command {
	return a.operatorCommand(&operatorFlags{}, &cobra.Command{
		Use: "uncordon GROUP MEMBER...", SuggestFor: []string{"undrain", "resume"}, Short: "Lift a cordon or a drain",
		Example: "  tenure member uncordon orders/billing pod-1",
	}, func(s *operation, members []string) error {
		return s.change(members, nil, "gets partitions again", "was neither cordoned nor drained")
	})
}

const drainHelp = `Move all partitions of the given members to other members, and wait until they have moved. Each
partition's handler finishes first, so no event is repeated. The drain applies to the owner ID and
survives restarts. It lasts until "tenure member uncordon", or for the duration given by --for.

Exit status 1 means that the members still owned partitions after --timeout. The drain continues
regardless.`

func (a *app) memberDrainCommand() *cobra.Command {
	f := operatorFlags{
		sets: true, until: "they own no partitions", doing: "draining",
		late: "To cancel the drain: tenure member uncordon",
	}

	return a.operatorCommand(&f, &cobra.Command{
		Use: "drain GROUP MEMBER...", SuggestFor: []string{"evict", "stop", "remove", "delete"},
		Short: "Move all partitions off members", Long: drainHelp,
		Example: `  tenure member drain orders/billing pod-1 --reason "bad disk"`,
	}, (*operation).drain)
}

func (s *operation) drain(members []string) error {
	done := "is drained and gets no partitions"
	if s.flags.timeout == 0 {
		done = "is draining"
	}

	owned := func(_ string, now tenure.Ownership) bool { return slices.Contains(members, now.OwnerID) }
	return s.change(members, owned, done, "")
}

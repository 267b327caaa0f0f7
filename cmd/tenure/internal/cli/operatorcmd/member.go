package operatorcmd

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
)

const memberHelp = "Show and control the members of a group: the processes that share its partitions."

// Member returns the command "tenure member", with its subcommands.
func Member(a *cli.App) *cobra.Command {
	return cli.Parent("member", "Show and control the members of a group", memberHelp,
		memberListCommand(a), memberShowCommand(a), memberCordonCommand(a), memberUncordonCommand(a),
		memberDrainCommand(a))
}

const memberListHelp = `List a group's members, SDK clients that own partitions, and absent members whose partitions are
reserved (--grace).

VERSION is the version of your program, from --program-version. "tenure member show" and -o json
also include the host, the process ID and the Tenure version.

STATE is "check failing" if the member's check (tenure run --check, or Options.Check in Go) has
failed for 30 s. It is "check unsteady" before that, and until the check has passed for a minute.
WHY has the error. It is "source failing" if the member has been unable to list the partitions for a
minute, and its log has that error.

With --watch, the command prints a line for each change instead of the list.`

func memberListCommand(a *cli.App) *cobra.Command {
	command := viewCommand(a, &outputFlags{changes: inspect.MemberChanges}, &cobra.Command{
		Use: "list", Short: "List a group's members", Long: memberListHelp,
		Example: "  tenure member list orders/billing\n  tenure member list orders/billing --watch -o json",
	}, func(v *view, _ []string) error {
		members := v.viewOf(v.snapshot).Members
		return v.print(members, func(page *inspect.Page) { page.Table(inspect.MemberTable(members, v.now)) })
	})

	return a.Takes(command, cli.GroupArgument())
}

func memberShowCommand(a *cli.App) *cobra.Command {
	command := viewCommand(a, &outputFlags{}, &cobra.Command{
		Use: "show", SuggestFor: []string{"status", "describe", "get"},
		Short:   "Show a member and its partitions",
		Example: "  tenure member show orders/billing pod-1",
	}, (*view).member)

	return a.Takes(command, cli.GroupArgument(), cli.MemberArgument())
}

// memberDetails is the output of "tenure member show".
type memberDetails struct {
	inspect.MemberView

	Owns []inspect.Partition `json:"partition_list"`
}

func (v *view) member(args []string) error {
	group := v.viewOf(v.snapshot)
	found, err := findMember(group, args[1])
	if err != nil {
		return err
	}

	owns := func(p inspect.Partition) bool { return p.OwnerID == found.OwnerID }
	d := memberDetails{MemberView: found, Owns: group.Where(owns)}
	return v.print(d, func(page *inspect.Page) {
		page.Table(inspect.MemberTable([]inspect.MemberView{found}, v.now))
		if found.Name() != found.OwnerID {
			page.Linef("")
			page.Linef("Its owner ID is %s.", found.OwnerID)
		}

		if process := found.Process(); process != "" {
			page.Linef("")
			page.Linef("It runs as: %s.", process)
		}

		if found.CheckError != "" {
			page.Linef("")
			page.Linef("The error of its check:")
			for line := range strings.SplitSeq(found.CheckError, "\n") {
				page.Linef("  %s", line)
			}
		}

		for _, c := range found.Controls {
			page.Linef("")
			page.Linef("It is %s.", c.Words(v.now))
		}

		page.Linef("")
		page.Table(group.PartitionTable(slices.Values(d.Owns), page.Names, false, v.now))
	})
}

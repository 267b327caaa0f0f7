package operatorcmd

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/consume"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/cmd/tenure/internal/top"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

const topHelp = `Watch a group live: its partitions with their owners, rates and checkpoints, its members with their
shares, and recent changes with their reasons. It uses one watch and does not poll etcd. Without
GROUP, it shows the only group. If there are several, it lists them and exits.

Keys:
  tab, 1 to 4           partitions, members, changes or problems
  arrows, j, k, pages   select a row, or scroll
  enter                 open a partition, or the partitions of a member
  esc                   go back
  s, r                  sort by the next column (marked with a *), reverse
  /                     filter by any word in a row
  q                     quit

A partition is STUCK once the command has watched it make no progress for the group's limit (see
"tenure group stuck-after") or else 5 minutes, although it has work. With --source eventhubs, it is
LOSING EVENTS once the command has seen the hub delete unhandled events twice, 10 minutes apart.

LAG counts events, and BEHIND is the age of the oldest unhandled one.
Stuck and failing partitions are listed first and stay on screen. Owner names are shown
without their common prefix. "tenure member list" shows them in full.

Rates are computed from the sequence numbers checkpointed in the last ten seconds. A Go
consumer has rates only if its stream's numbers are dense. Owners measure the lag every 30 s if their
stream reports one. With --source, the command asks the stream itself, every ten seconds.`

// Top returns the command "tenure top".
func Top(a *cli.App) *cobra.Command {
	var source consume.Flags
	command := &cobra.Command{
		Use: "top", SuggestFor: []string{"watch", "lag"},
		Short: "Watch a group live: owners, rates, shares and changes", Long: topHelp,
		Example: "  tenure top --endpoints localhost:2379\n  tenure top orders/billing",
		RunE: func(command *cobra.Command, args []string) error {
			return runTop(command.Context(), a, &source, args)
		},
	}

	source.Define(command.Flags(), "", "the stream to read each partition's lag from")
	return a.Takes(command, cli.GroupArgument().Optional())
}

func runTop(ctx context.Context, a *cli.App, source *consume.Flags, args []string) error {
	terminal, ok := a.Stdout.(screen.Terminal)
	if !ok || !cli.IsTerminal(a.Stdout) {
		group := cmp.Or(strings.Join(args, ""), "GROUP")
		return problem.MisuseWith("tenure top needs a terminal, and standard output is not one",
			advice.Run("For scripts, with --watch for changes:", "tenure partition list", group).With("-o", "json"))
	}

	kind, _ := a.Lookup("TERM")
	noColor, _ := a.Lookup("NO_COLOR")

	logged := zap.NewAtomicLevelAt(a.Log.Level())
	a.Log = a.Log.WithOptions(zap.IncreaseLevel(logged))

	show := func(s *groupScope) error {
		if cli.IsTerminal(a.Stderr) {
			// Logs would garble the view, which shows errors itself.
			logged.SetLevel(zap.FatalLevel)
		}

		config := top.Config{
			Terminal: terminal, Colors: kind != "dumb" && noColor == "", Title: func() string { return "tenure top" },
			Store: s.store, Mirror: s.mirror, Pulse: s.pulse.State, Connection: a.ConnectionArgs(),
		}

		stream, err := s.openStream(source, nil)
		if err != nil {
			return err
		}

		if stream != nil {
			defer cli.CloseStream(stream)

			config.Retention = stream.Retention
			config.Lags = func(ctx context.Context, s *groups.Snapshot) (map[string]*int64, error) {
				lags, err := lagsOf(ctx, stream, s)
				if len(lags) > 0 {
					// The lag of the other partitions is shown as unknown.
					return lags, nil
				}

				return lags, err
			}
		}

		return cli.UnlessEnded(ctx, top.Run(ctx, config))
	}

	if len(args) > 0 {
		return withGroup(ctx, a, args[0], wholeGroup(), show)
	}

	group, err := onlyGroup(ctx, a)
	if group == "" || err != nil {
		return err
	}

	return withGroup(ctx, a, group, wholeGroup(), show)
}

// onlyGroup returns the only group. If there are several, it lists them, and returns "".
func onlyGroup(ctx context.Context, a *cli.App) (group string, err error) {
	err = a.WithReader(ctx, func(store *groups.Store) error {
		names, err := admin.ListNames(ctx, store)
		switch {
		case err != nil:
			return fmt.Errorf("list the groups: %w", err)
		case len(names) == 0:
			return problem.MisuseWith("there are no groups under "+a.Etcd.Prefix,
				advice.Help("Check --prefix, or start a member first. See:", "tenure run"))
		case len(names) == 1:
			group = names[0].String()
			return nil
		}

		all, err := listGroups(ctx, store)
		if err != nil {
			return err
		}

		if err := showGroups(ctx, a, store, &outputFlags{}, all); err != nil {
			return err
		}

		a.Advise(advice.Run("To watch one of them:", "tenure top", "GROUP"))
		return nil
	})

	return group, err
}

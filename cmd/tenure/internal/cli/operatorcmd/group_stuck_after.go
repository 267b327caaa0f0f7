package operatorcmd

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

const stuckAfterHelp = `Set how long a partition of the group may have work, but make no progress, before it pages. The
monitor, "tenure top" and the alerts follow the limit immediately. The group need not exist yet.
LIMIT is one of:

  a duration  of at least 1m, such as 26h for a nightly consumer. For a client that checkpoints by
              count, use more than its longest time between two checkpoints
  never       for a one-off reader. It then does not page if it loses events either
  default     the monitor's --stuck-after, which is 5m unless you have changed it

A Loop's ackWait, a batch's wait, the interval of Poll and a stall limit are added to it. A restart
of the monitor starts its clocks over, so a long limit can page that much later.`

func groupStuckAfterCommand(a *cli.App) *cobra.Command {
	command := &cobra.Command{
		Use: "stuck-after", Short: "Set how long a group may make no progress before it pages", Long: stuckAfterHelp,
		Example: "  tenure group stuck-after orders/billing 26h\n  tenure group stuck-after orders/billing default",
		RunE: func(command *cobra.Command, args []string) error {
			limit, err := parseStuckAfter(args[1])
			if err != nil {
				return err
			}

			set := func(s *groupScope) error { return s.setStuckAfter(limit) }
			return withAnyGroup(command.Context(), a, args[0], func(s *groupScope) error {
				return s.find(set, func([]*groups.Snapshot) error {
					s.Log.Warn("the group is new; the limit applies to consumers with exactly this name, and those of an "+
						"event hub need NAMESPACE/HUB/GROUP", zap.Stringer("group", s.group))
					return set(s)
				})
			})
		},
	}

	return a.Takes(command, cli.GroupArgument(), cli.TextArgument("LIMIT"))
}

// parseStuckAfter returns a value for [groups.Controls].StuckAfter.
func parseStuckAfter(text string) (time.Duration, error) {
	switch text {
	case "default":
		return 0, nil
	case "never":
		return groups.NeverStuck, nil
	}

	limit, err := time.ParseDuration(text)
	if err != nil || limit < groups.MinStuckAfter || limit > groups.MaxStuckAfter {
		return 0, problem.Misuse(fmt.Sprintf("LIMIT must be a duration from 1m to a year, never or default, not %q", text),
			"The longest unit is the hour, as in 26h.")
	}

	return limit.Truncate(time.Second), nil
}

func (s *groupScope) setStuckAfter(limit time.Duration) error {
	if err := admin.SetStuckAfter(s.bounded, s.store, s.group, limit); err != nil {
		return fmt.Errorf("set the limit: %w", err)
	}

	return show(s.App, &outputFlags{}, nil, func(page *inspect.Page) {
		page.Linef("group %v: %s", s.group, inspect.DescribeLimit(limit))
	})
}

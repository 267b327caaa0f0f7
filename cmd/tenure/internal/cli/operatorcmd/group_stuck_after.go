package operatorcmd

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/groups/admin"
)

const stuckAfterHelp = `Set how long a partition of the group may have work, but make no progress, before it pages. The
monitor, "tenure top" and the alerts follow the limit immediately. LIMIT is one of:

  a duration  of at least 1m, such as 26h for a nightly consumer. For a client that checkpoints by
              count, use more than its longest time between two checkpoints
  never       for a one-off reader. It then does not page if it loses events either
  default     the monitor's --stuck-after, which is 5m unless you have changed it

Keep the limit well below the stream's retention. It also delays the page for a dead fleet, and is
all that reveals a hung SDK client.

A group that has not run yet needs its full name: NAMESPACE/HUB/GROUP for an event hub, or
local/STREAM/GROUP for a stream without a namespace.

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
			return withAnyGroup(command.Context(), a, args[0], noPartitions(), func(s *groupScope) error {
				return s.find(set, func([]tenure.Group) error {
					// A short name would create a local group. If a hub's was meant, that would get no limit, and the
					// short name would then stand for both.
					if isShortFor(s.called, s.group) {
						return problem.Misuse(fmt.Sprintf("there is no group %q yet, so it needs its full name", s.called),
							fmt.Sprintf("For an event hub, use NAMESPACE.servicebus.windows.net/%s. For a stream without "+
								"a namespace, use %v.", s.called, s.group))
					}

					s.Log.Warn("the group is new; the limit applies to consumers with exactly this name, and an event hub's "+
						"namespace includes its domain", zap.Stringer("group", s.group))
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
	if err := admin.SetStuckAfter(s.ctx, s.store, s.group, limit); err != nil {
		return fmt.Errorf("set the limit: %w", err)
	}

	return show(s.App, &outputFlags{}, nil, func(page *inspect.Page) {
		page.Linef("group %v: %s", s.group, inspect.DescribeLimit(limit))
	})
}

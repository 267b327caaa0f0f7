package rootcmd

import (
	"context"
	"errors"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/demo"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
)

const demoHelp = `Show what Tenure does, in about a minute and with no setup. The command starts an etcd and three
"tenure consume" processes that share the partitions of a stream. Then a fourth process joins, one
is stopped, one is killed, and one is paused for longer than its lease. A table shows how many
partitions moved and how many events were repeated after each change.

The command verifies all results. Exit status 1 means that Tenure broke a guarantee, in which case
the logs are kept. Exit status 130 means that you stopped the demo with q or Ctrl-C.`

func demoCommand(a *cli.App) *cobra.Command {
	var plain bool
	command := &cobra.Command{
		Use:   "demo",
		Short: "Show how partitions move when processes join, stop and crash",
		Long:  demoHelp,
		RunE: func(command *cobra.Command, _ []string) error {
			for _, flag := range []string{"dev", "endpoints"} {
				if a.IsOnCommandLine(flag) {
					return problem.Misuse("tenure demo starts its own etcd and does not use --"+flag, "Omit it.")
				}
			}

			return runDemo(command.Context(), a, plain)
		},
	}

	command.Flags().BoolVar(&plain, "plain", false,
		"print lines instead of a live view (default without a terminal)")
	return command
}

func runDemo(ctx context.Context, a *cli.App, plain bool) error {
	config := demo.Config{Program: cli.ThisProgram(), Command: commandName(os.Args[0]), Output: a.Stdout}
	if terminal, ok := a.Stdout.(screen.Terminal); ok && cli.IsTerminal(a.Stdout) && !plain {
		if kind, _ := a.Lookup("TERM"); kind != "dumb" {
			config.Terminal = terminal
		}
	}

	err := demo.Run(ctx, config)
	if errors.Is(err, context.Canceled) {
		return cli.ErrStopped
	}

	return err
}

// commandName returns the command that runs this program again. "go run" deletes the binary that it built.
func commandName(program string) string {
	if strings.Contains(program, "go-build") {
		return "go run ./cmd/tenure"
	}

	return program
}

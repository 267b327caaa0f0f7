package main

import (
	"context"
	"errors"
	"os"
	"strings"

	"github.com/spf13/cobra"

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

func (a *app) demoCommand() *cobra.Command {
	var plain bool
	command := &cobra.Command{
		Use:   "demo",
		Short: "Show how partitions move when processes join, stop and crash",
		Long:  demoHelp,
		RunE: func(command *cobra.Command, _ []string) error {
			for _, flag := range []string{"dev", "endpoints"} {
				if command.Flags().Changed(flag) && a.variables[flag] == "" {
					return problem.Misuse("tenure demo starts its own etcd and does not use --"+flag, "Omit it.")
				}
			}

			return a.demo(command.Context(), plain)
		},
	}

	command.Flags().BoolVar(&plain, "plain", false,
		"print lines instead of a live view (default without a terminal)")
	return command
}

func (a *app) demo(ctx context.Context, plain bool) error {
	config := demo.Config{Program: thisProgram(), Command: commandName(os.Args[0]), Output: a.stdout}
	if terminal, ok := a.stdout.(screen.Terminal); ok && isTerminal(a.stdout) && !plain {
		if kind, _ := a.lookup("TERM"); kind != "dumb" {
			config.Terminal = terminal
		}
	}

	err := demo.Run(ctx, config)
	if errors.Is(err, context.Canceled) {
		return errStopped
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

// errStopped makes a command that was interrupted by a signal exit with status 130 and no message.
var errStopped = errors.New("stopped by a signal")

// The tests add this file to cmd/tenure. The command then prints its commands, flags and variables as JSON, and exits.
// Its help would not do: that has placeholders instead of types, and omits deprecated flags, which still work.
//
// This file must compile in both this tree and the baseline.

package main

import (
	"context"
	"encoding/json"
	"io"
	"maps"
	"os"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli/rootcmd"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
)

type probedCommand struct {
	Path, Parent string
	IsHidden     bool
	Flags        []probedFlag
	Variables    []string
}

type probedFlag struct {
	Name, Shorthand, Type, Default, WithoutValue string
	IsHidden                                     bool
}

func init() {
	// The lookup records the names that are requested, and knows only the variables in "set".
	var set map[string]string
	requested := make(map[string]bool)
	lookup := func(name string) (string, bool) {
		requested[name] = true
		return set[name], set[name] != ""
	}

	// Some variables are read while the flags are defined.
	newRoot := func() *cobra.Command {
		root := rootcmd.New(&cli.App{Stdout: io.Discard, Stderr: io.Discard, Lookup: lookup, Log: zap.NewNop()})
		root.InitDefaultHelpCmd()
		root.InitDefaultCompletionCmd()
		root.InitDefaultVersionFlag()
		return root
	}

	var commands []probedCommand
	probeCommands(newRoot(), "tenure", "", nil, func(found probedCommand, args []string) {
		clear(requested)

		// The password is read only if there is a user.
		for _, set = range []map[string]string{{"TENURE_USER": "probe"}, nil} {
			probeStart(newRoot(), args)
		}

		found.Variables = slices.Sorted(maps.Keys(requested))
		commands = append(commands, found)
	})

	probeMust(json.NewEncoder(os.Stdout).Encode(map[string]any{"Commands": commands, "Library": probeLibrary()}))
	os.Exit(0)
}

// probeCommands visits a command and those below it, once for each of their names.
func probeCommands(command *cobra.Command, path, parent string, args []string, visit func(probedCommand, []string)) {
	found := probedCommand{Path: path, Parent: parent, IsHidden: command.Hidden}

	// This also adds the inherited flags to the command's own.
	command.InitDefaultHelpFlag()
	command.Flags().VisitAll(func(flag *pflag.Flag) {
		found.Flags = append(found.Flags, probedFlag{
			Name: flag.Name, Shorthand: flag.Shorthand, Type: flag.Value.Type(), Default: flag.DefValue,
			WithoutValue: flag.NoOptDefVal, IsHidden: flag.Hidden,
		})
	})

	visit(found, args)

	for _, below := range command.Commands() {
		if below.IsAdditionalHelpTopicCommand() {
			continue
		}

		for _, name := range append([]string{below.Name()}, below.Aliases...) {
			probeCommands(below, path+" "+name, path, append(slices.Clip(args), name), visit)
		}
	}
}

// probeStart lets a command read its environment, but does not run it.
func probeStart(root *cobra.Command, args []string) {
	command, _, err := root.Find(args)
	probeMust(err)
	probeMust(command.ParseFlags(nil))

	nearest := command
	for nearest.PersistentPreRunE == nil {
		nearest = nearest.Parent()
	}

	probeMust(nearest.PersistentPreRunE(command, nil))
}

// probeLibrary returns the variables that etcdenv.Connect reads.
//
// Their values are invalid, so Connect returns before it dials. It reads ETCDCTL_CERT only if TENURE_CERT is not set, so
// each variable that it has read is left unset in one further call.
func probeLibrary() []string {
	names := []string{""}
	for i := 0; i < len(names); i++ {
		_, _ = etcdenv.Connect(context.Background(), &etcdenv.Options{LookupEnv: func(name string) (string, bool) {
			if !slices.Contains(names, name) {
				names = append(names, name)
			}

			if name == names[i] {
				return "", false
			}

			return `"invalid"`, true
		}})
	}

	return names[1:]
}

func probeMust(err error) {
	if err != nil {
		panic(err)
	}
}

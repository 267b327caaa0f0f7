package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/groups"
)

// setArguments installs argument validation and shell completion on all commands, based on their Use strings.
func (a *app) setArguments(commands []*cobra.Command) {
	for _, command := range commands {
		if command.Args == nil {
			command.Args = checkArguments
			command.ValidArgsFunction = a.complete
		}

		a.setArguments(command.Commands())
	}
}

// argumentsOf returns the names of a command's arguments. [NAME] is optional, and NAME... may be repeated.
func argumentsOf(command *cobra.Command) []string {
	beforeFlags, _, _ := strings.Cut(command.Use, " --")
	return strings.Fields(beforeFlags)[1:]
}

func checkArguments(command *cobra.Command, args []string) error {
	names := argumentsOf(command)
	all := strings.Join(names, " ")
	least := len(names) - strings.Count(all, "[")
	tooMany := len(args) > len(names) && !strings.Contains(all, "...")
	if len(args) >= least && !tooMany {
		return nil
	}

	path := command.CommandPath()
	what := fmt.Sprintf("%s takes %s, but got %s", path, cmp.Or(all, "no arguments"),
		screen.Count(len(args), "argument", "arguments"))
	next := "See: " + path + " --help"
	if len(args) == 0 && names[0] == "GROUP" {
		next = "To list the groups: tenure group list. " + next
	}

	return problem.Misuse(what, next)
}

// completeLimit is how long completion waits for etcd.
const completeLimit = 3 * time.Second

// complete returns the possible values of a command's next argument. There are none if etcd does not respond.
func (a *app) complete(
	command *cobra.Command, args []string, _ string,
) (offered []string, directive cobra.ShellCompDirective) {
	var namesOf func(*groups.Snapshot) []string
	switch nextArgument(command, len(args)) {
	case "GROUP":
		namesOf = func(s *groups.Snapshot) []string { return []string{s.Group.String()} }
	case "PARTITION":
		namesOf = inspect.PartitionNames
	case "MEMBER":
		namesOf = inspect.MemberNames
	case "FILE", "DIR":
		return nil, cobra.ShellCompDirectiveDefault
	}

	const directiveNone = cobra.ShellCompDirectiveNoFileComp

	// The shell would show messages in the middle of the command line.
	stderr := a.stderr
	a.stderr = io.Discard
	defer func() { a.stderr = stderr }()

	if namesOf == nil || a.prepare(command) != nil {
		return nil, directiveNone
	}

	a.log = zap.NewNop()
	ctx, cancel := context.WithTimeout(command.Context(), completeLimit)
	defer cancel()

	_ = a.withReader(ctx, func(store *groups.Store) error {
		groups, err := store.ListGroups(ctx)
		for _, s := range groups {
			if len(args) == 0 || sameGroup(args[0], s.Group) {
				offered = append(offered, namesOf(s)...)
			}
		}

		return err
	})

	// The shell prints the names as they are, and an escaped one would name something else.
	isOmitted := func(name string) bool {
		return slices.Contains(args[min(1, len(args)):], name) || screen.Printable(name) != name
	}

	return slices.DeleteFunc(offered, isOmitted), directiveNone | cobra.ShellCompDirectiveKeepOrder
}

// nextArgument returns the name of the argument after the given ones, or "" if the command takes no more.
func nextArgument(command *cobra.Command, given int) string {
	names := argumentsOf(command)
	if strings.Contains(command.Use, "...") {
		given = min(given, len(names)-1)
	}

	if given >= len(names) {
		return ""
	}

	return strings.Trim(names[given], "[].")
}

func sameGroup(text string, group tenure.Group) bool {
	parsed, err := parseGroup(text)
	return err == nil && parsed == group
}

// streamPartitions returns the group's partitions, except those that were removed from the stream.
func streamPartitions(s *groups.Snapshot) []string {
	return lists.Map(lists.Filter(inspect.Partitions(s), func(p inspect.Partition) bool {
		return p.Condition.State != inspect.Removed
	}), func(p inspect.Partition) string { return p.ID })
}

// problems collects all mistakes in a command line, to report them together.
type problems struct {
	given func(flag string) bool
	found []error
}

func (p *problems) addf(format string, values ...any) {
	p.found = append(p.found, fmt.Errorf(format, values...))
}

// wantf adds a problem unless ok.
func (p *problems) wantf(ok bool, format string, values ...any) {
	if !ok {
		p.addf(format, values...)
	}
}

// ttlDefault is the suffix of the usage text of --ttl.
const ttlDefault = " (default: 10s, or longer if etcd has a long election timeout)"

// ttl validates --ttl. Lease TTLs are whole seconds, and 0 selects the default.
func (p *problems) ttl(ttl time.Duration) {
	p.wantf(ttl >= 0 && ttl%time.Second == 0, "--ttl must be whole seconds, such as 2s, not %v", ttl)
}

// only adds a problem for each of the flags that was set, because they would have no effect.
func (p *problems) only(purpose string, flags ...string) {
	for _, flag := range flags {
		p.wantf(!p.given(flag), "--%s is only %s", flag, purpose)
	}
}

// err returns an error with all problems, or nil.
func (p *problems) err() error {
	if len(p.found) == 0 {
		return nil
	}

	list := strings.ReplaceAll(errors.Join(p.found...).Error(), "\n", "\n  ")
	return problem.Misuse("invalid settings:\n  "+list, "")
}
